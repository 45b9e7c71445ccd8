//! Volumes are restored from snapshots of different ages, without `repl recover`. The node with the newest one starts last.

use crate::support::backup::{recover, roll_back, snapshot, without_epoch};
use crate::support::cluster::{Cluster, Message, Node};
use crate::support::health::wait_for_down_reason;
use crate::support::topics::{SMALL_CHECKPOINTS, publish_until_purged};

const MAJORITY: [usize; 2] = [0, 1];
const LAST: usize = 2;

/// Rolls the majority back, and starts it. Returns the messages that only the last node still has. `restarts` is how often the
/// cluster was restarted between the snapshots, which raises that node's term.
async fn fork(arguments: &[&str], restarts: usize) -> (Cluster, Vec<Message>) {
    let mut cluster = Cluster::with(3, &[arguments, &["--auto-create"]].concat()).await;
    let copies = MAJORITY.map(|node| cluster.path(&format!("copy-{node}")));
    for node in MAJORITY {
        snapshot(&cluster.nodes[node], &copies[node]).await;
    }
    for _ in 0..restarts {
        cluster.kill_and_restart_all().await;
    }
    let orders = cluster.client.publish_all(cluster.url(LAST), "orders", 0..10).await;

    cluster.nodes.iter_mut().for_each(Node::kill);
    for node in MAJORITY {
        roll_back(&cluster.nodes[node], &copies[node]);
        cluster.nodes[node].spawn();
    }
    for node in MAJORITY {
        cluster.nodes[node].wait_until_serving().await;
    }
    (cluster, orders)
}

async fn assert_last_node_stops_and_keeps(mut cluster: Cluster, orders: &[Message]) {
    assert!(!cluster.nodes[LAST].try_start().await, "the node serves");
    wait_for_down_reason(&cluster, 0, "the leader contradicts its history").await;
    cluster.client.publish_all(cluster.url(0), "news", 0..1).await;

    // The node needs no leader to stop again.
    for node in MAJORITY {
        cluster.nodes[node].kill();
    }
    let node = &mut cluster.nodes[LAST];
    let (code, log) = node.start_expecting_exit().await;
    assert_eq!(code, Some(1));
    assert_eq!(log.matches("Once the directory is moved aside").count(), 2, "{log}");

    recover(node).await;
    node.start().await;
    let kept = cluster.client.messages(node.url(), "orders").await.expect("the topic exists");
    assert_eq!(without_epoch(&kept), without_epoch(orders));
}

#[tokio::test]
async fn a_node_stops_if_the_leader_has_a_shorter_history() {
    let (cluster, orders) = fork(&[], 0).await;
    assert_last_node_stops_and_keeps(cluster, &orders).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_stops_if_its_log_has_diverged_from_the_leaders_regardless_of_raft_terms() {
    for restarts in 0..3 {
        let (cluster, orders) = fork(&[], restarts).await;
        cluster.client.publish_all(cluster.url(0), "orders", 10..30).await;
        assert_last_node_stops_and_keeps(cluster, &orders).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_stops_and_keeps_its_data_instead_of_installing_a_snapshot_of_a_diverged_log() {
    let (cluster, orders) = fork(&SMALL_CHECKPOINTS, 0).await;
    cluster.client.publish_all(cluster.url(0), "orders", 10..30).await;
    let last = cluster.client.metric(cluster.url(0), "repl_raft_last_log_index").await.expect("a number");
    for node in MAJORITY {
        publish_until_purged(&cluster, node, "busy", last).await;
    }
    assert_last_node_stops_and_keeps(cluster, &orders).await;
}
