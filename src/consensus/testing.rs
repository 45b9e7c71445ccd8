//! Starts consensus for unit tests.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, NoSubscriber};
use uuid::Uuid;

use super::disk::exports::SnapshotExports;
use super::disk::snapshot::SnapshotSource;
use super::transport::wire::{ReadSnapshot, SnapshotChunk};
use super::{CheckpointOptions, ClusterNode, Consensus, Erasure, Options, Peers, Timing, codec, recover};
use crate::broker::{Broker, BrokerOptions};
use crate::domain::{Epoch, NodeId};
use crate::rpc::{Channel, Connection, Endpoint, Peer, Target};
use crate::state::{DedupWindow, Quotas};
use crate::storage::{Log, LogOptions};
use crate::task::Supervisor;

/// Far longer than any of these tests takes.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

const CLUSTER: Uuid = Uuid::from_u128(7);

/// The identity of a node on its connections.
pub(super) fn endpoint(node: u64) -> Endpoint {
    Endpoint { cluster: Some(CLUSTER), node: Some(NodeId::new(node)), ..Endpoint::default() }
}

/// Node 1 of a new cluster of one or two voters, once it is the leader.
pub(super) async fn start_first_node(dir: &Path, timing: Timing, second: Option<ClusterNode>) -> Consensus {
    let log = Log::open(&dir.join("log"), LogOptions::default()).expect("an empty log");
    start_first_node_on(log, dir, timing, second).await
}

pub(super) async fn start_first_node_on(
    log: Log,
    dir: &Path,
    timing: Timing,
    second: Option<ClusterNode>,
) -> Consensus {
    let (node, peers, incoming_dir) = (NodeId::new(1), Peers::new(endpoint(1)), dir.join("incoming"));
    let recovered = Box::pin(recover(log, &dir.join("state"), &incoming_dir, &peers, &[], &false.into()))
        .await
        .expect("an empty store");
    // The epoch identifies the cluster's history in SSE event ids.
    let (_, producer, _) = Broker::new(Epoch::from_seed([7; 16]), BrokerOptions::default());
    let options = Options {
        cluster: CLUSTER,
        node,
        member: ClusterNode::default(),
        peers,
        timing,
        dedup_window: DedupWindow::default(),
        quotas: Quotas::default(),
        checkpoint: CheckpointOptions::default(),
        incoming_dir,
    };
    let tasks = Supervisor::default();
    let voters = (1..).map(NodeId::new).zip([ClusterNode::default()].into_iter().chain(second)).collect();
    let start = Consensus::start(options, Erasure::new(Duration::MAX), recovered, producer, Some(voters), &tasks);
    let consensus = Box::pin(start).await.expect("it starts");
    assert!(timeout(TEST_TIMEOUT, consensus.wait(|now| now.leader == Some(node))).await.expect("it is elected"));
    consensus
}

/// A node that serves its snapshots. `alter` gets each chunk with its offset, and may change it.
pub(super) async fn serve_snapshots(exports: SnapshotExports, alter: fn(u64, &mut SnapshotChunk)) -> SnapshotSource {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.expect("a caller");
        let mut connection = Connection::accept(&endpoint(1), stream, |_| None).await.expect("a peer");
        while let Some(request) = connection.next_request().await {
            let read: ReadSnapshot = codec::decode(&request.payload).expect("a request");
            let mut chunk = exports.read(&read).await;
            alter(read.offset, &mut chunk);
            request.replier.respond(codec::encode(&chunk)).expect("within the size limit");
        }
    });
    SnapshotSource::new(Peer::new(endpoint(1), Target::new(address, None, Channel::Snapshot)))
}

/// Records the lines that this thread logs, until it is dropped.
pub(super) struct LoggedLines {
    file: NamedTempFile,
    _subscriber: DefaultGuard,
    /// While only one subscriber exists, tracing disables an event for all threads if another thread reaches it first.
    _second_subscriber: Dispatch,
}

impl LoggedLines {
    pub(super) fn record() -> Self {
        let file = NamedTempFile::new().expect("a temporary file");
        let writer = Arc::new(file.reopen().expect("the same file"));
        Self {
            file,
            _second_subscriber: Dispatch::new(NoSubscriber::new()),
            _subscriber: tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(writer).finish()),
        }
    }

    pub(super) fn count(&self, text: &str) -> usize {
        std::fs::read_to_string(&self.file).expect("text").matches(text).count()
    }

    pub(super) async fn wait_for(&self, text: &str) {
        let logged = async {
            while self.count(text) == 0 {
                tokio::task::yield_now().await;
            }
        };
        timeout(TEST_TIMEOUT, logged).await.expect(text);
    }
}
