//! The state of a cluster as text.

use std::fmt::Write;

use anyhow::bail;
use serde_json::{Value, json};

use crate::api::admin::{DifferenceBody, KeepBody, VerificationBody};
use crate::api::admin::{RebalanceBody, RebalancedNode};
use crate::api::cluster::{ClusterBody, NodeBody, StateBody};
use crate::cli::columns::{self, cell};
use crate::cli::health;
use crate::cli::output::pluralize;

const HEADINGS: [&str; 8] = ["NODE", "ROLE", "STATE", "LAG", "CONNECTIONS", "VERSION", "CLIENTS", "PEERS"];

pub(super) fn table(cluster: &ClusterBody) -> String {
    format!("{}\n{}", columns::table(&rows(cluster)), summary(cluster))
}

fn rows(cluster: &ClusterBody) -> Vec<[String; HEADINGS.len()]> {
    let row = |node: &NodeBody| {
        [
            node.id.to_string(),
            role(node),
            state(node),
            cell(node.lag),
            // `lag` is `None` if the node doesn't respond. Its connection count is then out of date, and is left out.
            cell(node.lag.and(Some(node.connections))),
            cell(Some(&node.version)),
            cell(Some(&node.client_url)),
            cell(node.peer_addr.as_ref()),
        ]
    };
    columns::rows(HEADINGS, cluster.nodes.iter().map(row))
}

/// A node's role. An ephemeral one is always a learner.
pub(in crate::cli) fn role(node: &NodeBody) -> String {
    if node.ephemeral { "ephemeral".to_owned() } else { node.role.to_string() }
}

/// A node's state, and how long it has been down.
pub(in crate::cli) fn state(node: &NodeBody) -> String {
    match node.silent_ms {
        Some(silent_ms) if node.state == StateBody::Down => format!("down for {}", age(silent_ms / 1_000)),
        _ => node.state.to_string(),
    }
}

fn summary(cluster: &ClusterBody) -> String {
    let mut lines = vec![health::headline(cluster)];
    if cluster.format.is_outdated() {
        lines.push(cluster.format.to_string());
    }
    lines.extend(health::lines(cluster));
    if cluster.nodes.iter().any(|node| node.ephemeral && node.state == StateBody::Down) {
        lines.push("The leader removes an ephemeral node that stays down for --ephemeral-timeout.".to_owned());
    }

    lines.join("\n") + "\n"
}

fn age(seconds: u64) -> String {
    let units = [("d", 86_400), ("h", 3_600), ("min", 60)];
    let (unit, size) = units.into_iter().find(|(_, size)| seconds >= *size).unwrap_or(("s", 1));
    format!("{} {unit}", seconds / size)
}

/// Describes the result of `repl cluster verify`, which compares each node's digest (a checksum of its data).
///
/// # Errors
/// The nodes have different data, or not all could be compared.
pub(super) fn verdict(
    VerificationBody { entry, nodes, equal, difference }: &VerificationBody,
) -> anyhow::Result<String> {
    let mut text = String::new();
    for node in nodes {
        let digest = node.digest.as_deref().unwrap_or("not compared: no response, or too far behind");
        let _ = writeln!(text, "node {}  {digest}", node.id);
    }

    if let Some(DifferenceBody { nodes: [one, other], topic, position }) = difference {
        let unless = "unless the search was cut short";
        // As a JSON value, the topic's name is printed in quotes.
        let location = match (topic.as_deref().map(Value::from), position) {
            (None, _) => format!("not in an existing topic, {unless}"),
            (Some(topic), None) => {
                format!("first in the settings, keys or deleted messages of topic {topic}, {unless}")
            }
            (Some(topic), Some(position)) => format!("first in topic {topic}, at position {position}"),
        };
        bail!("nodes {one} and {other} have different data at entry {entry}: they differ {location}\n{text}");
    }

    if *equal {
        return Ok(format!("all nodes have the same data at entry {entry}\n{text}"));
    }
    bail!("not all nodes could be compared at entry {entry}\n{text}")
}

/// Describes the result of `repl cluster verify --keep`.
///
/// # Errors
/// Not all nodes have got the choice.
pub(super) fn replacements(KeepBody { node: kept, replacing, unreached }: &KeepBody) -> anyhow::Result<String> {
    let mut text = String::new();
    for node in replacing {
        let _ = writeln!(text, "node {node} will replace its store with a copy from node {kept}");
    }
    for node in unreached {
        let _ = writeln!(text, "node {node} doesn't respond, is too far behind, or runs an older release");
    }

    if !unreached.is_empty() {
        bail!("not all nodes could be compared: run this command again once they can\n{text}");
    }
    if replacing.is_empty() {
        return Ok(format!("all nodes have the same data as node {kept}\n"));
    }
    Ok(text + "nodes do that one at a time, and `repl cluster status` shows what they wait for\n")
}

/// How to start another node of this cluster, and whether it will vote.
pub(super) fn how_to_join(cluster: &ClusterBody, flag: Option<&str>) -> (Value, String) {
    let own = cluster.nodes.iter().find(|node| node.id == cluster.node);
    let peer = own.map(|node| cell(node.peer_addr.as_ref())).unwrap_or_default();
    let voters = cluster.voters().count();
    let role = match (flag, voters) {
        (Some("ephemeral"), _) => "It will never vote, and will leave the cluster when it is stopped.",
        (Some(_), _) => "It will be a learner until `repl cluster promote` gives it a vote.",
        (None, ..5) => "It will vote once it has caught up.",
        (None, _) => "It will be a learner until a voter is removed, since the cluster has the maximum of 5.",
    };

    let line = format!("repl --join {peer}{}", flag.map(|flag| format!(" --{flag}")).unwrap_or_default());
    let text = format!(
        "Start the node with an empty data directory and, if the others have one, the same --cluster-secret-file:\n\n  \
         {line}\n\n{role} You can always start the node like this: --join has no effect once it has joined.\n\
         It needs the same settings and REPL_ variables as the others, above all the token keys: it doesn't copy them.\n\
         On the machine of another node, also give it a --listen and a --data-dir of its own.\n"
    );
    (json!({ "command": line, "votes": flag.is_none() && voters < 5 }), text)
}

/// Says how many streams each node asks to move.
pub(super) fn rebalancing(RebalanceBody { nodes }: &RebalanceBody) -> String {
    let line = |RebalancedNode { id, streams }: &RebalancedNode| match streams {
        0 => String::new(),
        streams => format!("node {id} is asking {} to move to other nodes\n", pluralize(*streams, "stream")),
    };
    match nodes.iter().map(line).collect::<String>() {
        lines if lines.is_empty() => {
            "no streams are moved: each node has about its share, or its surplus is already moving or can't move\n"
                .to_owned()
        }
        lines => lines,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(states: &[&str]) -> ClusterBody {
        let roles = ["leader"].into_iter().chain(std::iter::repeat("follower"));
        health::tests::cluster(Some(1), &roles.zip(states.iter().copied()).collect::<Vec<_>>())
    }

    #[test]
    fn a_cluster_is_shown_as_a_table_with_advice() {
        let text = |states| columns::aligned(&rows(&cluster(states))) + &summary(&cluster(states));
        assert_eq!(
            text(&["up", "up", "down"]),
            "\
NODE  ROLE      STATE           LAG  CONNECTIONS  VERSION  CLIENTS        PEERS
1     leader    up              0    12           1.2.3    http://a:7375  a:7376
2     follower  up              0    12           1.2.3    http://a:7375  a:7376
3     follower  down for 2 min  -    -            -        http://a:7375  a:7376
cluster c, term 3: 2 of 3 voters are up
Writes work. Can't lose another node.
Node 3 (http://a:7375) is down. Start it again. If it is lost for good, run `repl cluster remove 3`.
"
        );
        let ages = [0, 59, 60, 7_199, 86_399, 200_000].map(age);
        assert_eq!(ages, ["0 s", "59 s", "1 min", "1 h", "23 h", "2 d"]);
    }

    #[test]
    fn the_table_labels_ephemeral_nodes_and_the_summary_counts_them() {
        let mut cluster = health::tests::cluster(Some(1), &[("leader", "up"), ("learner", "up"), ("learner", "down")]);
        cluster.nodes[1..].iter_mut().for_each(|node| node.ephemeral = true);
        assert_eq!(rows(&cluster)[2][..3], ["2", "ephemeral", "up"]);
        assert!(summary(&cluster).starts_with("cluster c, term 3: 1 of 1 voters are up, and 1 ephemeral node\n"));
        assert!(summary(&cluster).ends_with("that stays down for --ephemeral-timeout.\n"));
    }

    #[test]
    fn unknown_values_from_a_newer_node_are_shown_as_text_and_unknown_fields_are_ignored() {
        let mut newer = json!(health::tests::cluster(Some(1), &[("leader", "up"), ("witness", "paused")]));
        newer["region"] = json!("eu");
        newer["health"] = json!({ "status": "degraded" });
        let newer = serde_json::from_value(newer).expect("a cluster");
        assert_eq!(rows(&newer)[2][..3], ["2", "witness", "paused"]);
        assert_eq!(summary(&newer), format!("cluster c, term 3: 1 of 2 voters are up\n{}\n", health::UNREADABLE));
    }

    #[test]
    fn the_join_command_for_a_new_node_is_shown_with_its_future_role() {
        let (document, text) = how_to_join(&cluster(&["up"]), None);
        assert!(text.contains("  repl --join a:7376\n\nIt will vote"));
        assert_eq!(document, json!({ "command": "repl --join a:7376", "votes": true }));
        let (_, text) = how_to_join(&cluster(&["up"]), Some("learner"));
        assert!(text.contains("  repl --join a:7376 --learner\n\nIt will be a learner"));
        let (_, text) = how_to_join(&cluster(&["up"]), Some("ephemeral"));
        assert!(text.contains("  repl --join a:7376 --ephemeral\n\nIt will never vote"));
        let (document, text) = how_to_join(&cluster(&["up"; 5]), None);
        assert!(document["votes"] == false && text.contains("until a voter is removed"));
    }
}
