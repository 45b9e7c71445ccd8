//! Renders the load as text, for the live screen or a pipe.

use textwrap::{Options, WordSplitter};
use unicode_width::UnicodeWidthStr;

use super::load::{Load, Node, Sort, Topic};
use crate::api::cluster::{RoleBody, StateBody};
use crate::cli::columns::{self, cell};
use crate::cli::health;
use crate::cli::output::pluralize;
use crate::health::Severity;

const BOLD: &str = "\x1b[1m";
const REVERSE: &str = "\x1b[7m";

/// The table of nodes may take a third of the screen, but at least this many lines: five voters, and a summary of the rest.
const NODE_LINES_MIN: usize = 6;

/// The state of the live screen.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) sort: Sort,
    /// Number of topics scrolled off the top.
    pub(super) scroll_offset: usize,
    /// A message about the connection, such as "connection lost". It replaces the help in the bottom line.
    pub(super) notice: Option<String>,
    pub(super) server: String,
}

/// Renders the live screen. Until there is a `load`, it has only the title and the status line.
pub(super) fn screen(load: Option<&Load>, view: &View, (width, height): (usize, usize)) -> Vec<String> {
    let mut lines = vec![format!("{BOLD}repl top{}  {}", "\x1b[0m", view.server)];
    lines.extend(load.into_iter().flat_map(|load| tables(load, view, (width, height.saturating_sub(2)))));
    lines.resize(height.saturating_sub(1), String::new());
    let last = view.notice.clone().or_else(|| Some(help(load?, view.sort)));
    lines.push(styled(REVERSE, &last.unwrap_or_default(), width));
    lines
}

fn tables(load: &Load, view: &View, (width, height): (usize, usize)) -> Vec<String> {
    let mut lines = Vec::from(summary(load).map(|line| styled("", &line, width)));
    lines.push(String::new());

    let mut nodes = load.nodes();
    let others = fold(&mut nodes, NODE_LINES_MIN.max(height / 3));
    for (number, line) in columns::aligned(&node_rows(&nodes)).lines().enumerate() {
        let style = match number.checked_sub(1).and_then(|number| nodes.get(number)) {
            None => REVERSE,
            Some(node) if node.state == StateBody::Up => "",
            Some(_) => BOLD,
        };
        lines.push(styled(style, line, width));
    }
    lines.extend(others.map(|line| styled("", &line, width)));

    let is_critical = load.now.cluster.health.as_ref().is_some_and(|health| health.status == Severity::Critical);
    let style = if is_critical { REVERSE } else { "" };
    // Findings name flags, which must not be split at their hyphens.
    let wrapping = Options::new(width).word_splitter(WordSplitter::NoHyphenation);
    for text in health::lines(&load.now.cluster) {
        lines.extend(textwrap::wrap(&text, &wrapping).iter().map(|line| styled(style, line, width)));
    }
    lines.push(String::new());

    let topics = load.topics(view.sort);
    // One line is for the heading of the topics.
    let space = height.saturating_sub(lines.len() + 1);
    let shown: Vec<Topic> = topics.iter().skip(view.scroll_offset).take(space).cloned().collect();
    for (number, line) in columns::aligned(&topic_rows(&shown)).lines().enumerate() {
        lines.push(styled(if number == 0 { REVERSE } else { "" }, line, width));
    }
    lines
}

/// Shortens `nodes` to fit in `lines`, preferring voters, and then nodes that are not up. Returns a summary of the rest.
fn fold(nodes: &mut Vec<Node>, lines: usize) -> Option<String> {
    if nodes.len() <= lines {
        return None;
    }

    nodes.sort_by_key(|node| (node.role == RoleBody::Learner, node.state == StateBody::Up));
    let others = nodes.split_off(lines - 1);

    let up = others.iter().filter(|node| node.state == StateBody::Up).count();
    let connections: u64 = others.iter().filter_map(|node| node.connections).sum();
    let lag = cell(others.iter().filter_map(|node| node.lag).max());
    let cpu = percent(others.iter().filter_map(|node| node.cpu).reduce(f64::max));
    Some(format!("and {} more: {up} up, {connections} connections, lag up to {lag}, load up to {cpu}", others.len()))
}

fn help(load: &Load, sort: Sort) -> String {
    let sampled = load.now.topics.len();
    let count = load.now.topic_count;
    let listed = if sampled < count {
        format!("the first {sampled} of {count} topics by name")
    } else {
        pluralize(count, "topic")
    };
    format!("{listed}, by {}   q quit   ↑ ↓ scroll   ← → sort", sort.name())
}

pub(super) fn text(load: &Load, sort: Sort, topics_max: usize) -> String {
    let topics: Vec<Topic> = load.topics(sort).into_iter().take(topics_max).collect();
    format!(
        "{}\n\n{}{}\n\n{}",
        summary(load).join("\n"),
        columns::table(&node_rows(&load.nodes())),
        health::lines(&load.now.cluster).join("\n"),
        columns::table(&topic_rows(&topics))
    )
}

fn summary(load: &Load) -> [String; 2] {
    let now = &load.now;
    let messages = rate(load.messages_per_second());
    let deliveries = rate(Some(now.load.deliveries));
    let streams = now.load.streams;
    [
        health::headline(&now.cluster),
        format!("{messages} messages/s; all nodes: {deliveries} deliveries/s, {streams} streams"),
    ]
}

fn node_rows(nodes: &[Node]) -> Vec<[String; 8]> {
    let row = |node: &Node| {
        [
            node.id.to_string(),
            node.kind.clone(),
            node.health.clone(),
            cell(node.lag),
            percent(node.cpu),
            cell(node.connections),
            rate(node.rate),
            node.url.clone(),
        ]
    };
    let headings = ["NODE", "ROLE", "STATE", "LAG", "LOAD", "CONNECTIONS", "MSGS/S", "CLIENTS"];
    columns::rows(headings, nodes.iter().map(row))
}

fn topic_rows(topics: &[Topic]) -> Vec<[String; 5]> {
    let row = |topic: &Topic| {
        let Topic { name, rate: per_second, messages, bytes, subscribers } = topic;
        [rate(*per_second), messages.to_string(), bytes.to_string(), subscribers.to_string(), name.clone()]
    };
    columns::rows(["MSGS/S", "MESSAGES", "BYTES", "SUBS (NODE)", "TOPIC"], topics.iter().map(row))
}

fn percent(share: Option<f64>) -> String {
    cell(share.map(|share| format!("{:.0} %", share * 100.0)))
}

/// A rate, with a decimal place if it is below 10.
fn rate(rate: Option<f64>) -> String {
    match rate {
        None => "-".to_owned(),
        Some(rate) if rate > 0.0 && rate < 9.95 => format!("{rate:.1}"),
        Some(rate) => format!("{rate:.0}"),
    }
}

/// Cuts a line to the width of the screen. A line in reverse video is also padded to that width.
fn styled(style: &str, line: &str, width: usize) -> String {
    let mut line = line.to_owned();
    while line.width() > width {
        line.pop();
    }
    if style == REVERSE {
        line = columns::padded(&line, width);
    }
    format!("{style}{line}")
}

#[cfg(test)]
mod tests {
    use super::super::load::tests::load;
    use super::*;

    fn plain(line: &str) -> String {
        line.replace(BOLD, "").replace(REVERSE, "").replace("\x1b[0m", "").trim_end().to_owned()
    }

    #[test]
    fn a_screen_shows_nodes_and_the_busiest_topics() {
        let view = View { server: "http://a:1".to_owned(), ..View::default() };
        let lines: Vec<String> = screen(Some(&load()), &view, (110, 16)).iter().map(|line| plain(line)).collect();
        let expected = [
            "repl top  http://a:1",
            "cluster c, term 3: 1 of 2 voters are up",
            "100 messages/s; all nodes: 450 deliveries/s, 5 streams",
            "",
            "NODE  ROLE      STATE           LAG  LOAD  CONNECTIONS  MSGS/S  CLIENTS",
            "1     leader    up              0    25 %  7            100     http://a:1",
            "2     follower  down for 1 min  -    -     -            -       http://b:1",
            "Nothing can be written.",
            "1 of 2 voters are up, but writes need 2. Bring back node 2. If most voters are lost for good, see `repl",
            "recover --help`.",
            "Node 2 (http://b:1) is down. Start it again.",
            "",
            "MSGS/S  MESSAGES  BYTES    SUBS (NODE)  TOPIC",
            "100     300       3000     1            a",
            "0       5         1000000  2            b",
            "2 topics, by rate   q quit   ↑ ↓ scroll   ← → sort",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn a_long_node_list_is_truncated_so_that_topics_fit_on_the_screen() {
        let mut nodes = [("learner", "up"); 30];
        (nodes[0], nodes[20], nodes[25]) = (("leader", "up"), ("learner", "draining"), ("follower", "up"));
        let mut load = load();
        load.now.cluster = health::tests::cluster(Some(1), &nodes);
        let lines: Vec<String> =
            screen(Some(&load), &View::default(), (80, 24)).iter().map(|line| plain(line)).collect();
        let ids: Vec<_> = lines[5..11].iter().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(ids, ["1", "26", "21", "2", "3", "4"]);
        assert_eq!(lines[11], "and 24 more: 24 up, 288 connections, lag up to 0, load up to -");
        assert!(lines.iter().any(|line| line.ends_with("  b")), "{lines:?}");
    }

    #[test]
    fn a_screen_is_never_larger_than_the_terminal() {
        let view = View { scroll_offset: 1, notice: Some("connection lost".to_owned()), ..View::default() };
        for height in 1..20 {
            let lines = screen(Some(&load()), &view, (20, height));
            assert_eq!(lines.len(), height);
            assert!(lines.iter().skip(1).all(|line| plain(line).chars().count() <= 20), "{lines:?}");
            assert_eq!(plain(lines.last().expect("a line")), "connection lost");
        }
        let lines = screen(Some(&load()), &view, (80, 20));
        assert!(lines.iter().any(|line| plain(line).ends_with("  b")));
        assert!(!lines.iter().any(|line| plain(line).ends_with("  a")));
    }

    #[test]
    fn a_line_is_cut_and_padded_by_its_width_on_the_screen() {
        assert_eq!(styled("", "订单订单", 5), "订单");
        assert_eq!(styled(REVERSE, "订单订单", 5), format!("{REVERSE}订单 "));
    }

    #[test]
    fn the_text_for_a_pipe_has_no_escape_sequences() {
        let text = text(&load(), Sort::Bytes, 1);
        assert!(text.contains("100 messages/s") && text.contains("1000000") && !text.contains('\x1b'), "{text}");
        assert!(!text.contains("3000"), "{text}");
        assert_eq!(
            [None, Some(0.0), Some(0.25), Some(9.96), Some(12_345.6)].map(rate),
            ["-", "0", "0.2", "10", "12346"]
        );
    }
}
