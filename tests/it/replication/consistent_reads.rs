//! Reads see the writes that other nodes have acknowledged, and stay available without a leader.

use std::time::Duration;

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
async fn a_voter_and_a_learner_answer_from_their_own_state_while_the_leader_is_silent() {
    let mut cluster = Cluster::with(2, &STABLE_LEADER).await;
    let peer = cluster.nodes[0].startup_info().peer.clone();
    cluster.add(&["--join", &peer, "--learner"]).await;
    let client = &cluster.client;
    client.ensure_topic(cluster.url(0), "orders").await;
    let messages = client.publish_all(cluster.url(0), "orders", 0..3).await;
    cluster.wait_until_replicated("orders", &messages).await;
    let view = client.get(cluster.url(0), "/cluster").await.json();
    assert_eq!([0, 1, 2].map(|node| view["nodes"][node]["learner"].as_bool()), [None, None, Some(true)]);

    cluster.nodes[0].suspend().await;
    for node in [1, 2] {
        assert_eq!(client.messages(cluster.url(node), "orders").await.as_ref(), Some(&messages));
    }
}

#[tokio::test]
async fn a_node_that_has_lost_its_majority_stops_waiting_for_a_leader() {
    /// A read that waits for a leader takes at least a second, however fast the machine is.
    const SHORTER_THAN_A_WAIT: Duration = Duration::from_millis(900);

    for (survivor, lost) in [(0, 1), (1, 0)] {
        let cluster = Cluster::with(2, &[]).await;
        cluster.nodes[lost].suspend().await;

        let read =
            async || timeout(SHORTER_THAN_A_WAIT, cluster.client.get(cluster.url(survivor), "/topics")).await.ok();
        wait_until("a read doesn't wait", read).await.expect(200);
    }
}
