//! `repl sub`: prints the messages of topics. Reconnects when a connection or server fails.

use std::fmt::Write as _;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};
use serde::Deserialize;
use tokio::time::timeout;

use super::TimedOut;
use super::cursor_file::CursorFile;
use super::gaps::Gaps;
use super::lines::{ConnectionNotice, print, until_reader_exits};
use crate::cli::arguments::{file, option, switch};
use crate::cli::output::is_json;
use crate::cli::report::notice;
use crate::client::{Client, Event, Message, Start, Step, Subscription};
use crate::config;

const TERMINAL_FORMAT: &str = "{time}  {topic}  {value}";
const PIPE_FORMAT: &str = "{id}\\t{topic}\\t{value}";

const AFTER_HELP: &str = "\
Examples:
  repl sub hello                          # new messages only
  repl sub hello --from earliest          # all stored messages, then new ones
  repl sub --match 'orders:**' --tail 10  # start with the last ten of each topic
  repl sub --match 'prices:*' --latest    # the latest value of each topic
  repl sub hello -n 1 --timeout 10s       # wait for one message
  repl sub hello --from earliest --exit-at-ready --output json >hello.jsonl
  repl sub jobs --cursor-file jobs.cursor >>jobs.log

--format can contain {id}, {topic}, {seq}, {time}, {type}, {headers}, {value}, \\n and \\t. Each message ends with a \
line break, whether the format ends with \\n or not. --output json prints each message on a line, as the server sends \
it. Missing messages and lost connections are reported on standard error. With a single topic, the command exits when \
a publisher closes that topic, and fails if the publisher has failed.

--cursor-file is updated after a message has been printed or, in a pipe, after the reader has taken it. The command \
waits for that before it exits. After a normal exit, Ctrl-C or SIGTERM, the next run starts with the next message. \
After a crash, the next run may repeat the last messages.

With --cursor-file, or a message id in --from, the command exits with code 8 if messages are no longer available, and \
the saved cursor does not advance past that gap. Topics that keep no messages are exempt.";

pub(super) fn command() -> Command {
    Command::new("sub")
        .about("Print the messages of topics as they arrive")
        .after_help(AFTER_HELP)
        .arg(
            Arg::new("topic")
                .value_name("TOPIC…")
                .help("Topic to read. It doesn't have to exist yet")
                .action(ArgAction::Append),
        )
        .arg(
            option(
                "match",
                "PATTERN…",
                "Read all topics that match this pattern. Colons divide a topic name into levels: * matches one \
                 level, and a final ** matches all remaining levels",
            )
            .action(ArgAction::Append),
        )
        .group(ArgGroup::new("selection").args(["topic", "match"]).multiple(true).required(true))
        .arg(
            option(
                "from",
                "START",
                "Where to start: `earliest`, `now`, a duration such as 10m (ten minutes ago), a time (RFC 3339), \
                 or a message id (starts after that message)",
            )
            .default_value("now"),
        )
        .arg(
            option("tail", "NUMBER", "Start with this number of recent messages of each topic")
                .conflicts_with("from")
                .value_parser(value_parser!(u64).range(1..=1_000)),
        )
        .arg(
            switch(
                "latest",
                "Start with the newest message of each topic, and skip to the newest after falling behind",
            )
            .conflicts_with_all(["from", "tail"]),
        )
        .arg(file(
            "cursor-file",
            "Save the cursor (the position reached) in this file, so that the next run resumes there. A \
             saved cursor overrides --from and --tail",
        ))
        .arg(
            option("count", "NUMBER", "Exit after this number of messages")
                .short('n')
                .value_parser(value_parser!(u64).range(1..)),
        )
        .arg(switch("exit-at-ready", "Exit after all stored messages have arrived"))
        .arg(switch(
            "exit-at-gap",
            "Exit with code 8 at every gap (messages that are no longer available), even without a cursor",
        ))
        .arg(switch("ignore-gaps", "Only report a gap and continue, even with a cursor").conflicts_with("exit-at-gap"))
        .arg(
            option(
                "timeout",
                "TIME",
                "Exit after this time. The exit code is 7 if the command was still waiting for --count or \
                 --exit-at-ready",
            )
            .value_parser(config::duration),
        )
        .arg(option("format", "TEXT", "Template for printing each message (see the placeholders below)"))
        .arg(
            option("output", "FORMAT", "Print text (see --format), or JSON")
                .default_value("text")
                .value_parser(["text", "json"])
                .conflicts_with("format"),
        )
}

pub(super) async fn run(matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let file = matches.get_one::<PathBuf>("cursor-file").map(|path| CursorFile::open(path)).transpose()?;
    let following = until_reader_exits(Box::pin(with_timeout(matches, follow(matches, client, file.as_ref()))));
    match &file {
        Some(file) => file.keep_during(following).await?,
        None => following.await?,
    }
    Ok(String::new())
}

/// Applies `--timeout`.
async fn with_timeout(matches: &ArgMatches, following: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let Some(time) = matches.get_one::<Duration>("timeout") else { return following.await };
    let expects_messages = matches.contains_id("count") || matches.get_flag("exit-at-ready");
    match timeout(*time, following).await {
        Ok(done) => done,
        Err(_) if expects_messages => {
            Err(TimedOut(format!("not all expected messages arrived within {time:?}")).into())
        }
        Err(_) => Ok(()),
    }
}

async fn follow(matches: &ArgMatches, client: &Client, file: Option<&CursorFile>) -> anyhow::Result<()> {
    let mut left = matches.get_one::<u64>("count").copied();
    let is_json = is_json(matches);
    let format = match matches.get_one::<String>("format") {
        Some(format) => format.as_str(),
        None if io::stdout().is_terminal() => TERMINAL_FORMAT,
        None => PIPE_FORMAT,
    };
    let reads_one_topic = matches!(selection(matches).as_slice(), [("topic", _)]);

    let mut subscription = subscribe(matches, client, file);
    let mut connection = ConnectionNotice::new("sub");
    let mut gaps = Gaps::new(matches, file);
    let mut has_values = file.and_then(CursorFile::cursor).is_some();
    let mut failure = None;
    let mut is_done = false;
    while !is_done {
        let Step { event, cursor } = subscription.next_step().await?;
        // Every step except `Away`, which reports a lost connection, shows that the connection works.
        if !matches!(event, Some(Event::Away(_))) {
            connection.connected();
        }

        let mut printed_bytes = 0;
        match event {
            Some(Event::Message(message)) => {
                has_values = true;
                gaps.record_message(&message.topic);
                let error = writer_failure(&message);
                if is_json || error.is_none() {
                    printed_bytes = print(&if is_json { message.json.clone() } else { formatted(format, &message) })?;
                }

                match error {
                    Some(error) if reads_one_topic => failure = Some(error),
                    Some(error) => notice("sub", &error),
                    None => left = left.map(|left| left - 1),
                }
                is_done = left == Some(0) || failure.is_some();
            }
            Some(Event::Ready) => {
                gaps.record_ready();
                is_done = matches.get_flag("exit-at-ready");
            }
            Some(Event::Reset) if has_values => {
                notice("sub", "starting over: the topics that aren't printed again have no value any more");
            }
            Some(Event::Gap(reason, data)) => gaps.report(&reason, &data, client).await?,
            Some(Event::Deleted(topic)) => notice("sub", &format!("topic {topic} was deleted")),
            Some(Event::Ended(topic)) if reads_one_topic => match left {
                Some(left) => bail!("topic {topic} was closed by its publisher with {left} messages still expected"),
                None => is_done = true,
            },
            Some(Event::Away(error)) => connection.lost(error),
            Some(Event::Reset | Event::Ended(_) | Event::Presence(_)) | None => {}
        }

        if let Some(file) = file {
            file.advance(printed_bytes, cursor);
            // Yielding lets a signal stop the command between two messages, even if more are already buffered.
            tokio::task::yield_now().await;
        }
    }
    failure.map_or(Ok(()), |failure| bail!(failure))
}

/// Describes the failure, if this message ends its topic before the writer has finished.
fn writer_failure(Message { topic, headers, value, end, .. }: &Message) -> Option<String> {
    #[derive(Deserialize)]
    struct Failure {
        #[serde(rename = "repl.end")]
        reason: String,
    }

    let Failure { reason } = end.then(|| Failure::deserialize(headers))?.ok()?;
    Some(format!("topic {topic} has ended before its writer had finished ({reason}): {value}"))
}

fn subscribe<'a>(matches: &ArgMatches, client: &'a Client, file: Option<&CursorFile>) -> Subscription<'a> {
    let mut query = selection(matches);
    let cursor = file.and_then(CursorFile::cursor);
    let tail = matches.get_one::<u64>("tail").copied();

    if matches.get_flag("latest") {
        query.push(("tail", "latest".to_owned()));
        return client.subscribe(query).starting(cursor, None);
    }

    // `--tail` with `--exit-at-ready` prints the latest messages and exits. It needs no `Start`, since it doesn't have
    // to deliver every message that was published while it was connecting.
    if let Some(length) = tail
        && matches.get_flag("exit-at-ready")
    {
        query.push(("tail", length.to_string()));
        let mut subscription = client.subscribe(query).starting(cursor, None);
        // `limit_tail` may drop messages, so it isn't used with a cursor file: the saved cursor must never move past a
        // message that wasn't printed.
        if file.is_none() {
            subscription.limit_tail(length);
        }
        return subscription;
    }

    let from = matches.get_one::<String>("from").cloned().unwrap_or_default();
    let start = match tail {
        Some(count) => Some(Start::tail(count)),
        None if from == "now" => Some(Start::ago(Duration::ZERO)),
        None => config::duration(&from).ok().map(Start::ago),
    };
    if start.is_none() {
        query.push(("after", from));
    }
    client.subscribe(query).starting(cursor, start)
}

/// The query parameters for the selected topics.
fn selection(matches: &ArgMatches) -> Vec<(&'static str, String)> {
    let all = |name: &str| matches.get_many::<String>(name).unwrap_or_default().cloned();
    let topics = all("topic").map(|topic| ("topic", topic));
    let patterns = all("match").map(|pattern| ("match", pattern));
    topics.chain(patterns).collect()
}

/// Formats a message, without a line break at the end.
fn formatted(format: &str, message: &Message) -> String {
    let mut text = String::new();
    let mut rest = format;
    while let Some(at) = rest.find(['{', '\\']) {
        let (before, from) = rest.split_at(at);
        text.push_str(before);
        let (placeholder, after) = match from.find('}') {
            Some(end) if from.starts_with('{') => from.split_at(end + 1),
            _ => from.split_at(from.chars().take(2).map(char::len_utf8).sum()),
        };
        let _ = match placeholder {
            "{id}" => write!(text, "{}", message.id),
            "{topic}" => write!(text, "{}", message.topic),
            "{seq}" => write!(text, "{}", message.seq),
            "{time}" => write!(text, "{}", message.created_at),
            "{type}" => write!(text, "{}", message.kind.as_deref().unwrap_or_default()),
            "{headers}" => write!(text, "{}", message.headers),
            "{value}" => write!(text, "{}", message.value),
            "\\n" => writeln!(text),
            "\\t" => write!(text, "\t"),
            "\\\\" => write!(text, "\\"),
            other => write!(text, "{other}"),
        };
        rest = after;
    }

    text += rest;
    if text.ends_with('\n') {
        text.pop();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_in_an_output_format_are_replaced_with_the_fields_of_the_message() {
        let message: Message = serde_json::from_str(
            r#"{"id":"k-1","topic":"a:b","seq":2,"value":{"x": 1},"headers":{"h":"t"},"createdAt":"2026-11-21T00:00:00.000Z"}"#,
        )
        .expect("a message");
        let text = |format: &str| formatted(format, &message);
        assert_eq!(text("{id}\\t{topic} {seq}|{type}|{value}\\n"), "k-1\ta:b 2||{\"x\": 1}");
        assert_eq!(text("{seq}\\n\\n"), "2\n");
        assert_eq!(text("{time} {headers}"), "2026-11-21T00:00:00.000Z {\"h\":\"t\"}");
        assert_eq!(text("{what} {unclosed \\\\ \\é {"), "{what} {unclosed \\ \\é {");
        assert_eq!(text("plain"), "plain");
    }
}
