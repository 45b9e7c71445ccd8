//! A full disk of one node. These tests are ignored by default, because mounting a small file system needs root.

use std::slice;

use serde_json::json;

use crate::support::cluster::{Client, Cluster, wait_until};
use crate::support::disk_space::fill;
use crate::support::ext4::Ext4;
use crate::support::topics::delete;

/// Enough for a node with a few megabytes of log.
const DISK_BYTES: u64 = 64 << 20;

/// Waits until a node is not ready because its disk is full. It may report a missing leader first.
async fn wait_for_full_disk(client: &Client, node: &str) {
    wait_until("the node reports a full disk", async || {
        let response = client.wait_for_readyz(node, 503).await;
        assert_eq!(response.code().as_deref(), Some("not-ready"), "{response:?}");
        response.text.contains("no room").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn writes_continue_while_one_disk_is_full_and_its_node_recovers_by_itself() {
    let disk = Ext4::new(DISK_BYTES);
    let arguments = ["--checkpoint-interval", "1s"];
    let mut cluster = Cluster::build(3, &arguments, None, slice::from_ref(&disk)).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(1), "orders").await;
    let mut messages = client.publish_all(cluster.url(1), "orders", 0..10).await;
    // With the full disk on the leader, and then on a follower.
    for leader in [0, 1] {
        let to = cluster.id(leader).to_string();
        assert_eq!(cluster.nodes[2].admin(&["transfer-leader", &to]).await, format!("node {to} is the leader\n"));
        fill(&disk, &cluster).await;
        // How much the node has preallocated, or still frees, varies.
        wait_until("the node has used up its room", async || {
            messages.push(client.publish(cluster.url(2), "orders", json!(vec![1; 10_000])).await);
            client.get(cluster.url(0), "/readyz").await.text.contains("no room").then_some(())
        })
        .await;
        client.wait_for_new_leader(cluster.url(2), cluster.id(0)).await;
        wait_for_full_disk(&client, cluster.url(0)).await;
        messages.push(client.publish(cluster.url(2), "orders", json!("the others have room")).await);
        let request = client.publish_request(cluster.url(0), "orders", &json!("refused"));
        let refused = client.send(request).await;
        assert_eq!(refused.code(), Some("no-leader".to_owned()), "{refused:?}");
        assert!(cluster.nodes[0].is_running());

        disk.free();
        client.wait_for_readyz(cluster.url(0), 200).await;
        messages.push(client.publish(cluster.url(0), "orders", json!("there is room")).await);
        cluster.wait_until_replicated("orders", &messages).await;
        cluster.nodes[0].admin(&["verify"]).await;
    }
    // A message fits into the preallocated end of the log, and the checkpoint at shutdown is left out.
    fill(&disk, &cluster).await;
    messages.push(client.publish(cluster.url(2), "orders", json!("last")).await);
    cluster.wait_until_replicated("orders", &messages).await;
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    disk.free();
    cluster.nodes[0].start().await;
    cluster.wait_until_replicated("orders", &messages).await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn a_checkpoint_waits_for_disk_space_while_the_log_still_has_some() {
    let disk = Ext4::new(DISK_BYTES);
    // A checkpoint reserves 2 MiB, and can't be put off beyond four times its size.
    let arguments = ["--checkpoint-interval", "1h", "--checkpoint-bytes", "128KiB"];
    let mut cluster = Cluster::build(3, &arguments, None, slice::from_ref(&disk)).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(1), "orders").await;
    let to = cluster.id(0);
    cluster.nodes[2].admin(&["transfer-leader", &to.to_string()]).await;
    fill(&disk, &cluster).await;
    disk.fill_leaving(1536 << 10);
    let mut messages = Vec::new();
    for number in 0..35 {
        messages.push(client.publish(cluster.url(2), "orders", json!(vec![number % 10; 10_000])).await);
    }
    cluster.nodes[0].wait_for_log("can't write a checkpoint").await;
    client.wait_for_new_leader(cluster.url(2), to).await;
    wait_for_full_disk(&client, cluster.url(0)).await;
    messages.push(client.publish(cluster.url(2), "orders", json!("the others have room")).await);

    disk.free();
    client.wait_for_readyz(cluster.url(0), 200).await;
    cluster.nodes[0].kill();
    cluster.nodes[0].start().await;
    cluster.wait_until_replicated("orders", &messages).await;
    cluster.nodes[0].admin(&["verify"]).await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn health_warns_if_a_node_is_low_on_disk_and_stopping_another_fails_publishes_until_it_is_back() {
    let disk = Ext4::new(DISK_BYTES);
    let mut cluster = Cluster::build(3, &["--auto-create"], None, slice::from_ref(&disk)).await;
    let client = cluster.client.clone();
    let url = cluster.url(1).to_owned();
    let first = client.publish(&url, "orders", json!(1)).await;
    disk.hold_until_log_is_purged(&client, cluster.url(0), 4 << 20).await;
    let says = async |text: &str| {
        disk.take_all_but(4 << 20);
        client.get(&url, "/cluster").await.text.contains(text).then_some(())
    };
    wait_until("health counts on no spare node", async || says("Can't lose another node").await).await;
    cluster.nodes[2].stop().await;
    // Health includes the findings of the other node, which may notice the stop first.
    client.wait_for_view(&url, "the node is down", |view| view.ids(|member| member.state == "down").len() == 1).await;
    wait_until("health names the cause", async || says("some voters are down").await).await;
    let refused = client.send(client.publish_request(&url, "orders", &json!("refused"))).await.expect(503);
    assert_eq!(refused.code().as_deref(), Some("no-leader"));

    cluster.nodes[2].start().await;
    let second = client.publish(&url, "orders", json!(2)).await;
    cluster.wait_until_replicated("orders", &[first, second]).await;
}

/// Lets one topic fill the disk of the first of three nodes, and deletes that topic.
async fn check_that_own_data_gives_way(is_restarted: bool) {
    let disk = Ext4::new(24 << 20);
    let arguments = ["--auto-create", "--max-bytes", "1GiB", "--checkpoint-interval", "1s"];
    let mut cluster = Cluster::build(3, &arguments, None, slice::from_ref(&disk)).await;
    let (client, url) = (cluster.client.clone(), cluster.url(1).to_owned());
    let news = client.publish_all(&url, "news", 0..3).await;
    for _ in 0..disk.size() / 60_000 {
        client.publish(&url, "orders", json!("x".repeat(60_000))).await;
    }
    cluster.nodes[0].wait_for_log("disk full").await;
    if is_restarted {
        cluster.nodes[0].kill();
        cluster.nodes[0].spawn();
    }
    delete(&client, &url, "orders").await;
    let orders = [client.publish(&url, "orders", json!("after the deletion")).await];

    cluster.wait_until_replicated("orders", &orders).await;
    cluster.wait_until_replicated("news", &news).await;
    cluster.wait_for_voters(3).await;
    assert_eq!(cluster.nodes[0].wait_until_serving().await.node, 1, "it keeps its identity");
    cluster.nodes[0].admin(&["verify"]).await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn a_node_that_has_filled_its_disk_rejoins_once_the_data_fits_again() {
    check_that_own_data_gives_way(false).await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn a_node_restarted_on_a_disk_full_of_its_own_data_rejoins_once_the_data_fits_again() {
    check_that_own_data_gives_way(true).await;
}
