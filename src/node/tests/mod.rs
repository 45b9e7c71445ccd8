//! Tests of a node without its API, for the moments that a client can't choose, and the nodes of other unit tests.

mod streams;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use super::write::WriteError;
use super::{
    Bootstrap, CheckpointOptions, ClusterNode, Connections, Erasure, Node, NodeSettings, Protection, Timing,
    TopicDefaults,
};
use crate::domain::{Headers, JsonText, NewMessage, TopicName};
use crate::state::{DedupWindow, Limits, Quotas};
use crate::task::Supervisor;
use crate::trace::Tracer;

/// How long a test waits for something that must happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A single node that serves. It ends with the test's runtime, and its directory is removed.
pub(crate) async fn node(adjust: impl FnOnce(&mut NodeSettings)) -> Node {
    node_with_tasks(Supervisor::default(), adjust).await
}

pub(crate) async fn node_with_tasks(tasks: Supervisor, adjust: impl FnOnce(&mut NodeSettings)) -> Node {
    let node = starting_node(tasks, adjust).await;
    assert!(node.wait_until_serving().await, "the node is ready");
    node
}

/// A node that takes part in Raft, but may not serve yet.
async fn starting_node(tasks: Supervisor, adjust: impl FnOnce(&mut NodeSettings)) -> Node {
    let dir = tempfile::tempdir().expect("a directory");
    let mut settings = NodeSettings {
        data_dir: dir.path().to_owned(),
        member: ClusterNode::new("127.0.0.1:7376".to_owned(), "http://127.0.0.1:7375".to_owned(), false),
        join: Vec::new(),
        // The number of nodes that bootstrap a cluster together.
        expected: None,
        secret: None,
        tls: None,
        timing: Timing::default(),
        dedup_window: DedupWindow::default(),
        quotas: Quotas::default(),
        limits: Limits::default(),
        keys_max: u64::MAX,
        total_bytes_max: None,
        checkpoint: CheckpointOptions::default(),
        erasure: Erasure::new(Duration::MAX),
        // Inboxes are the per-user topics `inbox:USER`.
        new_topics: TopicDefaults { inboxes: true, ..TopicDefaults::default() },
        sender_patterns: Vec::new(),
        user_history_bytes: 1024 * 1024,
        webhook_topics: BTreeSet::new(),
        shared: BTreeMap::new(),
        policies: BTreeMap::new(),
        protection: Protection::Waived,
        is_temporary: false,
        is_ephemeral: false,
        ephemeral_timeout: Duration::MAX,
        presence_grace: Duration::from_millis(100),
        keep_alive: Duration::from_secs(15),
        // How long SSE streams have to move to another node.
        drain_window: Duration::from_secs(1),
        drain_window_max: Duration::from_secs(1),
        close_streams_when_cut_off: false,
        connections: Connections::new(|| 0),
        fan_out: Handle::current(),
        tracer: Tracer::default(),
    };
    adjust(&mut settings);
    let bootstrap = Bootstrap::new(&settings);
    let node = Node::start(settings, bootstrap, tasks, None).await.expect("a node");
    tokio::spawn(async move {
        std::future::pending::<()>().await;
        drop(dir);
    });
    node
}

fn deadline() -> Instant {
    Instant::now() + WAIT_TIMEOUT
}

/// The topic of these tests. It is an inbox, so the first publish creates it.
fn topic() -> TopicName {
    TopicName::parse("inbox:ada").expect("a name")
}

fn message(text: &str) -> NewMessage {
    NewMessage::new(JsonText::parse(&format!("{text:?}")).expect("JSON"), Headers::default(), None, None)
}

async fn publish(node: &Node, text: &str, deadline: Instant) -> Result<(), WriteError> {
    node.publish(topic(), vec![message(text)], None, deadline).await.map(drop)
}
