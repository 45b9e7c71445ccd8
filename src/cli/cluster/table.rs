//! The state of a cluster as text.

use std::fmt::Write;

use anyhow::bail;
use serde_json::{Value, json};

use crate::cli::{columns, health};

/// Headings, and the JSON fields of a node that they show.
const COLUMNS: [(&str, &str); 8] = [
    ("NODE", "id"),
    ("ROLE", "role"),
    ("STATE", "state"),
    ("LAG", "lag"),
    ("CONNECTIONS", "connections"),
    ("VERSION", "version"),
    ("CLIENTS", "clientUrl"),
    ("PEERS", "peerAddr"),
];

pub(super) fn table(cluster: &Value) -> String {
    format!("{}\n{}", columns::table(&rows(cluster)), summary(cluster))
}

fn rows(cluster: &Value) -> Vec<[String; COLUMNS.len()]> {
    let rows = health::nodes(cluster).map(|node| COLUMNS.map(|(_, name)| node_cell(node, name)));
    columns::rows(COLUMNS.map(|(heading, _)| heading), rows)
}

/// Hides the number of connections of a node that is down, since it is out of date.
fn node_cell(node: &Value, name: &str) -> String {
    match name {
        "state" => state(node),
        "connections" if node["lag"].is_null() => cell(&Value::Null),
        _ => cell(&node[name]),
    }
}

/// A node's state, and how long it has been down.
pub(in crate::cli) fn state(node: &Value) -> String {
    let state = cell(&node["state"]);
    match node["silentMs"].as_u64() {
        Some(since_contact_ms) if state == "down" => format!("down for {}", age(since_contact_ms / 1_000)),
        _ => state,
    }
}

fn summary(cluster: &Value) -> String {
    let health = health::of(cluster);
    [health::headline(cluster)].into_iter().chain(health::lines(&health)).map(|line| line + "\n").collect()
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
pub(super) fn verdict(verification: &Value) -> anyhow::Result<String> {
    // A Raft index.
    let entry = &verification["entry"];
    let mut text = String::new();
    for node in health::nodes(verification) {
        let digest = node["digest"].as_str().unwrap_or("not compared: no response, or too far behind");
        let _ = writeln!(text, "node {}  {digest}", node["id"]);
    }
    let difference = &verification["difference"];
    if let Some([one, other]) = difference["nodes"].as_array().map(Vec::as_slice) {
        let location = match (&difference["topic"], &difference["position"]) {
            (Value::Null, _) => "not in an existing topic".to_owned(),
            (topic, Value::Null) => format!("first in the settings, keys or deleted messages of topic {topic}"),
            (topic, position) => format!("first in topic {topic}, at position {position}"),
        };
        bail!("nodes {one} and {other} have different data at entry {entry}: they differ {location}\n{text}");
    }
    if verification["equal"] == true {
        return Ok(format!("all nodes have the same data at entry {entry}\n{text}"));
    }
    bail!("not all nodes could be compared at entry {entry}\n{text}")
}

/// How to start another node of this cluster, and whether it will vote.
pub(super) fn how_to_join(cluster: &Value, learner: bool) -> (Value, String) {
    let own = health::nodes(cluster).find(|node| node["id"] == cluster["node"]);
    let peer = own.map(|node| cell(&node["peerAddr"])).unwrap_or_default();
    let voters = health::voters(cluster).count();
    let role = match (learner, voters) {
        (true, _) => "It will be a learner until `repl cluster promote` gives it a vote.",
        (false, ..5) => "It will vote once it has caught up.",
        (false, _) => "It will be a learner until a voter is removed, since the cluster has the maximum of 5.",
    };
    let line = format!("repl --join {peer}{}", if learner { " --learner" } else { "" });
    let text = format!(
        "Start the node with an empty data directory and, if the others have one, the same --cluster-secret-file:\n\n  \
         {line}\n\n{role} You can always start the node like this: --join has no effect once it has joined.\n"
    );
    (json!({ "command": line, "votes": !learner && voters < 5 }), text)
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(states: &[&str]) -> Value {
        let node = |(number, state): (usize, &&str)| {
            let lag = (*state == "up").then_some(0);
            let since_contact_ms = (*state == "down").then_some(125_000);
            let role = if number == 0 { "leader" } else { "follower" };
            json!({
                "id": number + 1, "role": role, "clientUrl": "http://a:7375", "peerAddr": "a:7376", "state": state,
                "silentMs": since_contact_ms, "lag": lag, "connections": 12,
                "version": if lag.is_some() { "1.2.3" } else { "" },
            })
        };
        let nodes: Vec<Value> = states.iter().enumerate().map(node).collect();
        json!({ "cluster": "c", "node": 1, "leader": 1, "term": 3, "nodes": nodes })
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
    fn the_command_for_another_node_is_shown() {
        let (document, text) = how_to_join(&cluster(&["up"]), false);
        assert!(text.contains("  repl --join a:7376\n\nIt will vote"));
        assert_eq!(document, json!({ "command": "repl --join a:7376", "votes": true }));
        let (_, text) = how_to_join(&cluster(&["up"]), true);
        assert!(text.contains("  repl --join a:7376 --learner\n\nIt will be a learner"));
        let (document, text) = how_to_join(&cluster(&["up"; 5]), false);
        assert!(document["votes"] == false && text.contains("until a voter is removed"));
    }
}
