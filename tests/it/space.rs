//! No lack of space or descriptors ends a node, and what is deleted makes room.

use std::fs;
use std::io::Read;
use std::process::Stdio;

use reqwest::Method;
use serde_json::json;

use crate::cluster::{Cluster, STABLE_LEADER, wait_until};
use crate::ext4::Ext4;
use crate::storage::{delete, finding, publish, save_backup, segments, wait_for_finding};

const MIB: u64 = 1 << 20;
const DISK_BYTES: u64 = 64 * MIB;

const KEEP_ALL: [&str; 5] = ["--auto-create", "--max-messages", "10000000", "--max-bytes", "1GiB"];

#[tokio::test]
async fn half_of_what_is_deleted_at_the_watermark_can_be_published_again_despite_a_stalled_backup() {
    let Some(disk) = Ext4::new(DISK_BYTES) else { return };
    let cluster = Cluster::build(1, &KEEP_ALL, None, std::slice::from_ref(&disk)).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    disk.fill_leaving(24 * MIB);
    let kept = async || client.metric(url, "repl_retained_bytes").await.expect("a metric");
    let mut topics = (0..6).cycle().map(|number| format!("t{number}"));
    wait_until("publishes are refused although the log holds nothing", async || {
        let log = client.metric(url, "repl_log_disk_bytes").await;
        let mut taken = 0;
        while publish(client, url, &topics.next()?, 60_000).await.status == 201 {
            taken += 1;
        }
        // At first the node may go by a measurement from while the disk was being filled.
        (taken == 0 && log < Some(10_000) && kept().await > MIB).then_some(())
    })
    .await;

    let mut backup = cluster.nodes[0].command(&["backup", "save", "-"]);
    let mut backup = backup.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    backup.stdout.as_mut().expect("piped").read_exact(&mut [0]).expect("the backup begins");
    let full = kept().await;
    delete(client, url, "t0").await;
    let deleted = full - kept().await;
    wait_until("dead bytes", async || {
        (client.metric(url, "repl_store_dead_bytes").await >= Some(deleted)).then_some(())
    })
    .await;
    wait_for_finding(client, url, "backup_stalled", true).await;
    cluster.nodes[0].wait_for_log("ended a backup").await;
    let ended = backup.wait_with_output().expect("it ends");
    assert!(!ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains("not read"), "{ended:?}");

    wait_until("half of it is published again", async || {
        publish(client, url, "new", 60_000).await;
        (kept().await >= full - deleted / 2).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_node_waits_for_room_for_a_snapshot_that_grows_as_it_is_stored() {
    let Some(disk) = Ext4::new(DISK_BYTES) else { return };
    let mut cluster = Cluster::with(1, &[&KEEP_ALL[..], &["--checkpoint-bytes", "16KiB"]].concat()).await;
    let (client, url) = (cluster.client.clone(), cluster.url(0).to_owned());
    // A topic takes far less in a snapshot than sled needs to store it.
    for request in 0..8 {
        let lines: String = (0..500)
            .map(|line| format!("{}\n", json!({ "topic": format!("t{request}:{line}"), "value": "x".repeat(40) })))
            .collect();
        let lines = || {
            client
                .request(Method::POST, &format!("{url}/messages"))
                .header("Content-Type", "application/x-ndjson")
                .body(lines.clone())
        };
        wait_until("topics are created", async || (client.send(lines()).await.status == 201).then_some(())).await;
    }
    cluster.nodes[0].wait_for_log("purging the log").await;
    disk.fill_leaving(8 * MIB);
    // A new node takes no directory with foreign files.
    let filler = disk.path().join("lost+found/filler");
    fs::rename(disk.path().join("filler"), &filler).expect("moved");
    cluster.prepare_on(Some(&disk));
    cluster.nodes[1].spawn();
    cluster.nodes[1].wait_for_log("cannot import").await;
    let says_why = async || client.get(&url, "/cluster").await.text.contains("has no room for it").then_some(());
    wait_until("a finding says why", says_why).await;

    fs::remove_file(filler).expect("removed");
    cluster.nodes[1].wait_until_serving().await;
    assert_eq!(client.messages(cluster.url(1), "t7:499").await.map(|messages| messages.len()), Some(1));
}

#[tokio::test]
async fn a_damaged_store_gives_way_to_the_snapshot_that_replaces_it() {
    let Some(disk) = Ext4::new(DISK_BYTES) else { return };
    let mut cluster = Cluster::with(1, &[&KEEP_ALL[..], &["--checkpoint-bytes", "256KiB"]].concat()).await;
    cluster.prepare_on(Some(&disk));
    let (client, url) = (cluster.client.clone(), cluster.nodes[1].start().await.url);
    for _ in 0..100 {
        publish(&client, &url, "exports", 60_000).await.expect(201);
    }
    let messages = client.messages(&url, "exports").await.expect("a topic");
    save_backup(&cluster, 1).await;
    assert_eq!(cluster.nodes[1].stop().await, Some(0));
    fs::remove_file(&segments(&cluster, 1)[0]).expect("removed");
    disk.fill_leaving(10 * MIB);

    cluster.nodes[1].start().await;
    client.wait_until_stored(&url, "exports", &messages).await;
    assert!(cluster.nodes[1].log().contains("needs the room") && !disk.path().join("state-damaged-1").exists());
}

#[tokio::test]
async fn a_start_on_a_full_disk_waits_for_space() {
    let Some(disk) = Ext4::new(DISK_BYTES) else { return };
    let mut cluster = Cluster::build(1, &KEEP_ALL, None, std::slice::from_ref(&disk)).await;
    let messages = cluster.client.publish_all(cluster.url(0), "orders", 0..3).await;
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    let _ = fs::remove_file(disk.path().join("ballast"));
    disk.fill();
    cluster.nodes[0].spawn();
    cluster.nodes[0].wait_for_log("disk full").await;
    disk.free();
    cluster.nodes[0].wait_until_serving().await;
    cluster.client.wait_until_stored(cluster.url(0), "orders", &messages).await;
}

#[tokio::test]
async fn a_node_without_descriptors_waits_for_some_and_says_so() {
    let arguments = [&KEEP_ALL[..], &STABLE_LEADER, &["--checkpoint-bytes", "16KiB"]].concat();
    let cluster = Cluster::with(3, &arguments).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    let mut messages = client.publish_all(url, "orders", 0..1).await;
    cluster.wait_until_replicated("orders", &messages).await;
    cluster.nodes[2].limit_descriptors_now(1);
    for _ in 0..3 {
        messages.push(client.publish(url, "orders", json!("x".repeat(20_000))).await);
    }
    assert!(finding(client, url, "disk_stalled").await["text"].to_string().contains("descriptor"));
    cluster.nodes[2].limit_descriptors_now(1_000);
    cluster.wait_until_replicated("orders", &messages).await;
}
