//! Fills a node's store, and finds the segments that hold its messages.

use std::fs;
use std::path::{Path, PathBuf};

use super::backup::save_backup;
use super::cluster::{Cluster, Message, Node, STABLE_LEADER, wait_until};
use super::files::files_with;
use super::topics::publish_numbered;

/// Arguments with which each publish request triggers a checkpoint and starts a new log segment.
const CHECKPOINT_PER_REQUEST: [&str; 3] = ["--auto-create", "--checkpoint-bytes", "8KiB"];

/// The topics that [`filled`] creates.
pub(crate) const TOPICS: [&str; 2] = ["orders", "billing"];

/// Starts a cluster, and fills it until its last node has purged its log. Each topic gets 60 messages, 20 per segment.
pub(crate) async fn filled(size: usize) -> (Cluster, [Vec<Message>; 2]) {
    let cluster = Cluster::with(size, &[&CHECKPOINT_PER_REQUEST[..], &STABLE_LEADER].concat()).await;
    let client = &cluster.client;
    let last = size - 1;

    for (first, topic) in [0, 20, 40].into_iter().flat_map(|first| TOPICS.map(|topic| (first, topic))) {
        publish_numbered(client, cluster.url(last), topic, first..first + 20).await.expect(201);
        save_backup(&cluster, last).await;
    }

    // The node reports a purge before it is durable, so this waits for the deletion of the oldest log segment, which
    // comes afterwards.
    let oldest = cluster.nodes[last].data_dir().join("log/0000000000000001.seg");
    wait_until("the log is purged", async || (!oldest.exists()).then_some(())).await;

    let [orders, billing] = TOPICS.map(|topic| client.messages(cluster.url(last), topic));
    let stored = [orders.await.expect("a topic"), billing.await.expect("a topic")];
    (cluster, stored)
}

/// Returns the segments of a node's store that hold messages and idempotency keys.
pub(crate) fn segments(cluster: &Cluster, node: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.nodes[node].data_dir().join("state/segments")).expect("a directory");
    entries.map(|entry| entry.expect("an entry").path()).filter(|path| holds_messages(path)).collect()
}

/// Whether a segment holds messages and idempotency keys. Only the other segments, which hold metadata, have a `.copy`
/// file.
pub(crate) fn holds_messages(segment: &Path) -> bool {
    !segment.with_extension("copy").exists()
}

/// Returns a segment of the node's store that contains `text`.
pub(crate) fn segment_with(node: &Node, text: &str) -> PathBuf {
    files_with(&node.data_dir().join("state/segments"), text).pop().expect("it is stored")
}

/// Flips one bit of `text` in the segment that stores it.
pub(crate) fn flip(node: &Node, text: &str) {
    let file = segment_with(node, text);
    let mut bytes = fs::read(&file).expect("a file");
    let at = memchr::memmem::find(&bytes, text.as_bytes()).expect("it is there");
    bytes[at] ^= 1;
    fs::write(file, bytes).expect("written");
}
