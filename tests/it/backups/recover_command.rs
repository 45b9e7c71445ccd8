//! Each kind of backup in the manual's table, and `repl recover` on damaged directories.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::json;

use crate::support::backup::{
    RECOVER, assert_resumes_after_a_gap, recover, roll_back, save_backup, snapshot, without_epoch,
};
use crate::support::cluster::{Cluster, FsyncFaults, Message, Node, copy_dir, wait_until};
use crate::support::files::{content, files_with};
use crate::support::health::{finding, wait_for_finding};
use crate::support::program::{repl, run_command};
use crate::support::store::{filled, holds_messages};

/// Only a backup or a stop takes a checkpoint.
const ARGUMENTS: [&str; 3] = ["--auto-create", "--checkpoint-interval", "1h"];

/// Nodes with three orders in the first one's checkpoint, and three more in its log.
async fn with_orders(size: usize) -> (Cluster, Vec<Message>) {
    let cluster = Cluster::with(size, &ARGUMENTS).await;
    let mut orders = Vec::new();
    for number in 0..6 {
        orders.push(cluster.client.publish(cluster.url(0), "orders", json!(format!("order {number}"))).await);
        if number == 2 {
            save_backup(&cluster, 0).await;
        }
    }
    // Two followers are a majority, so the leader can acknowledge an order before its own log has it.
    let log = cluster.nodes[0].data_dir().join("log");
    wait_until("the first node has logged the last order", async || files_with(&log, "order 5").pop()).await;
    (cluster, orders)
}

/// Flips a bit of this text in the log. Returns the file.
fn damage_entry(node: &Node, text: &str) -> PathBuf {
    damage_text(&node.data_dir().join("log"), text)
}

fn damage_text(dir: &Path, text: &str) -> PathBuf {
    let file = files_with(dir, text).pop().expect("a file has it");
    let mut bytes = fs::read(&file).expect("a file");
    let at = memchr::memmem::find(&bytes, text.as_bytes()).expect("it is there");
    bytes[at] ^= 1;
    fs::write(&file, bytes).expect("written");
    file
}

async fn assert_has(cluster: &Cluster, node: usize, topic: &str, expected: &[Message]) {
    let stored = cluster.client.messages(cluster.url(node), topic).await.expect("the topic is there");
    assert_eq!(without_epoch(&stored), without_epoch(expected));
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Backup {
    Saved,
    VolumeSnapshot,
    CopyOfStoppedNode,
    CopyOfRunningNode,
}

impl Backup {
    /// Leaves the data directory to restore at `to`.
    async fn take(self, cluster: &mut Cluster, to: &Path) {
        let node = &mut cluster.nodes[0];
        match self {
            Self::Saved => {
                let mut save = node.command(&["backup", "save", "-"]).stdout(Stdio::piped()).spawn().expect("it runs");
                let mut restore = repl(&["backup", "restore", "-", "--data-dir"]);
                restore.arg(to).stdin(save.stdout.take().expect("a pipe"));
                let restored = run_command(restore).await;
                assert!(save.wait().expect("it ends").success() && restored.status.success(), "{restored:?}");
            }
            Self::VolumeSnapshot => snapshot(node, to).await,
            Self::CopyOfStoppedNode => {
                assert_eq!(node.stop().await, Some(0));
                copy_dir(&node.data_dir(), to);
                node.start().await;
            }
            Self::CopyOfRunningNode => {
                // A publish and a checkpoint come after the segments are copied, and before the files that describe them.
                snapshot(node, to).await;
                cluster.client.publish(cluster.url(0), "orders", json!("during the copy")).await;
                save_backup(cluster, 0).await;
                let later = cluster.path("later");
                snapshot(&cluster.nodes[0], &later).await;
                fs::copy(later.join("log/end"), to.join("log/end")).expect("copied");
                copy_dir(&later.join("state/state-1"), &to.join("state/state-1"));
            }
        }
    }
}

/// Restores the first node from each kind of backup, and lets the others join it with empty directories.
async fn check_restores(size: usize) {
    for backup in [Backup::Saved, Backup::VolumeSnapshot, Backup::CopyOfStoppedNode, Backup::CopyOfRunningNode] {
        let (mut cluster, mut orders) = with_orders(size).await;
        let (client, copy) = (cluster.client.clone(), cluster.path("copy"));
        backup.take(&mut cluster, &copy).await;
        let lost = client.publish(cluster.url(0), "orders", json!("after the backup")).await;
        cluster.nodes.iter_mut().for_each(Node::kill);
        cluster.nodes.iter().for_each(Node::wipe);

        roll_back(&cluster.nodes[0], &copy);
        if backup != Backup::Saved {
            let text = recover(&cluster.nodes[0]).await;
            let is_damaged = backup == Backup::CopyOfRunningNode;
            assert!(text.contains("loses") == is_damaged && text.contains("set-aside-1") == is_damaged, "{text}");
        }
        for node in &mut cluster.nodes {
            node.start().await;
        }
        cluster.wait_for_voters(size).await;
        orders.extend(client.publish_all(cluster.url(size - 1), "orders", 0..3).await);
        assert_has(&cluster, size - 1, "orders", &orders).await;
        assert_resumes_after_a_gap(&client, cluster.url(size - 1), "orders", &lost).await;
    }
}

#[tokio::test]
async fn each_kind_of_backup_restores_a_single_node_in_a_new_epoch() {
    check_restores(1).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn each_kind_of_backup_restores_a_cluster_in_a_new_epoch() {
    check_restores(3).await;
}

#[tokio::test]
#[ignore = "needs root, to change owners"]
async fn a_restore_or_a_recovery_by_root_leaves_all_files_to_the_owner_of_the_directory() {
    const NOBODY: u32 = 65534;
    let (mut cluster, _) = with_orders(1).await;
    let (backup, _) = save_backup(&cluster, 0).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    node.wipe();
    fs::create_dir_all(node.data_dir()).expect("created");
    chown(node.data_dir(), Some(NOBODY), Some(NOBODY)).expect("root may");
    let files_of_root = || {
        let found = Command::new("find").arg(node.data_dir()).args(["-user", "root"]).output().expect("it runs");
        String::from_utf8(found.stdout).expect("UTF-8")
    };

    let (code, text) = node.run(&["backup", "restore", backup.to_str().expect("UTF-8")]).await;
    assert_eq!((code, files_of_root().as_str()), (Some(0), ""), "{text}");

    symlink(backup.parent().expect("a directory"), node.data_dir().join("incoming/link")).expect("linked");
    let notes = node.data_dir().join("notes");
    fs::write(&notes, "an operator's file").expect("written");
    recover(node).await;
    assert_eq!(files_of_root(), format!("{}\n", notes.display()));
    assert_eq!(fs::metadata(backup).expect("a file").uid(), 0, "links are not followed");
}

#[tokio::test]
async fn a_damaged_log_entry_before_the_checkpoint_is_reported_and_all_messages_keep_their_ids() {
    let (mut cluster, orders) = with_orders(1).await;
    cluster.nodes[0].kill();
    damage_entry(&cluster.nodes[0], "order 1");
    let url = cluster.nodes[0].start().await.url;
    assert_eq!(cluster.client.messages(&url, "orders").await, Some(orders));
    wait_for_finding(&cluster.client, &url, "store_set_aside", true).await;
}

#[tokio::test]
async fn a_damaged_log_is_not_discarded_while_the_store_is_damaged_too() {
    let (mut cluster, _) = with_orders(1).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    damage_entry(node, "order 1");
    damage_text(&node.data_dir().join("state"), "order 0");
    let log = content(&node.data_dir().join("log"));
    assert!(!node.try_start().await && node.last_line().contains("repl recover"));
    assert!(content(&node.data_dir().join("log")) == log, "it has the only good copy of the first order");

    let text = recover(node).await;
    assert!(text.contains("loses"), "{text}");
    wait_for_finding(&cluster.client, &node.start().await.url, "store_damaged", true).await;
}

#[tokio::test]
async fn log_damage_after_the_checkpoint_needs_recover_which_keeps_the_damaged_file_until_deleted() {
    let (mut cluster, orders) = with_orders(1).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    let damaged = fs::read(damage_entry(node, "order 4")).expect("a file");
    assert!(!node.try_start().await);
    let before = content(&node.data_dir());
    let (code, text) = node.run(&["recover"]).await;
    assert!(code == Some(2) && text.contains("loses the writes in entries"), "{text}");
    assert!(content(&node.data_dir()) == before, "without its flag, the command changes nothing");

    recover(node).await;
    let [aside, erased] = ["set-aside-1", "log-damaged-1"].map(|name| node.data_dir().join(name));
    fs::create_dir(&erased).expect("created");
    node.set_arguments(&["--erase-within", "1s"]);
    let url = node.start().await.url;
    assert_has(&cluster, 0, "orders", &orders[..4]).await;
    wait_until("younger files are erased", async || (!erased.exists()).then_some(())).await;
    assert!(finding(&cluster.client, &url, "store_set_aside").await["advice"].to_string().contains("set-aside-"));
    assert!(content(&aside).into_values().eq([damaged]));
    fs::remove_dir_all(aside).expect("removed");
    wait_for_finding(&cluster.client, &url, "store_set_aside", false).await;
}

#[tokio::test]
async fn recovering_from_a_lost_store_keeps_the_messages_that_are_in_the_log() {
    let (mut cluster, _) = filled(1).await;
    let node = &mut cluster.nodes[0];
    cluster.client.publish(node.url(), "news", json!("the last one")).await;
    node.kill();
    fs::remove_dir_all(node.data_dir().join("state")).expect("removed");
    assert!(!node.try_start().await && node.last_line().contains("repl recover"));
    assert!(recover(node).await.contains("the store is lost"));
    let news = cluster.client.messages(&node.start().await.url, "news").await.expect("a publish has created it");
    assert_eq!(news[0].value, "the last one");
}

#[tokio::test]
#[ignore = "slow, and needs Linux, for LD_PRELOAD"]
async fn a_recovery_that_is_killed_at_any_fsync_ends_with_the_same_data() {
    // The store loses the segment with the row of `news`. The log is damaged both before and after the checkpoint.
    let (mut cluster, mut orders) = with_orders(1).await;
    let client = cluster.client.clone();
    save_backup(&cluster, 0).await;
    client.publish(cluster.url(0), "news", json!("a headline")).await;
    save_backup(&cluster, 0).await;
    orders.push(client.publish(cluster.url(0), "orders", json!("a kept order")).await);
    client.publish(cluster.url(0), "orders", json!("a lost order")).await;
    cluster.nodes[0].kill();
    let (data_dir, damaged) = (cluster.nodes[0].data_dir(), cluster.path("damaged"));
    let mut rows = files_with(&data_dir.join("state/segments"), "news");
    rows.retain(|file| !holds_messages(file));
    rows.iter().for_each(|file| fs::remove_file(file).expect("removed"));
    damage_entry(&cluster.nodes[0], "a headline");
    damage_entry(&cluster.nodes[0], "a lost order");
    copy_dir(&data_dir, &damaged);

    let fsync = FsyncFaults::new(&cluster.path(""));
    for call in 1.. {
        let node = &mut cluster.nodes[0];
        roll_back(node, &damaged);
        fsync.kill_at(call);
        let mut command = node.command(&RECOVER);
        command.envs(fsync.variables());
        let output = run_command(command).await;
        if output.status.success() {
            let plan = String::from_utf8_lossy(&output.stderr);
            return assert!(call > 20 && plan.contains("Topics, with their messages: 1."), "{call}: {plan}");
        }
        assert_eq!(output.status.code(), None, "{output:?}");
        recover(node).await;
        node.start().await;
        assert_has(&cluster, 0, "orders", &orders).await;
        cluster.nodes[0].kill();
        assert!(!files_with(&data_dir, "a headline").is_empty(), "the messages of a lost topic are set aside");
    }
}
