//! This build reads all data that released builds wrote. There is a folder for each released commit, with
//!
//! - `node.tar.gz`, the data directory of a node that was killed while it wrote: a checkpoint, and a log that goes further;
//! - `backup.repl`, taken from that node by `repl backup save`;
//! - `expected.json`, all topics and messages that the released build then served from them.
//!
//! When an on-disk format changes, the old one is migrated, and the new one gets a folder. These files never change.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::cluster::{Client, Cluster};
use crate::sources::root;

const RELEASED: [&str; 1] = ["b5a8546"];

fn file(commit: &str, name: &str) -> PathBuf {
    root().join("tests/it/released").join(commit).join(name)
}

/// Asserts that a node serves all that the released build did. It may add fields to topics and messages.
async fn check(client: &Client, node: &str, commit: &str, is_restored: bool) {
    client.wait_for_readyz(node, 200).await;
    let expected = fs::read(file(commit, "expected.json")).expect("a file");
    let expected: Value = serde_json::from_slice(&expected).expect("JSON");
    for topic in expected["topics"].as_array().expect("a list") {
        let name = topic["name"].as_str().expect("a name");
        let encoded = utf8_percent_encode(name, NON_ALPHANUMERIC).to_string();
        check_fields(topic, &client.get(node, &format!("/topics/{encoded}")).await.expect(200).json());

        let expected = expected["messages"][name].as_array().expect("a list");
        let messages: Vec<Value> = client.history(node, &encoded).await.expect("a topic");
        assert_eq!(messages.len(), expected.len(), "messages of {name}");
        for (expected, message) in expected.iter().zip(&messages) {
            if is_restored {
                check_fields(&without_epoch(expected), &without_epoch(message));
            } else {
                check_fields(expected, message);
            }
            assert_eq!(message["type"], expected["type"], "{message}");
        }
    }
}

/// Asserts that each field of `expected` has the same value in `found`.
#[track_caller]
fn check_fields(expected: &Value, found: &Value) {
    for (name, value) in expected.as_object().expect("an object") {
        assert_eq!(found[name], *value, "{name} of {found}");
    }
}

/// Strips the epoch from a message's id (`<epoch>-<position>`): a restored cluster has a new one.
fn without_epoch(message: &Value) -> Value {
    let mut message = message.clone();
    message["id"] = message["id"].as_str().and_then(|id| id.rsplit('-').next()).expect("an id").into();
    message
}

#[tokio::test]
async fn the_data_directory_of_a_released_build_opens_without_data_loss() {
    for commit in RELEASED {
        let mut cluster = Cluster::without_nodes(&[]);
        let node = cluster.prepare(&[]);
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(file(commit, "node.tar.gz")).arg("-C").arg(cluster.path(""));
        assert!(tar.status().expect("tar is installed").success());
        fs::rename(cluster.path("node"), cluster.nodes[node].data_dir()).expect("moved");
        cluster.nodes[node].start().await;
        check(&cluster.client, cluster.url(node), commit, false).await;
    }
}

#[tokio::test]
async fn the_backup_of_a_released_build_is_fully_restored() {
    for commit in RELEASED {
        let mut cluster = Cluster::without_nodes(&[]);
        let node = cluster.prepare(&[]);
        let backup = file(commit, "backup.repl");
        let args = ["backup", "restore", backup.to_str().expect("UTF-8")];
        let (code, text) = cluster.nodes[node].run(&args).await;
        assert_eq!(code, Some(0), "{text}");
        cluster.nodes[node].start().await;
        check(&cluster.client, cluster.url(node), commit, true).await;
    }
}
