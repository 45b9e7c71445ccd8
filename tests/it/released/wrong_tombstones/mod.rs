//! The data of 0.9.0 as Rust 1.100 compiled it, which has a memory address as the last position of each deleted topic
//! that had several messages.
//!
//! `several:deleted` was deleted, `several:recreated` was deleted and created again, and `several:ended` ended and expired.

use serde_json::json;

use super::file;
use super::recorded::unpack;
use crate::support::cluster::{Cluster, Parser};

const RECORDING: &str = "wrong_tombstones";

#[tokio::test]
async fn a_data_directory_with_wrong_tombstones_causes_no_false_gaps() {
    let mut cluster = Cluster::without_nodes(&["--auto-create"]);
    cluster.prepare(&[]);
    unpack(&file(RECORDING, "node.tar.gz"), &cluster.path("node-1"));
    check(cluster).await;
}

#[tokio::test]
async fn a_backup_with_wrong_tombstones_causes_no_false_gaps() {
    let mut cluster = Cluster::without_nodes(&["--auto-create"]);
    cluster.prepare(&[]);
    let backup = file(RECORDING, "backup.repl");
    let (code, text) = cluster.nodes[0].run(&["backup", "restore", backup.to_str().expect("UTF-8")]).await;
    assert_eq!(code, Some(0), "{text}");
    check(cluster).await;
}

async fn check(mut cluster: Cluster) {
    cluster.nodes[0].start().await;
    let current = cluster.client.publish(cluster.url(0), "other", json!(1)).await.id;
    let (epoch, _) = current.rsplit_once('-').expect("an id");
    let has_event = async |query: &str, cursor: &str, kind: &str| {
        let poll = cluster.client.get(cluster.url(0), &format!("/sse?{query}&after={cursor}&wait=0s")).await;
        Parser::default().feed(poll.expect(200).text.as_bytes()).iter().any(|event| event.kind == kind)
    };

    for query in ["topic=several:deleted", "topic=several:recreated", "topic=several:ended", "match=several:*"] {
        assert!(!has_event(query, &current, "repl.gap").await, "{query}");
        assert!(has_event(query, &format!("{epoch}-0"), "repl.gap").await, "{query}");
    }
    assert!(has_event("topic=several:ended", &current, "repl.end").await);
    assert!(!cluster.nodes[0].log().contains("damaged"));
}
