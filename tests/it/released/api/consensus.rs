//! `repl::consensus` as released in 64f7c26. This file never changes: see [`super`].

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use repl::broker::Producer;
use repl::consensus::{
    AdminCommand, AdminCommandRefused, BackupSummary, CheckpointError, CheckpointOptions, ClusterNode, CodecError,
    CompactionError, Consensus, Contents, Expelled, Fault, Leadership, Member, NewClusterError, Options, Order,
    OrderRefused, Peers, Progress, ProposeError, Proposed, Recovered, RecoveryError, RecoveryPoint, RefoundError,
    Refounded, Replica, Role, SnapshotError, StartError, Timing, VOTERS_MAX, contents, force_alone, force_new_cluster,
    inspect_backup, recover, restore, until_no_more_come,
};
use repl::domain::{LogIndex, NodeId, Position, Timestamp};
use repl::histogram::DurationHistogram;
use repl::rpc::{CallError, Channel, Endpoint, Peer};
use repl::state::{DedupWindow, EncodedCommand, Machine, Outcome, Quotas};
use repl::storage::{Log, LogError, LogFailure, LogMetrics, Store, StoreError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use uuid::Uuid;

const _: usize = VOTERS_MAX;
const _: fn(&Path) -> Result<BackupSummary, NewClusterError> = contents;
const _: fn(&Path) -> Result<BackupSummary, NewClusterError> = inspect_backup;
const _: fn(&Path, &Log, &Path) -> Result<(BackupSummary, NodeId), NewClusterError> = restore;
fn call_force_alone(
    log: &Log,
    state_dir: &Path,
    node: NodeId,
    before_write: impl FnOnce() -> io::Result<()>,
) -> Result<Option<RecoveryPoint>, NewClusterError> {
    force_alone(log, state_dir, node, before_write)
}
fn call_force_new_cluster(
    log: &Log,
    state_dir: &Path,
    node: NodeId,
    before_write: impl FnOnce() -> io::Result<()>,
) -> Result<Option<RecoveryPoint>, NewClusterError> {
    force_new_cluster(log, state_dir, node, before_write)
}
fn call_recover(
    log: Log,
    state_dir: &Path,
    incoming_dir: &Path,
    peers: &Peers,
    addresses: &[String],
) -> impl Future<Output = Result<Recovered, RecoveryError>> + Send {
    recover(log, state_dir, incoming_dir, peers, addresses)
}
async fn call_until_no_more_come<T>(queue: &mpsc::Receiver<T>, first_bytes: usize) {
    until_no_more_come(queue, first_bytes).await;
}

variants! { AdminCommand {
    Promote { node: NodeId }, Remove { node: NodeId, force: bool }, TransferLeader { to: Option<NodeId> },
    Drain { node: NodeId }, Rebalance { node: NodeId },
} }
implements! { AdminCommand: Send + Sync + Debug + Copy + Eq + Serialize + DeserializeOwned }

variants! { AdminCommandRefused {
    NotLeader, UnknownNode { node: NodeId }, LastVoter { node: NodeId },
    QuorumAtRisk { node: NodeId, voters: usize, answering: usize }, VotersFull, NotCaughtUp { node: NodeId },
    NotVoter { node: NodeId }, NoSuccessor, Busy,
} }
implements! { AdminCommandRefused: Send + Sync + Error + Clone + Eq + Serialize + DeserializeOwned }

fields! { BackupSummary { entry: LogIndex, position: Position, time: Timestamp, topics: usize, messages: u64 } }
implements! { BackupSummary: Send + Sync + Debug + Copy + Eq }

implements! { CheckpointError: Send + Sync + Error + Clone }

fields! { CheckpointOptions { bytes: u64, rows: usize, interval: Duration, log_keep_segments: u64 } }
implements! { CheckpointOptions: Send + Sync + Debug + Copy + Default }

fields! { ClusterNode { peer: String, client: String, reads_along: bool } }
implements! { ClusterNode: Send + Sync + Debug + Clone + Default + Eq + Serialize + DeserializeOwned }
const _: fn(String, String, bool) -> ClusterNode = ClusterNode::new;
const _: fn(&ClusterNode) -> bool = ClusterNode::is_permanent_learner;
const _: fn(&ClusterNode, &ClusterNode) -> bool = ClusterNode::has_same_addresses;
const _: fn(&ClusterNode, &ClusterNode) -> bool = ClusterNode::is_where;

implements! { CodecError: Send + Sync + Error }

variants! { CompactionError { Checkpoint(CheckpointError), Stopped } }
implements! { CompactionError: Send + Sync + Error + From<CheckpointError> }

implements! { Consensus: Send + Sync + Debug + Clone }
const _: fn(&Consensus) -> bool = Consensus::is_disk_full;
const _: fn(&Consensus) -> Option<(NodeId, ClusterNode)> = Consensus::leader;
const _: fn(&Consensus) -> bool = Consensus::is_leader;
const _: fn(&Consensus) -> Leadership = Consensus::leadership;
const _: fn(&Consensus) -> bool = Consensus::has_leader_contact;
const _: fn(&Consensus, NodeId, Duration) = Consensus::record_round_trip;
const _: fn(&Consensus) -> &Replica = Consensus::replica;
const _: fn(&Consensus) -> DurationHistogram = Consensus::commits;
const _: fn(&Consensus) -> LogMetrics = Consensus::log_metrics;
const _: fn(&Consensus) -> Uuid = Consensus::cluster;
const _: fn(&Consensus) -> NodeId = Consensus::node;
const _: fn(&Consensus) -> &ClusterNode = Consensus::member;
const _: fn(&Consensus) -> &Peers = Consensus::peers;
const _: fn(&Consensus) -> Vec<(NodeId, ClusterNode, Role)> = Consensus::members_with_roles;
const _: fn(&Consensus) -> watch::Receiver<Progress> = Consensus::progress;
const _: fn(&Consensus) -> Option<Fault> = Consensus::fault;
const _: fn(&Consensus) -> bool = Consensus::leads;
const _: fn(&Consensus) -> bool = Consensus::hears_leader;
const _: fn(&Consensus) -> Vec<(NodeId, ClusterNode, Role)> = Consensus::roles;
const _: fn(&Consensus) -> bool = Consensus::lacks_room;
async fn consensus_wait(it: &Consensus, done: impl FnMut(&Leadership) -> bool) -> bool {
    Consensus::wait(it, done).await
}
fn consensus_wait_is_send(it: &Consensus, done: impl FnMut(&Leadership) -> bool + Send) -> impl Send {
    Consensus::wait(it, done)
}
fn consensus_transfer_leadership(it: &Consensus) -> impl Future<Output = ()> + Send {
    Consensus::transfer_leadership(it)
}
fn consensus_read_index(it: &Consensus) -> impl Future<Output = Option<Progress>> + Send {
    Consensus::read_index(it)
}
fn consensus_start(
    options: Options,
    recovered: Recovered,
    producer: Producer,
    initial_members: Option<BTreeMap<NodeId, ClusterNode>>,
    tasks: &TaskTracker,
    stop: CancellationToken,
) -> impl Future<Output = Result<Consensus, StartError>> + Send {
    Consensus::start(options, recovered, producer, initial_members, tasks, stop)
}
fn consensus_propose(
    it: &Consensus,
    commands: Vec<EncodedCommand>,
) -> impl Future<Output = Result<Proposed, ProposeError>> + Send {
    Consensus::propose(it, commands)
}
fn consensus_recovered(it: &Consensus) -> impl Future<Output = ()> + Send {
    Consensus::recovered(it)
}
fn consensus_back_up(it: &Consensus) -> impl Future<Output = Result<File, SnapshotError>> + Send {
    Consensus::back_up(it)
}
fn consensus_shut_down(it: &Consensus) -> impl Future<Output = ()> + Send {
    Consensus::shut_down(it)
}
fn consensus_hand_over(it: &Consensus) -> impl Future<Output = ()> + Send {
    Consensus::hand_over(it)
}
fn consensus_confirmed(it: &Consensus) -> impl Future<Output = Option<Progress>> + Send {
    Consensus::confirmed(it)
}

variants! { Expelled { Removed, Doubled { address: String } } }
implements! { Expelled: Send + Sync + Error + Clone + Eq + Serialize + DeserializeOwned }

variants! { Fault { Log(LogFailure), Checkpoint(CheckpointError), Engine(String) } }
implements! { Fault: Send + Sync + Error + Clone }

fields! { Leadership {
    term: u64, leader: Option<NodeId>, committed: Option<u64>, last: Option<u64>, purged: Option<u64>, stopped: bool,
} }
implements! { Leadership: Send + Sync + Debug + Clone + Default + Eq }

variants! { NewClusterError {
    Rows(SnapshotError), Empty, Hole { first: LogIndex }, NotMember { node: NodeId }, Log(LogError), Io(io::Error),
} }
implements! { NewClusterError:
    Send + Sync + Error + From<LogError> + From<SnapshotError> + From<StoreError> + From<io::Error>
}

fields! { Options {
    cluster: Uuid, node: NodeId, member: ClusterNode, peers: Peers, timing: Timing, key_window: DedupWindow,
    quotas: Quotas, checkpoint: CheckpointOptions, export_dir: PathBuf, incoming_dir: PathBuf,
} }
implements! { Options: Send + Sync + Debug }

implements! { Peers: Send + Sync + Debug + Clone }
const _: fn(Endpoint) -> Peers = Peers::new;
const _: fn(&Peers) -> &Endpoint = Peers::local;
const _: fn(&Peers, &str, Option<NodeId>, Channel) -> Peer = Peers::connect;

fields! { Progress { index: Option<LogIndex>, position: Position } }
implements! { Progress: Send + Sync + Debug + Copy + Default + Eq + Serialize + DeserializeOwned }

variants! { ProposeError { NotLeader, Unknown, Stopping } }
implements! { ProposeError: Send + Sync + Error + Copy + Eq + Serialize + DeserializeOwned }

fields! { Proposed { index: LogIndex, outcomes: Vec<Outcome> } }
implements! { Proposed: Send + Sync + Debug + Clone + Eq + Serialize + DeserializeOwned }

implements! { Recovered: Send + Sync + Debug }

variants! { RecoveryError {
    Lost { dir: PathBuf, why: String, first: LogIndex }, LogMissing { dir: PathBuf }, Store(StoreError),
    Version { dir: PathBuf, source: repl::state::CodecError }, Snapshot(SnapshotError), Log(CodecError),
} }
implements! { RecoveryError: Send + Sync + Error + From<SnapshotError> }

fields! { RecoveryPoint { entry: LogIndex, time: Timestamp } }
implements! { RecoveryPoint: Send + Sync + Debug + Copy + Eq }

implements! { Replica: Send + Sync + Debug + Clone }
const _: fn(&Replica) -> Store = Replica::store;
const _: fn(&Replica) -> watch::Receiver<Progress> = Replica::progress;
const _: fn(&Replica) -> watch::Receiver<u64> = Replica::revocations;
fn replica_read<T>(it: &Replica, read: impl FnOnce(&Machine) -> T) -> T {
    Replica::read(it, read)
}

variants! { Role { Leader, Follower, Learner } }
implements! { Role: Send + Sync + Debug + Copy + Eq }

variants! { SnapshotError {
    Source(CallError), Wire(CodecError), Gone, Damaged, File(io::Error), Store(StoreError),
    Version(repl::state::CodecError), Rows(String), NoOffer,
} }
implements! { SnapshotError:
    Send + Sync + Error + From<CallError> + From<CodecError> + From<StoreError> + From<io::Error>
}

variants! { StartError { Exports(io::Error), Timing(String), Expelled(Expelled), Storage(String) } }
implements! { StartError: Send + Sync + Error }

fields! { Timing { heartbeat: Duration, election_min: Duration, election_max: Duration } }
implements! { Timing: Send + Sync + Debug + Copy + Default }

same! { Contents = BackupSummary }
same! { Member = ClusterNode }
same! { Order = AdminCommand }
same! { OrderRefused = AdminCommandRefused }
same! { RefoundError = NewClusterError }
same! { Refounded = RecoveryPoint }
