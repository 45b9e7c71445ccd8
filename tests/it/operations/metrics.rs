//! Metrics of messages, streams and nodes.

use std::io::Write;
use std::net::TcpStream;

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::support::cluster::{Client, Cluster, Message, StalledSubscriber, wait_until};

struct Node<'a> {
    client: &'a Client,
    url: &'a str,
}

impl Node<'_> {
    /// Waits until a metric has this value.
    async fn wait_for(&self, metric: &str, expected: u64) {
        let what = format!("{metric} is {expected}");
        wait_until(&what, async || self.client.metric(self.url, metric).await.filter(|found| *found == expected)).await;
    }

    async fn metric(&self, metric: &str) -> u64 {
        self.client.metric(self.url, metric).await.unwrap_or_default()
    }
}

#[tokio::test]
async fn messages_and_streams_are_counted() {
    // A checkpoint would add fsyncs.
    let cluster = Cluster::with(1, &["--checkpoint-interval", "1h"]).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    let node = Node { client, url };
    client.ensure_topic_with_retention(url, "orders", 2).await;
    let commits = node.metric("repl_commit_duration_seconds_count").await;
    let fsyncs = node.metric("repl_log_fsync_duration_seconds_count").await;
    let mut stream = StalledSubscriber::open(url, "/topics/orders/sse").await;

    let messages: Vec<Message> = client.publish_all(url, "orders", 0..3).await;
    for status in [201, 200] {
        let once = client.publish_request(url, "orders", &json!("once")).header("idempotency-key", "once");
        client.send(once).await.expect(status);
    }
    node.wait_for(r#"repl_messages_published_total{result="stored"}"#, 4).await;
    // `repeated` counts duplicates of an idempotency key.
    node.wait_for(r#"repl_messages_published_total{result="repeated"}"#, 1).await;
    node.wait_for("repl_messages_evicted_total", 2).await;
    assert_eq!(node.metric("repl_commit_duration_seconds_count").await - commits, 5);
    let fsyncs = node.metric("repl_log_fsync_duration_seconds_count").await - fsyncs;
    assert!((1..=5).contains(&fsyncs), "{fsyncs} for five requests one after the other");

    stream.read_until("the last message", |event| event.data.contains("once")).await;
    let deliveries = node.metric("repl_publish_to_deliver_seconds_count").await;
    assert!((1..=4).contains(&deliveries), "{deliveries} of four messages to one subscriber");

    // A resume counts as `gap` if retention has removed messages after its cursor, and otherwise as `whole`.
    for (message, result) in [(&messages[0], "gap"), (&messages[2], "whole")] {
        let after = message.id.clone();
        StalledSubscriber::open(url, &format!("/topics/orders/sse?after={after}")).await;
        node.wait_for(&format!(r#"repl_stream_resumes_total{{result="{result}"}}"#), 1).await;
    }
}

#[tokio::test]
async fn the_other_nodes_report_a_node_that_is_down() {
    let mut cluster = Cluster::of(3).await;
    let gone = cluster.follower().await;
    let id = cluster.id(gone);
    let client = cluster.client.clone();
    let others: Vec<String> = (0..3).filter(|node| *node != gone).map(|node| cluster.url(node).to_owned()).collect();
    let check = async |up: u64| {
        for url in &others {
            let node = Node { client: &client, url };
            node.wait_for(&format!(r#"repl_node_up{{node="{id}"}}"#), up).await;
            node.wait_for("repl_voters_up", 2 + up).await;
            assert_eq!(node.metric("repl_voters").await, 3);
        }
    };
    check(1).await;
    cluster.nodes[gone].kill();
    check(0).await;
}

#[tokio::test]
async fn a_lagging_stream_is_counted_as_behind_but_not_as_a_slow_subscriber_once_caught_up() {
    let cluster = Cluster::of(1).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    let node = Node { client, url };
    client.ensure_topic(url, "orders").await;
    let mut stalled = StalledSubscriber::open(url, "/topics/orders/sse").await;
    let large = Value::from("x".repeat(60_000));
    // Concurrently, as a stalled stream is closed after 25 seconds.
    join_all((0..100).map(|_| client.publish(url, "orders", large.clone()))).await;
    client.publish(url, "orders", json!("the last")).await;
    node.wait_for("repl_slow_subscribers", 0).await;
    // The stream only notices that it is behind once its client reads again.
    stalled.read_until("the last message", |event| event.data.contains("the last")).await;
    assert!(node.metric("repl_subscriptions_behind_total").await > 0);
    node.wait_for("repl_slow_subscribers", 0).await;
}

#[tokio::test]
async fn rejected_peer_connections_are_counted() {
    let cluster = Cluster::of(1).await;
    let node = Node { client: &cluster.client, url: cluster.url(0) };
    let address = cluster.nodes[0].startup_info().peer.clone();
    let mut connection = TcpStream::connect(address).expect("it listens");
    connection.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("sent");
    node.wait_for(r#"repl_peer_callers_turned_away_total{reason="refused"}"#, 1).await;
}
