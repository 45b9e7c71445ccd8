//! The disk follows what is kept, never fills without a way out, and is repaired while its node runs.

use std::fs;

use serde_json::json;

use crate::support::cluster::{Cluster, STABLE_LEADER, wait_until};
use crate::support::ext4::Ext4;
use crate::support::health::wait_for_finding;
use crate::support::store::segments;
use crate::support::topics::{delete, publish};

const DISK_BYTES: u64 = 64 << 20;

#[tokio::test]
async fn the_files_of_deleted_messages_are_removed_before_the_next_regular_checkpoint() {
    let cluster =
        Cluster::with(1, &["--auto-create", "--checkpoint-bytes", "100KiB", "--checkpoint-interval", "1h"]).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    wait_until("a megabyte is stored", async || {
        publish(client, node, "exports", 50_000).await.expect(201);
        (client.metric(node, "repl_store_disk_bytes").await > Some(1_000_000)).then_some(())
    })
    .await;
    delete(client, node, "exports").await;
    wait_until("the segments are gone", async || segments(&cluster, 0).is_empty().then_some(())).await;
    assert_eq!(client.metric(node, "repl_retained_bytes").await, Some(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_running_node_that_loses_its_segments_fails_reads_and_backups_until_it_repairs_them_from_its_peers() {
    let mut cluster = Cluster::with(3, &STABLE_LEADER).await;
    let client = cluster.client.clone();
    client.ensure_topic_with_retention(cluster.url(0), "orders", 25).await;
    let mut messages = Vec::new();
    let node = cluster.follower().await;
    let backup = cluster.path("backup").to_str().expect("UTF-8").to_owned();
    let save = async |cluster: &Cluster| cluster.nodes[node].run(&["backup", "save", "--force", &backup]).await;
    for number in 0..30 {
        messages.push(client.publish(cluster.url(node), "orders", json!([number, "x".repeat(1_000)])).await);
        // A backup takes a checkpoint. The first row then begins with messages that the others have evicted.
        if number % 10 == 9 {
            assert_eq!(save(&cluster).await.0, Some(0));
        }
    }
    let others = (0..3).filter(|other| *other != node).collect::<Vec<_>>();
    others.iter().for_each(|other| cluster.nodes[*other].kill());
    segments(&cluster, node).iter().for_each(|file| fs::write(file, "").expect("emptied"));
    assert_eq!(client.get(cluster.url(node), "/topics/orders/messages").await.status, 503);
    let (code, text) = save(&cluster).await;
    assert!(code == Some(1) && text.contains("state/segments"), "{text}");
    wait_for_finding(&client, cluster.url(node), "store_damaged", true).await;

    for other in others {
        cluster.nodes[other].spawn();
    }
    wait_until("every row is repaired", async || (save(&cluster).await.0 == Some(0)).then_some(())).await;
    client.wait_until_stored(cluster.url(node), "orders", &messages[5..]).await;
    cluster.nodes[node].kill();
    cluster.nodes[node].start().await;
    assert!(!cluster.nodes[node].log().contains("checkpoint is lost"));
    client.wait_until_stored(cluster.url(node), "orders", &messages[5..]).await;
}

#[tokio::test]
async fn at_the_total_limit_only_publishes_that_would_exceed_it_are_refused() {
    let cluster = Cluster::with(1, &["--auto-create", "--max-total-bytes", "100000B"]).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.ensure_topic_with_retention(node, "latest", 1).await;
    let keyed = || client.publish_request(node, "exports", &json!("x".repeat(60_000))).header("Idempotency-Key", "1");
    client.send(keyed()).await.expect(201);
    publish(client, node, "latest", 30_000).await.expect(201);

    let refused = publish(client, node, "exports", 30_000).await.expect(507);
    assert_eq!((refused.code().as_deref(), &refused.json()["maxBytes"]), (Some("storage-full"), &json!(100_000)));
    assert!(refused.text.contains("--max-total-bytes"));
    wait_for_finding(client, node, "total_limit", true).await;
    client.send(keyed()).await.expect(200);
    publish(client, node, "latest", 30_000).await.expect(201);
    client.ensure_topic_with_retention(node, "live", 0).await;
    publish(client, node, "live", 30_000).await.expect(201);

    delete(client, node, "exports").await;
    publish(client, node, "exports", 30_000).await.expect(201);
    wait_for_finding(client, node, "total_limit", false).await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn disks_that_fill_together_refuse_publishes_until_a_topic_is_deleted() {
    let disks = (0..3).map(|_| Ext4::new(DISK_BYTES)).collect::<Vec<_>>();
    let arguments = [&STABLE_LEADER[..], &["--auto-create", "--checkpoint-bytes", "512KiB"]].concat();
    let cluster = Cluster::build(3, &arguments, None, &disks).await;
    let (client, node) = (&cluster.client, cluster.url(1));
    disks.iter().for_each(|disk| disk.take_all_but(18 << 20));
    let refused = wait_until("publishes are refused for good", async || {
        let response = loop {
            let response = publish(client, node, "exports", 60_000).await;
            if response.status != 201 {
                break response.expect(507);
            }
        };
        (client.metric(node, "repl_retained_bytes").await > Some(1_000_000)).then_some(response)
    })
    .await;
    assert!(refused.json()["nodes"].as_array().is_some_and(|nodes| nodes.len() >= 2), "{refused:?}");

    wait_for_finding(client, node, "disk_low", true).await;
    client.get(node, "/topics/exports/messages?limit=1").await.expect(200);
    let backup = cluster.path("backup");
    let (code, text) = cluster.nodes[0].run(&["backup", "save", backup.to_str().expect("UTF-8")]).await;
    assert_eq!(code, Some(0), "{text}");
    delete(client, node, "exports").await;
    for url in cluster.urls() {
        wait_until("publishes work again", async || {
            (publish(client, &url, "exports", 60_000).await.status == 201).then_some(())
        })
        .await;
    }
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("disk full")));
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn topics_can_be_deleted_after_something_else_has_filled_the_disk() {
    let disk = Ext4::new(DISK_BYTES);
    let mut cluster = Cluster::build(1, &["--auto-create"], None, std::slice::from_ref(&disk)).await;
    let client = cluster.client.clone();
    for _ in 0..80 {
        publish(&client, cluster.url(0), "exports", 60_000).await.expect(201);
    }
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    disk.fill();
    cluster.nodes[0].start().await;
    let node = cluster.url(0);
    // The node soon gives up its log, which alone would end the refusals.
    disk.hold_until_log_is_purged(&client, node, 4 << 20).await;
    let health = wait_for_finding(&client, node, "publishes_refused", true).await;
    assert_eq!(
        (&health["status"], &health["summary"]),
        (&json!("critical"), &json!("Publishes are refused. No redundancy."))
    );
    publish(&client, node, "exports", 10).await.expect(507);
    client.wait_for_readyz(node, 200).await;

    delete(&client, node, "exports").await;
    wait_for_finding(&client, node, "publishes_refused", false).await;
    publish(&client, node, "exports", 10).await.expect(201);
}
