//! A leader stays in office while its followers are too busy to answer heartbeats in time.

use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::cluster::{Cluster, ReservedAddress, adjustable_link_to};

/// Ten times the default timing, so that a busy test machine causes no election.
const TIMING: [&str; 4] = ["--heartbeat", "600ms", "--election-timeout", "2s"];

/// With this delay in each direction, every reply comes after the next heartbeat was due.
const DELAY: Duration = Duration::from_millis(400);

/// How long the fault lasts. It outlasts the leader's lease of 3.2 s, and then the follower's longest election timeout of 6.4 s.
const FAULT_DURATION: Duration = Duration::from_secs(12);

#[tokio::test]
async fn late_replies_to_heartbeats_cause_no_election() {
    let mut cluster = Cluster::without_nodes(&TIMING);
    let leader = ReservedAddress::new();
    let follower = ReservedAddress::new();
    let (delay, link_delay) = watch::channel(Duration::ZERO);
    let link = adjustable_link_to(follower.address.clone(), link_delay).await;
    cluster.add(&["--bootstrap", "--peer-listen", &leader.address]).await;
    cluster.add(&["--join", &leader.address, "--peer-listen", &follower.address, "--advertise-peer", &link]).await;
    let third = cluster.join().await;
    cluster.wait_for_voters(3).await;
    cluster.nodes[third].kill();

    let client = &cluster.client;
    client.ensure_topic(cluster.url(0), "orders").await;
    let term = client.metric(cluster.url(0), "repl_raft_term").await.expect("a term");

    delay.send_replace(DELAY);
    sleep(FAULT_DURATION).await;
    client.publish(cluster.url(0), "orders", json!("paid")).await;
    assert_eq!(client.metric(cluster.url(0), "repl_raft_term").await, Some(term));
}
