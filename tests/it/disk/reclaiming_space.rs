//! No lack of space or descriptors ends a node, and what is deleted makes room.

use std::fs::{self, File};
use std::io::Read;
use std::process::Stdio;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::backup::save_backup;
use crate::support::cluster::{Client, Cluster, FsyncFaults, STABLE_LEADER, disk_bytes, wait_until};
use crate::support::disk_space::fill;
use crate::support::ext4::Ext4;
use crate::support::health::finding;
use crate::support::members;
use crate::support::store::segments;
use crate::support::topics::{delete, publish};

const MIB: u64 = 1 << 20;
const DISK_BYTES: u64 = 64 * MIB;

const KEEP_ALL: [&str; 5] = ["--auto-create", "--max-messages", "10000000", "--max-bytes", "1GiB"];

const MANY_TOPICS: [&str; 3] = ["--auto-create", "--max-creation-rate", "1000000"];

/// The topics of one request.
const MANY: usize = 500;

/// Calls `is_taken` until the store alone fills the disk. A refusal doesn't prove that: it may be for a log that was just purged.
async fn publish_up_to_the_watermark(cluster: &Cluster, disk: &Ext4, mut is_taken: impl AsyncFnMut() -> bool) {
    wait_until("the disk is at its watermark although the log holds nothing", async || {
        while is_taken().await {}
        let log = cluster.client.metric(cluster.url(0), "repl_log_disk_bytes").await?;
        (log < 10_000 && disk.available() < disk.size() / 8 + MIB / 2).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn deleting_a_topic_on_a_nearly_full_disk_aborts_a_stalled_backup_and_frees_half_of_its_space() {
    let disk = Ext4::new(DISK_BYTES);
    let cluster = Cluster::build(1, &KEEP_ALL, None, std::slice::from_ref(&disk)).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    disk.take_all_but(24 * MIB);
    let kept = async || client.metric(url, "repl_retained_bytes").await.expect("a metric");
    let mut topics = (0..6).cycle().map(|number| format!("t{number}"));
    publish_up_to_the_watermark(&cluster, &disk, async || {
        publish(client, url, &topics.next().expect("a cycle"), 60_000).await.status == 201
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
#[ignore = "needs root, for a loop device"]
async fn deleted_messages_are_freed_on_a_nearly_full_disk_although_nodes_keep_joining() {
    let disk = Ext4::new(DISK_BYTES);
    let mut cluster = Cluster::build(1, &KEEP_ALL, None, std::slice::from_ref(&disk)).await;
    let (client, url) = (cluster.client.clone(), cluster.url(0).to_owned());
    // Each segment has both, so none goes without being rewritten.
    for (number, kind) in (0..100).zip(["kept", "old", "old", "old"].into_iter().cycle()) {
        client.publish(&url, &format!("{number}:{kind}"), json!("x".repeat(60_000))).await;
    }
    disk.hold_until_log_is_purged(&client, &url, 6 * MIB).await;
    let node = members::add(&mut cluster, "--ephemeral").await;
    write_all(&client, &url, Method::DELETE, "*:old", &Value::Null).await;
    wait_until("the space is freed", async || {
        cluster.nodes[node].stop().await;
        cluster.nodes[node].start().await;
        (disk_bytes(&disk.path().join("state/segments")) < 3 * MIB).then_some(())
    })
    .await;
}

/// Publishes a short message to each of [`MANY`] new topics. Returns the status.
async fn publish_to_many(client: &Client, url: &str, prefix: &str) -> u16 {
    let line = |number| format!("{}\n", json!({ "topic": format!("{prefix}-{number}"), "value": "x".repeat(80) }));
    let request = client.request(Method::POST, &format!("{url}/messages"));
    let lines: String = (0..MANY).map(line).collect();
    client.send_with_retries(request.header("Content-Type", "application/x-ndjson").body(lines)).await.status
}

/// Sends a request for all topics that match, until it has reached all.
async fn write_all(client: &Client, url: &str, method: Method, pattern: &str, body: &Value) {
    let request = || client.request(method.clone(), &format!("{url}/topics?match={pattern}")).json(body);
    while client.send(request()).await.expect(200).json()["more"] == true {}
}

/// Fills a disk with small topics, changes all of them, and sends a request for half of them.
async fn check_way_out(method: Method, body: Value) {
    let disk = Ext4::new(DISK_BYTES);
    let cluster = Cluster::build(1, &MANY_TOPICS, None, std::slice::from_ref(&disk)).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    wait_until("the ballast is there", async || disk.path().join("ballast").exists().then_some(())).await;
    disk.take_all_but(disk.size() / 8 + 8 * MIB);
    let mut requests = 0;
    publish_up_to_the_watermark(&cluster, &disk, async || {
        let prefix = format!("{}:{requests}", ["old", "kept"][requests % 2]);
        let is_taken = publish_to_many(client, url, &prefix).await == 201;
        requests += usize::from(is_taken);
        is_taken
    })
    .await;
    let advice = finding(client, url, "disk_low").await["advice"].to_string();
    assert!(advice.contains(&format!("the records of {} topics", requests * MANY)), "{advice}");

    // Together, the new rows take more than is free.
    for count in [7, 8] {
        write_all(client, url, Method::PATCH, "**", &json!({ "retention": { "maxMessages": count } })).await;
    }
    write_all(client, url, method, "old:*", &body).await;
    let mut again = 0;
    wait_until("half as many topics are created again", async || {
        again += usize::from(publish_to_many(client, url, &format!("new:{again}")).await == 201);
        (again >= requests / 4).then_some(())
    })
    .await;
    assert!(!cluster.nodes[0].log().contains("disk full"));
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn deleting_small_topics_on_a_nearly_full_disk_frees_half_of_their_space() {
    check_way_out(Method::DELETE, Value::Null).await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn letting_small_topics_expire_on_a_nearly_full_disk_frees_half_of_their_space() {
    check_way_out(Method::PATCH, json!({ "expireAfterSeconds": 1 })).await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn the_status_code_of_a_bulk_topic_update_on_a_full_disk_agrees_with_whether_it_was_applied() {
    let disk = Ext4::new(DISK_BYTES);
    let cluster = Cluster::build(1, &MANY_TOPICS, None, std::slice::from_ref(&disk)).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    assert_eq!(publish_to_many(client, url, "user:0").await, 201);
    save_backup(&cluster, 0).await;
    fill(&disk, &cluster).await;
    wait_until("the node has measured its disk", async || {
        disk.fill();
        (client.metric(url, "repl_disk_free_bytes").await == Some(0)).then_some(())
    })
    .await;
    // The response depends on what the node stores or frees just then. A test of the route asserts the refusal.
    let request = client.request(Method::PATCH, &format!("{url}/topics?match=user:0-0"));
    let response = client.send(request.json(&json!({ "retention": { "maxMessages": 7 } }))).await;
    disk.free();
    client.wait_for_readyz(url, 200).await;
    let is_changed = client.get(url, "/topics/user:0-0").await.expect(200).json()["retention"]["maxMessages"] == 7;
    assert!(matches!((response.status, is_changed), (503 | 507, false) | (200, true) | (504, _)), "{response:?}");
    write_all(client, url, Method::DELETE, "user:*", &Value::Null).await;
    client.get(url, "/topics/user:0-0").await.expect(404);
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn a_snapshot_is_not_exported_again_for_a_node_without_disk_space_and_installs_once_it_fits() {
    let disk = Ext4::new(DISK_BYTES);
    let arguments = ["--checkpoint-bytes", "16KiB", "--log-level", "info,repl::consensus::transport::network=debug"];
    let mut cluster = Cluster::with(1, &[&MANY_TOPICS[..], &arguments].concat()).await;
    let (client, url) = (cluster.client.clone(), cluster.url(0).to_owned());
    // A snapshot of 4 MiB, whose rows take nearly twice as much in a store.
    let prefix = |request: usize| format!("{request}:{}", "t".repeat(240));
    for request in 0..20 {
        assert_eq!(publish_to_many(&client, &url, &prefix(request)).await, 201);
    }
    save_backup(&cluster, 0).await;
    cluster.nodes[0].wait_for_log("purging the log").await;
    disk.take_all_but(8 * MIB);
    // A new node takes no directory with foreign files.
    let fillers = ["filler", "lost+found/filler"].map(|name| disk.path().join(name));
    fs::rename(&fillers[0], &fillers[1]).expect("moved");
    cluster.prepare_on(Some(&disk));
    let fsync = FsyncFaults::new(&cluster.path(""));
    cluster.nodes[1].set_fsync_faults(fsync.clone());
    cluster.nodes[1].spawn();
    let says_why = async || client.get(&url, "/cluster").await.text.contains("has no room for it").then_some(());
    wait_until("a finding says why", says_why).await;
    fs::rename(&fillers[1], &fillers[0]).expect("moved");
    let logged = |text: &str| cluster.nodes[0].log().matches(text).count();
    let leave = |bytes: u64| {
        let filler = File::options().write(true).open(&fillers[0]).expect("it is there");
        filler.set_len(filler.metadata().expect("it is open").len() - 24 * MIB).expect("cut");
        disk.take_all_but(bytes);
    };
    let is_refused_after = async |exports: usize| {
        wait_until("an export", async || (logged("exported a snapshot") >= exports).then_some(())).await;
        let before = logged("has no room for a snapshot");
        wait_until("more refusals", async || (logged("has no room for a snapshot") > before + 1).then_some(())).await;
        assert_eq!(logged("exported a snapshot"), exports);
    };
    is_refused_after(1).await;
    // Enough for the file, and too little for its rows.
    cluster.nodes[1].suspend().await;
    leave(10 * MIB);
    cluster.nodes[1].signal(Signal::CONT);
    is_refused_after(2).await;

    let incoming = || fs::read_dir(disk.path().join("incoming")).expect("a directory").flatten();
    let has_file = || incoming().any(|file| file.metadata().is_ok_and(|file| file.len() > 0));
    fsync.hang();
    leave(24 * MIB);
    wait_until("the snapshot arrives", async || has_file().then_some(())).await;
    disk.fill();
    fsync.restore();
    wait_until("the snapshot is given up", async || (!has_file()).then_some(())).await;
    assert!(!cluster.nodes[1].log().contains("installed a snapshot"));
    leave(24 * MIB);
    cluster.nodes[1].wait_until_serving().await;
    let last = format!("{}-499", prefix(19));
    assert_eq!(client.messages(cluster.url(1), &last).await.map(|messages| messages.len()), Some(1));
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn a_snapshot_is_streamed_again_after_the_disk_has_filled_up() {
    let disk = Ext4::new(2 * DISK_BYTES);
    let mut cluster = Cluster::with(1, &[&KEEP_ALL[..], &["--checkpoint-bytes", "256KiB"]].concat()).await;
    let client = cluster.client.clone();
    let url = cluster.url(0).to_owned();
    let messages = client.publish_all(&url, "orders", 0..3).await;
    // The snapshot must not fit into the ballast, which the node releases when its disk is full.
    for _ in 0..300 {
        client.publish(&url, "exports", json!("x".repeat(60_000))).await;
    }
    save_backup(&cluster, 0).await;
    cluster.nodes[0].wait_for_log("purging the log").await;

    // A lack of room holds the snapshot back until the node has started.
    disk.take_all_but(8 * MIB);
    let filler = disk.path().join("lost+found/filler");
    fs::rename(disk.path().join("filler"), &filler).expect("moved");
    cluster.prepare_on(Some(&disk));
    let fsync = FsyncFaults::new(&cluster.path(""));
    cluster.nodes[1].set_fsync_faults(fsync.clone());
    cluster.nodes[1].spawn();
    cluster.nodes[1].wait_for_log("can't fetch the snapshot").await;

    let files_in = |dir: &str| fs::read_dir(disk.path().join(dir)).expect("a directory").count();
    cluster.nodes[1].suspend().await;
    fsync.hang();
    fs::remove_file(filler).expect("removed");
    File::open(disk.path()).and_then(|dir| dir.sync_all()).expect("the space is free");
    cluster.nodes[1].signal(Signal::CONT);
    wait_until("the snapshot is streamed", async || (files_in("state/segments") > 0).then_some(())).await;
    assert_eq!(files_in("incoming"), 0);

    disk.fill();
    fsync.restore();
    wait_until("the stream is given up", async || (files_in("state/segments") == 0).then_some(())).await;

    disk.free();
    cluster.nodes[1].wait_until_serving().await;
    cluster.wait_until_replicated("orders", &messages).await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn a_damaged_store_is_deleted_to_make_room_for_the_snapshot_that_replaces_it() {
    let disk = Ext4::new(DISK_BYTES);
    let mut cluster = Cluster::with(1, &[&KEEP_ALL[..], &["--checkpoint-bytes", "256KiB"]].concat()).await;
    cluster.prepare_on(Some(&disk));
    let (client, url) = (cluster.client.clone(), cluster.nodes[1].start().await.url);
    // The segment that will be lost is small, so that the room hardly depends on it.
    let mut messages = client.publish_all(&url, "exports", 0..1).await;
    save_backup(&cluster, 1).await;
    for _ in 0..100 {
        messages.push(client.publish(&url, "exports", json!("x".repeat(60_000))).await);
    }
    save_backup(&cluster, 1).await;
    assert_eq!(cluster.nodes[1].stop().await, Some(0));
    disk.fill_leaving(10 * MIB);
    let smallest = segments(&cluster, 1).into_iter().min_by_key(|path| path.metadata().expect("it is there").len());
    fs::remove_file(smallest.expect("a segment")).expect("removed");

    cluster.nodes[1].start().await;
    client.wait_until_stored(&url, "exports", &messages).await;
    assert!(cluster.nodes[1].log().contains("needs the room") && !disk.path().join("state-damaged-1").exists());
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn a_start_on_a_full_disk_waits_for_space() {
    let disk = Ext4::new(DISK_BYTES);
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
async fn a_node_that_is_out_of_file_descriptors_waits_for_some_and_says_so() {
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
