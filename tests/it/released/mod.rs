//! This build reads all data that released builds wrote. [`old_rules`] has logs of older data formats, and state other
//! than messages. Beside it, there is a folder for each released commit, with
//!
//! - `node.tar.gz`, the data directory of a node that was killed while it wrote: a checkpoint, and a log that goes further;
//! - `backup.repl`, taken from that node by `repl backup save`;
//! - `expected.json.gz`, all topics and messages that the released build then served from them, and its policies and
//!   Mercure updates if it had any.
//!
//! When an on-disk format changes, the old one is migrated, and the new one gets a folder. These files never change.

mod old_rules;
mod recorded;
mod wrong_tombstones;

use std::path::{Path, PathBuf};
use std::{env, fs};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use serde_json::{Value, json};

use self::recorded::{check_contains, position, read_json, unpack};
use crate::support::cluster::{Client, Cluster, hub, with_timeout};
use crate::support::repository::root;

const RELEASED: [&str; 11] = [
    "b5a8546", "64f7c26", "a622645", "0f0bc1d5", "b8a3ba02", "eeb29e85", "a7eee100", "8a4598d2", "a54dd2e7",
    "f8877eae", "0e579ac3",
];

fn file(commit: &str, name: &str) -> PathBuf {
    root().join("tests/it/released").join(commit).join(name)
}

#[tokio::test]
async fn the_data_directory_of_a_released_build_opens_without_data_loss() {
    for commit in RELEASED {
        let (expected, key) = (expected(commit), hub::KeyFile::new());
        let mut cluster = Cluster::without_nodes(&arguments(&expected, &key));
        let node = prepare(&mut cluster);
        unpack(&file(commit, "node.tar.gz"), &cluster.path(""));
        fs::rename(cluster.path("node"), cluster.nodes[node].data_dir()).expect("moved");
        cluster.nodes[node].start().await;
        check(commit, &expected, &served(&cluster.client, cluster.url(node), &expected).await);
    }
}

#[tokio::test]
async fn the_backup_of_a_released_build_is_fully_restored() {
    for commit in RELEASED {
        let (expected, key) = (expected(commit), hub::KeyFile::new());
        let mut cluster = Cluster::without_nodes(&arguments(&expected, &key));
        let node = prepare(&mut cluster);
        let backup = file(commit, "backup.repl");
        let args = ["backup", "restore", backup.to_str().expect("UTF-8")];
        let (code, text) = cluster.nodes[node].run(&args).await;
        assert_eq!(code, Some(0), "{text}");
        cluster.nodes[node].start().await;
        let served = served(&cluster.client, cluster.url(node), &expected).await;
        check(commit, &without_epoch(expected), &without_epoch(served));
    }
}

/// Adds a node that runs this build, or the one that `make arm64` names.
fn prepare(cluster: &mut Cluster) -> usize {
    let node = cluster.prepare(&[]);
    if let Some(program) = env::var_os("REPL_CROSS_PROGRAM") {
        cluster.nodes[node].set_program(Path::new(&program));
    }
    node
}

fn expected(commit: &str) -> Value {
    let mut expected: Value = read_json(&file(commit, "expected.json.gz"));
    for list in ["policies", "updates"] {
        expected.as_object_mut().expect("an object").entry(list).or_insert(json!([]));
    }
    expected
}

fn has_hub(expected: &Value) -> bool {
    expected["updates"] != json!([])
}

/// The hub gets the retention that it had, or its updates would expire.
fn arguments<'a>(expected: &Value, key: &'a hub::KeyFile) -> Vec<&'a str> {
    if has_hub(expected) { key.arguments(&["--mercure-history-age", "3650d"]) } else { Vec::new() }
}

/// What a node serves, in the shape of `expected.json.gz`.
async fn served(client: &Client, node: &str, expected: &Value) -> Value {
    client.wait_for_readyz(node, 200).await;
    let mut served = json!({
        "topics": client.get(node, "/topics?limit=200").await.expect(200).json()["topics"],
        "messages": {},
        "policies": client.get(node, "/policies").await.expect(200).json()["policies"],
        "updates": if has_hub(expected) { updates(client, node).await } else { Vec::new() },
    });
    for name in expected["messages"].as_object().expect("an object").keys() {
        let encoded = utf8_percent_encode(name, NON_ALPHANUMERIC).to_string();
        served["messages"][name] = client.history::<Value>(node, &encoded).await.expect("a topic").into();
    }
    served
}

/// The history of the Mercure hub: the lines of each event.
async fn updates(client: &Client, node: &str) -> Vec<Vec<String>> {
    let url = format!("{node}{}&repl=events", hub::history_of("*"));
    let history = async {
        let response = client.request(Method::GET, &url).bearer_auth(hub::token()).send().await;
        let mut response = response.and_then(reqwest::Response::error_for_status).expect("a stream");
        let mut bytes = Vec::new();
        loop {
            bytes.extend(response.chunk().await.expect("no error").expect("the stream stays open"));
            if let Some((history, _)) = String::from_utf8_lossy(&bytes).split_once("event: repl.ready\n") {
                return history.to_owned();
            }
        }
    };
    let history = with_timeout("the history of the hub", history).await;
    let is_of_update = |line: &&str| !line.starts_with(':') && !line.starts_with("retry:");
    let events = history.split("\n\n").filter(|event| event.lines().any(|line| line.starts_with("data:")));
    events.map(|event| event.lines().filter(is_of_update).map(str::to_owned).collect()).collect()
}

/// Asserts that a node serves all that the released build did.
fn check(commit: &str, expected: &Value, served: &Value) {
    check_contains(commit, expected, served);
    // Unlike other fields, a type must not appear: it would change the name of the message's event.
    for (name, messages) in expected["messages"].as_object().expect("an object") {
        for (at, message) in messages.as_array().expect("a list").iter().enumerate() {
            assert_eq!(served["messages"][name][at]["type"], message["type"], "{commit}: {message}");
        }
    }
}

/// Strips what holds the epoch, since a restored cluster has a new one: the first part of a message's id, and the ids
/// that the hub gave to updates.
fn without_epoch(mut contents: Value) -> Value {
    for messages in contents["messages"].as_object_mut().expect("an object").values_mut() {
        for message in messages.as_array_mut().expect("a list") {
            message["id"] = position(&message["id"]);
        }
    }
    for update in contents["updates"].as_array_mut().expect("a list") {
        let lines = update.as_array_mut().expect("a list");
        lines.retain(|line| !line.as_str().expect("a line").starts_with("id: urn:uuid:"));
    }
    contents
}
