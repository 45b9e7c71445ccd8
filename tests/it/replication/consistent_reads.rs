//! Reads see the writes that other nodes have acknowledged, or fail.

use std::time::Duration;

use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::timeout;

use crate::support::cluster::{Cluster, STABLE_LEADER, wait_until};

#[tokio::test]
async fn a_follower_reads_what_the_leader_has_just_acknowledged() {
    let cluster = Cluster::with(3, &STABLE_LEADER).await;
    let (client, leader, follower) = (&cluster.client, cluster.url(0), cluster.url(2));
    for round in 0..10 {
        let topic = format!("orders:{round}");
        let reads = [
            (format!("/topics/{topic}/messages"), "/messages/0/seq"),
            (format!("/topics/{topic}"), "/messages"),
            (format!("/topics?prefix={topic}"), "/topics/0/messages"),
        ];
        for (published, (path, pointer)) in (1..).zip(reads) {
            // The other two nodes commit without it, so it lags behind when it wakes up.
            cluster.nodes[2].suspend().await;
            client.ensure_topic(leader, &topic).await;
            client.publish(leader, &topic, json!(0)).await;
            cluster.nodes[2].signal(Signal::CONT);
            let body = client.get(follower, &path).await.expect(200).json();
            assert_eq!(body.pointer(pointer), Some(&json!(published)), "{path}: {body}");
        }
    }
}

#[tokio::test]
async fn while_the_leader_is_silent_only_a_learner_that_has_just_heard_from_it_answers() {
    let mut cluster = Cluster::with(2, &["--election-timeout", "60s"]).await;
    let peer = cluster.nodes[0].startup_info().peer.clone();
    cluster.add(&["--join", &peer, "--learner"]).await;
    let client = &cluster.client;
    client.ensure_topic(cluster.url(0), "orders").await;
    let messages = client.publish_all(cluster.url(0), "orders", 0..3).await;
    cluster.wait_until_replicated("orders", &messages).await;
    let view = client.get(cluster.url(0), "/cluster").await.json();
    assert_eq!([0, 1, 2].map(|node| view["nodes"][node]["learner"].as_bool()), [None, None, Some(true)]);

    cluster.nodes[0].suspend().await;
    assert_eq!(client.messages(cluster.url(2), "orders").await, Some(messages));
    let paths = [
        "/topics",
        "/topics/orders",
        "/topics/missing",
        "/topics/orders/messages",
        "/topics/orders/presence",
        "/users/ada/presence",
        "/policies",
    ];
    for response in join_all(paths.map(|path| client.get(cluster.url(1), path))).await {
        assert_eq!(response.expect(503).code().as_deref(), Some("no-leader"));
    }
}

#[tokio::test]
async fn a_node_that_has_lost_its_majority_fails_reads_and_stops_waiting_for_a_leader() {
    /// A read that waits for a leader takes the whole publish timeout, however fast the machine is.
    const SHORTER_THAN_A_WAIT: Duration = Duration::from_millis(1_900);

    let mut cluster = Cluster::with(2, &["--publish-timeout", "2s"]).await;
    let peer = cluster.nodes[0].startup_info().peer.clone();
    cluster.add(&["--join", &peer, "--learner"]).await;
    let leader = cluster.leader().await;
    cluster.nodes[leader].suspend().await;

    for node in [1 - leader, 2] {
        let read = async || timeout(SHORTER_THAN_A_WAIT, cluster.client.get(cluster.url(node), "/topics")).await.ok();
        wait_until("a read fails at once", async || read().await.filter(|response| response.status == 503)).await;
    }
}

#[tokio::test]
async fn an_election_only_delays_a_read() {
    let mut cluster = Cluster::with(3, &["--publish-timeout", "60s"]).await;
    let leader = cluster.leader().await;
    cluster.client.ensure_topic(cluster.url(leader), "orders").await;
    cluster.nodes[leader].kill();
    cluster.client.get(cluster.url((leader + 1) % 3), "/topics/orders").await.expect(200);
}
