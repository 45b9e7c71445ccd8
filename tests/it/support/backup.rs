//! Saves backups and volume snapshots, and recovers nodes from them.

use std::path::{Path, PathBuf};

use rustix::process::Signal;

use super::cluster::{Client, Cluster, Message, Node, Observation, Subscriber, Subscription, copy_dir};

pub(crate) const RECOVER: [&str; 2] = ["recover", "--force-new-cluster"];

/// Saves a backup, which makes the node take a checkpoint first. Returns the backup's path and the command's output.
pub(crate) async fn save_backup(cluster: &Cluster, node: usize) -> (PathBuf, String) {
    let file = cluster.path(&format!("backup-{}", fastrand::u64(..)));
    let (code, text) = cluster.nodes[node].run(&["backup", "save", file.to_str().expect("UTF-8")]).await;
    assert_eq!(code, Some(if text.contains("this backup lacks") { 9 } else { 0 }), "{text}");
    (file, text)
}

/// Runs `repl recover`, and returns what it has printed.
pub(crate) async fn recover(node: &Node) -> String {
    let (code, text) = node.run(&RECOVER).await;
    assert_eq!(code, Some(0), "{text}");
    text
}

/// Copies the data directory of a running node at one point in time, like a volume snapshot.
pub(crate) async fn snapshot(node: &Node, to: &Path) {
    node.suspend().await;
    copy_dir(&node.data_dir(), to);
    node.signal(Signal::CONT);
}

/// Replaces the data of a stopped node with a copy that [`snapshot`] has made.
pub(crate) fn roll_back(node: &Node, to: &Path) {
    node.wipe();
    copy_dir(to, &node.data_dir());
}

/// Copies the data directories of all nodes at one point in time.
pub(crate) async fn snapshot_all(cluster: &Cluster) -> Vec<PathBuf> {
    for node in &cluster.nodes {
        node.suspend().await;
    }
    let copies: Vec<_> = (0..cluster.nodes.len()).map(|node| cluster.path(&format!("snapshot-{node}"))).collect();
    for (node, copy) in cluster.nodes.iter().zip(&copies) {
        copy_dir(&node.data_dir(), copy);
    }
    cluster.nodes.iter().for_each(|node| node.signal(Signal::CONT));
    copies
}

/// Kills all nodes, and starts them from the copies that [`snapshot_all`] has made.
pub(crate) async fn roll_back_all(cluster: &mut Cluster, copies: &[PathBuf]) {
    cluster.nodes.iter_mut().for_each(Node::kill);
    for (node, copy) in cluster.nodes.iter().zip(copies) {
        roll_back(node, copy);
    }
    cluster.start_all().await;
}

/// Strips the cluster's epoch from ids (`<epoch>-<position>`), so that messages of different clusters can be compared.
pub(crate) fn without_epoch(messages: &[Message]) -> Vec<Message> {
    let strip = |message: &Message| {
        let (_, position) = message.id.rsplit_once('-').expect("an id");
        Message { id: position.to_owned(), ..message.clone() }
    };
    messages.iter().map(strip).collect()
}

/// Asserts that a client that resumes in a new cluster with a cursor of the old one gets a gap event, and then
/// messages.
pub(crate) async fn assert_resumes_after_a_gap(client: &Client, url: &str, topic: &str, last: &Message) {
    let subscription = Subscription::new([url], &format!("/topics/{topic}/sse")).after(&last.id);
    let subscriber = Subscriber::start(client, subscription);

    let find_gap_then_message = |seen: &[Observation]| {
        let events: Vec<_> = seen.iter().filter_map(Observation::as_event).collect();
        let first = events.first()?;
        assert_eq!(first.kind, "repl.gap", "before anything else");
        assert_eq!(first.json()["reason"], "epoch");
        events.iter().any(|event| event.kind == "message").then_some(())
    };
    subscriber.wait_until("a gap and messages", find_gap_then_message).await;
}
