//! A follower is killed while it receives a snapshot.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::support::backup::save_backup;
use crate::support::cluster::{Cluster, FsyncFaults, STABLE_LEADER, wait_until};
use crate::support::topics::{SMALL_CHECKPOINTS, publish_until_purged};

#[tokio::test]
#[ignore = "slow"]
async fn a_node_survives_a_kill_at_every_sync_of_a_snapshot() {
    let mut cluster = Cluster::with(3, &[&SMALL_CHECKPOINTS[..], &STABLE_LEADER].concat()).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    client.ensure_topic_with_retention(cluster.url(leader), "busy", 10).await;
    client.ensure_topic(cluster.url(leader), "quiet").await;
    let quiet = client.publish_all(cluster.url(leader), "quiet", 0..20).await;
    cluster.wait_until_replicated("quiet", &quiet).await;

    cluster.nodes[follower].stop().await;
    let last = client.metric(cluster.url(leader), "repl_raft_last_log_index").await.expect("a number");
    publish_until_purged(&cluster, leader, "busy", last + 1).await;
    let busy = client.messages(cluster.url(leader), "busy").await.expect("a page");

    let fsync = FsyncFaults::new(&cluster.path(""));
    let node = &mut cluster.nodes[follower];
    node.set_fsync_faults(fsync.clone());
    for call in 1.. {
        assert!(call < 100, "{}", node.log());
        fsync.kill_at(call);
        node.spawn();
        let has_caught_up = wait_until("the node has caught up or was killed", async || {
            if !node.is_running() {
                return Some(false);
            }
            (client.metric(node.url(), "repl_raft_purged_index").await? > last).then_some(true)
        });
        if has_caught_up.await {
            break;
        }
    }

    node.kill();
    fsync.restore();
    node.start().await;
    assert!(!node.log().contains("the checkpoint is lost"), "{}", node.log());
    cluster.wait_until_replicated("quiet", &quiet).await;
    cluster.wait_until_replicated("busy", &busy).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_new_node_that_is_killed_keeps_the_segments_that_it_has_received() {
    let mut cluster = Cluster::with(1, &["--auto-create", "--checkpoint-bytes", "4MiB"]).await;
    let client = cluster.client.clone();
    let url = cluster.url(0).to_owned();
    let orders = client.publish_all(&url, "orders", 0..20).await;

    // These messages fill more than two segments. The backup forces a checkpoint with all of them.
    for number in 0..600 {
        client.publish(&url, &format!("exports-{}", number % 10), json!("x".repeat(60_000))).await;
    }
    save_backup(&cluster, 0).await;
    cluster.nodes[0].wait_for_log("purging the log").await;

    cluster.prepare_on(None);
    let fsync = FsyncFaults::new(&cluster.path(""));
    let node = &mut cluster.nodes[1];
    node.set_fsync_faults(fsync.clone());
    let incoming = node.data_dir().join("incoming");
    let is_journal = |file: &PathBuf| file.to_string_lossy().ends_with(".journal.staged");
    let has_records = || incoming.exists() && files_in(&incoming).filter(is_journal).any(|file| length(&file) > 0);
    for call in (1..).take_while(|_| !has_records()) {
        fsync.kill_at(call);
        node.spawn();
        wait_until("the node was killed", async || (!node.is_running()).then_some(())).await;
    }

    // An open file keeps its inode number from being reused.
    let received =
        File::open(files_in(&incoming).max_by_key(|file| length(file)).expect("a segment")).expect("readable");
    fsync.restore();
    node.start().await;
    node.wait_for_log("installed a snapshot").await;

    let inode = received.metadata().expect("it is open").ino();
    let mut segments = files_in(&node.data_dir().join("state/segments")).flat_map(fs::metadata);
    assert!(segments.any(|segment| segment.ino() == inode), "{}", node.log());
    assert_eq!(files_in(&incoming).count(), 0);
    cluster.wait_until_replicated("orders", &orders).await;
}

fn files_in(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).expect("a directory").map(|file| file.expect("readable").path())
}

fn length(file: &Path) -> u64 {
    file.metadata().expect("a file").len()
}
