//! Elections on disks whose fsync takes longer than a vote may on fast ones.

use std::time::Duration;

use serde_json::json;

use crate::support::cluster::Cluster;

const DELAY: Duration = Duration::from_millis(300);

/// Kills the leader of three nodes, of which the first `slow_followers` and the leader have slow disks.
async fn check_failover(slow_followers: usize) {
    let mut cluster = Cluster::of(3).await;
    let disks = cluster.restart_with_fsync_faults().await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let leader = cluster.leader().await;
    (0..=slow_followers).for_each(|offset| disks[(leader + offset) % 3].delay(DELAY));
    let survivor = cluster.url((leader + 1) % 3).to_owned();
    let before = client.publish(&survivor, "orders", json!("before")).await;
    cluster.nodes[leader].kill();
    let after = client.publish(&survivor, "orders", json!("after")).await;
    client.wait_until_stored(&survivor, "orders", &[before, after]).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn a_dead_leader_is_replaced_if_all_disks_are_slow() {
    check_failover(2).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn a_dead_leader_is_replaced_if_one_survivor_has_a_slow_disk() {
    check_failover(1).await;
}
