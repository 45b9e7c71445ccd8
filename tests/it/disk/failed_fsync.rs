//! Failed fsyncs, after which the content of the disk is unknown.

use serde_json::json;

use crate::support::cluster::{Cluster, FsyncFaults, STABLE_LEADER};

/// Publishes while the fsync of one node fails. Returns the log of the node, which exits.
async fn fail_fsync(cluster: &mut Cluster, node: usize, fsync: &FsyncFaults) -> String {
    let client = cluster.client.clone();
    fsync.fail();
    let url = cluster.url(node).to_owned();
    // A single node must not acknowledge this publish. In a cluster, the other nodes may still commit it.
    let response = client.try_send(client.publish_request(&url, "orders", &json!("never synced"))).await;
    let (code, log) = cluster.nodes[node].wait_for_exit().await;
    assert_eq!(code, Some(1), "{log}");
    if cluster.nodes.len() == 1 {
        assert!(response.is_err() || response.is_ok_and(|response| matches!(response.status, 503 | 504)));
    }
    fsync.restore();
    log
}

/// A cluster with a topic, whose first node has an interceptable fsync.
async fn cluster_of(nodes: usize) -> (Cluster, FsyncFaults) {
    let mut cluster = Cluster::with(nodes, &STABLE_LEADER).await;
    let fsync = FsyncFaults::new(&cluster.path(""));
    cluster.client.ensure_topic(cluster.url(0), "orders").await;
    cluster.nodes[0].set_fsync_faults(fsync.clone());
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    cluster.nodes[0].start().await;
    (cluster, fsync)
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn a_node_whose_fsync_fails_stops_and_keeps_all_it_acknowledged() {
    let (mut cluster, fsync) = cluster_of(1).await;
    let client = cluster.client.clone();
    let messages = client.publish_all(cluster.url(0), "orders", 0..10).await;
    let log = fail_fsync(&mut cluster, 0, &fsync).await;
    assert!(log.contains("can't sync") && log.contains(".seg") && log.contains("Input/output error"), "{log}");

    cluster.nodes[0].start().await;
    let kept = client.messages(cluster.url(0), "orders").await.expect("a page");
    assert_eq!(kept.get(..10), Some(&messages[..]), "later ones may be stored or not");
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn writes_continue_when_the_fsync_of_the_leader_fails() {
    let (mut cluster, fsync) = cluster_of(3).await;
    let client = cluster.client.clone();
    let id = cluster.id(0).to_string();
    cluster.nodes[1].admin(&["transfer-leader", &id]).await;
    assert_eq!(cluster.leader().await, 0);
    let mut messages = client.publish_all(cluster.url(1), "orders", 0..10).await;
    fail_fsync(&mut cluster, 0, &fsync).await;
    messages.extend(client.publish_all(cluster.url(1), "orders", 10..20).await);

    cluster.nodes[0].start().await;
    let kept = client.messages(cluster.url(1), "orders").await.expect("a page");
    assert!(messages.iter().all(|message| kept.contains(message)));
    cluster.wait_until_replicated("orders", &kept).await;
    cluster.nodes[0].admin(&["verify"]).await;
}
