//! Disaster recovery: backups, and a new cluster from one surviving node.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;

use crate::support::backup::{assert_resumes_after_a_gap, save_backup, without_epoch};
use crate::support::cluster::{Cluster, Proxy, ReservedAddress, wait_until};
use crate::support::program::{self, run_command};
use crate::support::terminal::Terminal;
use crate::support::topics::delete;

/// Runs `repl` with these arguments. Returns its exit code and its output.
fn repl(args: &[&str], data_dir: &Path) -> (Option<i32>, String) {
    let output = program::repl(args).arg("--data-dir").arg(data_dir).output().expect("it runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test]
#[ignore = "slow"]
async fn a_backup_taken_under_load_restores_as_a_new_cluster() {
    let mut cluster = Cluster::with(3, &["--checkpoint-bytes", "32KiB"]).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    // Through the node that saves the backup: another one may be ahead of it.
    let before = client.publish_all(cluster.url(2), "orders", 0..50).await;
    let publishing = tokio::spawn({
        let (client, node) = (client.clone(), cluster.url(1).to_owned());
        async move { client.publish_all(&node, "orders", 50..400).await }
    });
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("backup");
    let path = file.to_str().expect("ASCII");
    let backup = async |args: &[&str]| cluster.nodes[2].run(&[&["backup"], args].concat()).await;
    let (code, text) = backup(&["save", path]).await;
    assert!(code == Some(0) && text.starts_with("saved 1 topic with "), "{text}");
    let after = publishing.await.expect("all was published");
    let (code, text) = backup(&["verify", path]).await;
    assert!(code == Some(0) && text.starts_with("valid backup: 1 topic with "), "{text}");
    let mut cat = Command::new("cat").arg(path).stdout(Stdio::piped()).spawn().expect("it runs");
    let mut piped = program::repl(&["backup", "verify", "/dev/stdin"]);
    piped.stdin(cat.stdout.take().expect("a pipe"));
    assert_eq!(String::from_utf8_lossy(&run_command(piped).await.stdout), text, "a pipe can be read only once");
    cat.wait().expect("it ends");
    assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 1, "no temporary file is left");
    let mode = fs::metadata(&file).expect("the file exists").permissions().mode();
    assert_eq!(mode & 0o077, 0, "only its owner can read it");

    let number = cluster.prepare(&[]);
    let restored = cluster.nodes[number].data_dir();
    let (code, text) = repl(&["backup", "restore", path], &restored);
    assert!(code == Some(0) && text.contains("start the node"), "{text}");
    let (code, text) = repl(&["backup", "restore", path], &restored);
    assert!(code == Some(1) && text.contains("is not empty"), "{text}");
    cluster.nodes[number].start().await;
    let node = &cluster.nodes[number];
    assert_ne!(node.startup_info().cluster, cluster.nodes[0].startup_info().cluster);
    let messages = client.messages(node.url(), "orders").await.expect("the topic is there");
    let all = without_epoch(&[&before[..], &after].concat());
    assert!(messages.len() >= 50, "it has all messages acknowledged before");
    assert_eq!(without_epoch(&messages), all[..messages.len()], "and later ones without a gap");
    assert_resumes_after_a_gap(&client, node.url(), "orders", &before[0]).await;
    // Other nodes can join it.
    client.publish(node.url(), "orders", json!("new")).await;
    let peer = node.startup_info().peer.clone();
    let kept = client.messages(cluster.url(number), "orders").await.expect("the topic is there");
    let joined = cluster.add(&["--join", &peer]).await;
    client.wait_for_view(cluster.url(joined), "two voters", |view| view.voters() == 2 && view.nodes.len() == 2).await;
    client.wait_until_stored(cluster.url(joined), "orders", &kept).await;
    cluster.nodes[joined].admin(&["verify"]).await;
}

/// A leader, and a learner that it can't reach until the proxy is restored. The learner lacks a message and a deletion.
async fn with_node_behind(arguments: &[&str]) -> (Cluster, Proxy) {
    let mut cluster = Cluster::with(1, &[&["--auto-create"], arguments].concat()).await;
    let (listen, leader) = (ReservedAddress::new(), cluster.nodes[0].startup_info().peer.clone());
    let proxy = Proxy::to(&listen.address).await;
    cluster
        .add(&["--learner", "--join", &leader, "--peer-listen", &listen.address, "--advertise-peer", &proxy.address])
        .await;
    cluster.client.publish(cluster.url(1), "user:ada", json!("her address")).await;
    proxy.cut();
    delete(&cluster.client, cluster.url(0), "user:ada").await;
    cluster.client.publish(cluster.url(0), "orders", json!("the last order")).await;
    (cluster, proxy)
}

fn contains(file: impl AsRef<Path>, text: &str) -> bool {
    String::from_utf8_lossy(&fs::read(file).expect("a file")).contains(text)
}

#[tokio::test]
async fn a_backup_waits_until_its_node_has_caught_up_and_shows_that_on_a_terminal() {
    // So long, the node takes the silence of its leader for a slow network.
    let (cluster, proxy) = with_node_behind(&["--election-timeout", "1m"]).await;
    let [file, data] = [cluster.path("backup"), cluster.nodes[1].data_dir()].map(|path| path.display().to_string());
    let mut terminal = Terminal::start(&["backup", "save", &file, "--data-dir", &data]);
    terminal.wait_for_output("the node is 1 message behind, ").await;
    proxy.restore();
    assert_eq!(terminal.wait_for_exit().await, Some(0));
    assert!(contains(&file, "the last order") && !contains(&file, "her address"));
    assert!(!terminal.seen().contains("out of date"));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_lagging_node_refuses_a_backup_but_saves_one_and_exits_with_9_if_it_reaches_no_leader() {
    let (mut cluster, _proxy) = with_node_behind(&[]).await;
    let (good, text) = save_backup(&cluster, 0).await;
    assert!(!text.contains("out of date"), "{text}");
    let [good, new, replaced] =
        [good, cluster.path("new"), cluster.path("replaced")].map(|path| path.display().to_string());
    fs::copy(&good, &replaced).expect("copied");
    let (code, text) = cluster.nodes[1].run(&["backup", "save", &new]).await;
    assert!(code == Some(1) && text.contains("can't catch up") && !Path::new(&new).exists(), "{text}");

    cluster.nodes[0].kill();
    let save = async |args: &[&str]| cluster.nodes[1].run(&[&["backup", "save"], args].concat()).await;
    let args = [&[new.as_str(), "--output", "json"][..], &[&good, "--force"], &[&replaced, "--force-stale"]];
    let (saved, refused, forced) = tokio::join!(save(args[0]), save(args[1]), save(args[2]));
    for ((code, text), expected) in [(&saved, 9), (&refused, 1), (&forced, 9)] {
        assert!(*code == Some(expected) && text.contains("repl backup: the node reaches no leader"), "{text}");
    }
    assert!(saved.1.contains(r#""warning":"the node reaches no leader"#) && contains(&new, "her address"), "{saved:?}");
    assert!(refused.1.contains("--force-stale") && contains(&good, "the last order"), "{refused:?}");
    assert!(contains(&replaced, "her address"));
    let (code, text) = save(&[&new, "--force"]).await;
    assert_eq!(code, Some(9), "this file is not newer: {text}");
}

#[tokio::test]
async fn an_invalid_backup_is_refused() {
    let cluster = Cluster::of(1).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    client.publish_all(cluster.url(0), "orders", 0..20).await;
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("backup");
    let path = file.to_str().expect("ASCII");
    let (code, text) = cluster.nodes[0].run(&["backup", "save", path]).await;
    assert_eq!(code, Some(0), "{text}");
    fs::write(&file, "something else").expect("written");
    let (code, text) = cluster.nodes[0].run(&["backup", "save", path]).await;
    assert!(code == Some(2) && text.contains("already exists"), "{text}");
    assert_eq!(fs::read_to_string(&file).expect("read"), "something else");
    let (code, text) = cluster.nodes[0].run(&["backup", "save", path, "--force"]).await;
    assert!(code == Some(0) && text.starts_with("saved 1 topic with 20 messages"), "{text}");
    // `--force` replaces only regular files, and not /dev/null or a socket.
    let socket = directory.path().join("socket");
    let _listener = UnixListener::bind(&socket).expect("a socket");
    let path_of_socket = socket.to_str().expect("ASCII");
    let (code, text) = cluster.nodes[0].run(&["backup", "save", path_of_socket, "--force"]).await;
    assert!(code == Some(2) && text.contains("is not a regular file"), "{text}");
    assert!(fs::metadata(&socket).expect("the socket exists").file_type().is_socket());
    // A backup to standard output is the same.
    let mut save = program::repl(&["backup", "save", "-", "--data-dir"]);
    save.arg(cluster.nodes[0].data_dir());
    let output = run_command(save).await;
    fs::write(&file, &output.stdout).expect("written");
    let intact = output.stdout;

    let target = directory.path().join("target");
    let refused = |bytes: &[u8], why: &str| {
        fs::write(&file, bytes).expect("written");
        for args in [["backup", "verify", path], ["backup", "restore", path]] {
            let (code, text) = repl(&args, &target);
            assert!(code == Some(1) && text.contains(why), "{why}: {text}");
        }
    };
    refused(b"#!/bin/sh\necho hello, this is something else\n", "its file format is not recognized");
    refused(b"", "it is incomplete");
    refused(&intact[..intact.len() - 1], "it is incomplete");
    refused(&intact[..intact.len() / 2], &format!("error: {path} is not a complete backup or snapshot"));
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    refused(&flipped, "checksum");
    refused(&[&intact[..], b"x"].concat(), "data after its end");

    fs::write(&file, &intact).expect("written");
    fs::remove_dir_all(&target).expect("removed");
    fs::create_dir(&target).expect("created");
    fs::write(target.join("thesis.txt"), "chapter one").expect("written");
    let (code, text) = repl(&["backup", "restore", path], &target);
    assert!(code == Some(1) && text.contains("is not empty"), "{text}");
    let (code, _) = repl(&["backup", "save", path, "--force"], &directory.path().join("no-node"));
    assert_eq!(code, Some(4));
    assert_eq!(fs::read(&file).expect("the file still exists"), intact);
}

#[tokio::test]
async fn after_an_interrupted_restore_a_node_starts_only_once_the_restore_has_been_repeated() {
    let mut cluster = Cluster::with(1, &["--auto-create"]).await;
    let client = cluster.client.clone();
    let orders = client.publish_all(cluster.url(0), "orders", 0..3).await;
    let (backup, _) = save_backup(&cluster, 0).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    node.wipe();

    let mut restore = node.command(&["backup", "restore", "-"]).stdin(Stdio::piped()).spawn().expect("it runs");
    let is_copying = || fs::read_dir(node.data_dir().join("incoming")).ok()?.next().map(drop);
    wait_until("the command waits for its input", async || is_copying()).await;
    restore.kill().and_then(|()| restore.wait()).expect("it ends");

    // Neither a recovery nor a restore that fails makes the directory look usable.
    assert_eq!(node.run(&["recover", "--force-new-cluster"]).await.0, Some(1));
    assert_eq!(node.run(&["backup", "restore", "-"]).await.0, Some(1));
    let (code, text) = node.start_expecting_exit().await;
    assert!(code == Some(1) && text.contains("has not finished") && text.contains("FILE` again"), "{text}");

    let (code, text) = node.run(&["backup", "restore", backup.to_str().expect("UTF-8")]).await;
    assert_eq!(code, Some(0), "{text}");
    node.start().await;
    let restored = client.messages(cluster.url(0), "orders").await.expect("a topic");
    assert_eq!(without_epoch(&restored), without_epoch(&orders));
}

#[tokio::test]
async fn a_repeated_restore_discards_only_what_the_interrupted_one_has_written() {
    let mut cluster = Cluster::with(1, &["--auto-create"]).await;
    let orders = cluster.client.publish_all(cluster.url(0), "orders", 0..3).await;
    let (backup, _) = save_backup(&cluster, 0).await;
    let restore = ["backup", "restore", backup.to_str().expect("UTF-8")];
    let node = &mut cluster.nodes[0];
    node.kill();
    node.wipe();

    // A restore ends by renaming its marker.
    assert_eq!(node.run(&restore).await.0, Some(0));
    fs::rename(node.data_dir().join("node.json"), node.data_dir().join("restoring")).expect("renamed");
    let unrelated = node.data_dir().join("log/notes.txt");
    fs::write(&unrelated, "The log has a volume of its own.").expect("written");

    let (code, text) = node.run(&restore).await;
    assert!(code == Some(0) && unrelated.exists(), "{text}");
    node.start().await;
    let restored = cluster.client.messages(cluster.url(0), "orders").await.expect("a topic");
    assert_eq!(without_epoch(&restored), without_epoch(&orders));
}

#[tokio::test]
async fn the_marker_of_a_command_that_was_finished_in_another_way_does_not_stop_a_node() {
    let mut cluster = Cluster::with(1, &[]).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    fs::write(node.data_dir().join("restoring"), "").expect("written");
    fs::write(node.data_dir().join("recovering"), uuid::Uuid::new_v4().to_string()).expect("written");

    assert!(node.try_start().await, "{}", node.log());
    assert!(!node.data_dir().join("restoring").exists(), "the marker would let a restore discard the data");
}

#[tokio::test]
async fn after_a_failed_restore_a_node_starts_only_once_a_restore_has_succeeded() {
    let mut cluster = Cluster::with(1, &["--auto-create"]).await;
    let orders = cluster.client.publish_all(cluster.url(0), "orders", 0..3).await;
    let (backup, _) = save_backup(&cluster, 0).await;
    let truncated = cluster.path("truncated");
    fs::write(&truncated, &fs::read(&backup).expect("read")[..100]).expect("written");
    let node = &mut cluster.nodes[0];
    node.kill();

    for source in [truncated.to_str().expect("UTF-8"), "-"] {
        node.wipe();
        let (code, text) = node.run(&["backup", "restore", source]).await;
        assert!(code == Some(1) && text.contains("not a complete backup") && text.contains("doesn't start"), "{text}");
        let (code, text) = node.start_expecting_exit().await;
        assert!(code == Some(1) && text.contains("has not finished"), "{text}");
    }

    assert_eq!(node.run(&["backup", "restore", backup.to_str().expect("UTF-8")]).await.0, Some(0));
    node.start().await;
    let restored = cluster.client.messages(cluster.url(0), "orders").await.expect("a topic");
    assert_eq!(without_epoch(&restored), without_epoch(&orders));
}

#[tokio::test]
async fn a_new_node_can_use_a_directory_after_a_restore_from_a_mistyped_name() {
    let mut cluster = Cluster::without_nodes(&[]);
    let node = cluster.prepare(&[]);
    let (code, text) = cluster.nodes[node].run(&["backup", "restore", "no-such.backup"]).await;
    assert!(code == Some(1) && text.contains("can't read no-such.backup"), "{text}");
    assert!(cluster.nodes[node].try_start().await, "{}", cluster.nodes[node].log());
}

#[tokio::test]
#[ignore = "slow"]
async fn after_quorum_loss_the_surviving_node_is_recovered_as_a_new_cluster_that_others_can_join() {
    let mut cluster = Cluster::with(3, &["--checkpoint-bytes", "32KiB", "--publish-timeout", "500ms"]).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let messages = client.publish_all(cluster.url(0), "orders", 0..200).await;
    cluster.wait_until_replicated("orders", &messages).await;
    let survivor = cluster.follower().await;
    let data_dir = cluster.nodes[survivor].data_dir();
    let recover = || repl(&["recover", "--force-new-cluster"], &data_dir);
    for node in (0..3).filter(|node| *node != survivor) {
        cluster.nodes[node].kill();
    }
    let (code, text) = recover();
    assert!(code == Some(1) && text.contains("in use by another process"), "{text}");
    cluster.nodes[survivor].kill();
    let (code, text) = recover();
    assert!(code == Some(0) && text.contains("anything later is lost"), "{text}");

    let old = cluster.nodes[survivor].startup_info().cluster.clone();
    assert_ne!(cluster.nodes[survivor].start().await.cluster, old);
    let url = cluster.url(survivor).to_owned();
    client.wait_for_view(&url, "one voter", |view| view.voters() == 1 && view.nodes.len() == 1).await;
    let kept = client.messages(&url, "orders").await.expect("the topic is there");
    assert_eq!(without_epoch(&kept), without_epoch(&messages));
    assert_resumes_after_a_gap(&client, &url, "orders", &messages[100]).await;
    client.publish(&url, "orders", json!("new")).await;

    // A node of the old cluster is refused, and has no majority.
    let other = (survivor + 1) % 3;
    cluster.nodes[other].set_arguments(&["--publish-timeout", "500ms"]);
    cluster.nodes[other].spawn();
    // The survivor rejects its RPCs: their cluster ids differ.
    cluster.nodes[other].wait_for_log("cluster id mismatch").await;
    let request = client.publish_request(cluster.url(other), "orders", &json!("refused"));
    // 504 if it was still looking for a leader at the timeout.
    let response = client.send(request).await;
    assert!(matches!(response.status, 503 | 504), "{response:?}");
    cluster.nodes[other].kill();
    let peer = cluster.nodes[survivor].startup_info().peer.clone();
    cluster.nodes[other].set_arguments(&["--join", &peer]);
    let (code, text) = cluster.nodes[other].start_expecting_exit().await;
    assert!(code == Some(2) && text.contains(&format!("belongs to cluster {old}")), "{text}");
    cluster.nodes[other].wipe();
    cluster.nodes[other].start().await;
    client.wait_for_view(&url, "two voters", |view| view.voters() == 2).await;
    let kept = client.messages(&url, "orders").await.expect("the topic is there");
    client.wait_until_stored(cluster.url(other), "orders", &kept).await;
    cluster.nodes[other].admin(&["verify"]).await;
}

#[tokio::test]
async fn a_directory_without_a_node_is_not_recovered() {
    let directory = tempfile::tempdir().expect("a directory");
    let nothing = directory.path().join("nothing");
    let (code, text) = repl(&["recover", "--force-new-cluster"], &nothing);
    assert!(code == Some(1) && text.contains("holds no node"), "{text}");
    assert!(!nothing.exists());
    let (code, text) = repl(&["recover"], &nothing);
    assert!(code == Some(2), "{text}");
}

#[tokio::test]
async fn a_backup_shows_its_progress_on_a_terminal() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).to_str().expect("UTF-8").to_owned();
    let (socket, backup) = (path("admin.sock"), path("backup"));
    // A fake node that sends the beginning of a backup and then closes the connection.
    let listener = UnixListener::bind(&socket).expect("bound");
    let mut terminal = Terminal::start(&["backup", "save", &backup, "--admin-socket", &socket]);
    let (mut node, _) = listener.accept().await.expect("the command connects");
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        assert_ne!(node.read_buf(&mut request).await.expect("a request"), 0);
    }
    node.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 1000000000\r\n\r\n").await.expect("sent");
    node.write_all(&vec![0; 3 * 1024 * 1024]).await.expect("sent");
    terminal.wait_for_output("s, 3.0 MiB").await;
    drop(node);
    assert_eq!(terminal.wait_for_exit().await, Some(1));
    // The progress is erased before the error.
    terminal.wait_for_output("\r\x1b[2Kerror: ").await;
    assert!(!Path::new(&backup).exists());
}
