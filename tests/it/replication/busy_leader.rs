//! A leader stays in office while its followers are too busy to answer heartbeats in time.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use crate::support::cluster::{Cluster, Proxy, ReservedAddress};

/// The leader's lease lasts 0.96 s, and a follower starts an election after at most 1.92 s.
const TIMING: [&str; 4] = ["--heartbeat", "200ms", "--election-timeout", "600ms"];

/// The round trip to the follower, and how long it applies. Replies are first late, and then take longer than the lease.
const PHASES: [(Duration, Duration); 2] =
    [(Duration::from_millis(400), Duration::from_secs(1)), (Duration::from_millis(1_200), Duration::from_secs(5))];

#[tokio::test]
async fn late_replies_to_heartbeats_cause_no_election() {
    let mut cluster = Cluster::without_nodes(&TIMING);
    let leader = ReservedAddress::new();
    let follower = ReservedAddress::new();
    let proxy = Proxy::to(&follower.address).await;
    cluster.add(&["--bootstrap", "--peer-listen", &leader.address]).await;
    cluster
        .add(&["--join", &leader.address, "--peer-listen", &follower.address, "--advertise-peer", &proxy.address])
        .await;
    let third = cluster.join().await;
    cluster.wait_for_voters(3).await;
    cluster.nodes[third].kill();

    let client = &cluster.client;
    client.ensure_topic(cluster.url(0), "orders").await;
    let term = client.metric(cluster.url(0), "repl_raft_term").await.expect("a term");

    for (round_trip, duration) in PHASES {
        proxy.set_latency(round_trip / 2);
        sleep(duration).await;
    }

    proxy.set_latency(Duration::ZERO);
    client.publish(cluster.url(0), "orders", json!("paid")).await;
    assert_eq!(client.metric(cluster.url(0), "repl_raft_term").await, Some(term));
}
