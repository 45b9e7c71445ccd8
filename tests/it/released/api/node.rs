//! `repl::node` as released in 64f7c26. This file never changes: see [`super`].

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use repl::broker::frame::PayloadFormat;
use repl::broker::{BrokerStats, Chunk};
use repl::consensus::{Leadership, RecoveryError};
use repl::domain::{
    ClockOffset, Cursor, Epoch, LogIndex, MemberData, Message, NewMessage, NodeId, Pattern, Position, Retention,
    RevocationTarget, Selection, SettingsChange, TicketId, Timestamp, TokenIdentity, TopicChange, TopicName,
    TopicPolicy, UserId,
};
use repl::histogram::DurationHistogram;
use repl::node::{
    AdminCommand, AdminCommandError, AdminCommandRefused, BackupSummary, Bootstrap, CheckpointOptions, ClusterNode,
    ClusterView, Connections, Contents, Counts, Created, Difference, DisasterError, DisasterRecoveryError, Expelled,
    Fault, HistoryError, HistoryPage, HistoryQuery, Lease, Meeting, Member, NewClusterError, NewTopics, Node,
    NodeError, NodeMetrics, NodeState, NodeView, NotReady, NotServing, Occupancy, Order, OrderError, OrderRefused,
    PresenceTargets, PresenceUser, Profile, ReadError, Reader, RecoveryPoint, RefoundError, Refounded, Role, Seed,
    Settings, SnapshotError, Start, StartError, Stored, Stream, StreamAuth, StreamMetadata, StreamPhase, StreamRequest,
    StreamStats, StreamView, SubscriberCount, Timing, TopicDefaults, TopicView, VOTERS_MAX, Verification, Watched,
    WriteError, backup_contents, force_new_cluster, inspect_backup, restore_backup,
};
use repl::rpc::{Endpoint, Secret};
use repl::state::{CodecError, DedupWindow, Digest, Quotas, Refusal, Roster, Ticket, TopicInfo, UserStatus};
use repl::storage::{DataDirError, LogError, LogMetrics, StoreError};
use repl::tls::MutualTls;
use repl::trace::Tracer;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use uuid::Uuid;

const _: usize = VOTERS_MAX;
const _: fn(&Path) -> Result<BackupSummary, NewClusterError> = backup_contents;
const _: fn(&Path) -> Result<Option<RecoveryPoint>, DisasterRecoveryError> = force_new_cluster;
const _: fn(&Path) -> Result<BackupSummary, NewClusterError> = inspect_backup;
const _: fn(&Path, &Path) -> Result<BackupSummary, DisasterRecoveryError> = restore_backup;

variants! { AdminCommandError { Refused(AdminCommandRefused), NoLeader, Unreachable { node: NodeId } } }
implements! { AdminCommandError: Send + Sync + Error + Clone + Eq }

implements! { Bootstrap: Send + Sync + Debug + Clone }
const _: fn(&Settings) -> Bootstrap = Bootstrap::new;
fn bootstrap_wait_until_enabled(it: &Bootstrap) -> impl Future<Output = ()> + Send {
    Bootstrap::wait_until_enabled(it)
}
fn bootstrap_opened(it: &Bootstrap) -> impl Future<Output = ()> + Send {
    Bootstrap::opened(it)
}

fields! { ClusterView { cluster: Uuid, node: NodeId, leader: Option<NodeId>, term: u64, nodes: Vec<NodeView> } }
implements! { ClusterView: Send + Sync + Debug + Clone }
fn cluster_view_voters(it: &ClusterView) -> impl Iterator<Item = &NodeView> {
    ClusterView::voters(it)
}

implements! { Connections: Send + Sync + Debug + Clone }
fn connections_new(count: impl Fn() -> u64 + Send + Sync + 'static) -> Connections {
    Connections::new(count)
}

variants! { Created { New(TopicInfo), Existing(TopicInfo) } }
implements! { Created: Send + Sync + Debug + Clone + Eq }

fields! { Difference { nodes: [NodeId; 2], topic: Option<TopicName>, position: Option<Position> } }
implements! { Difference: Send + Sync + Debug + Clone + Eq }

variants! { DisasterRecoveryError {
    NotEmpty { path: PathBuf }, NoNode { path: PathBuf }, DataDir(DataDirError), Refound(NewClusterError),
} }
implements! { DisasterRecoveryError: Send + Sync + Error + From<DataDirError> + From<NewClusterError> }

variants! { HistoryError { TopicNotFound, Storage(ReadError) } }
implements! { HistoryError: Send + Sync + Error + From<ReadError> }

fields! { HistoryPage { messages: Vec<Arc<Message>>, next: Option<Position> } }
implements! { HistoryPage: Send + Sync + Debug + Clone }

fields! { HistoryQuery { after: Option<Position>, before: Option<Position>, limit: usize, reverse: bool } }
implements! { HistoryQuery: Send + Sync + Debug + Copy + Eq }

implements! { Node: Send + Sync + Debug + Clone }
const _: fn(&Node) -> Vec<NodeView> = Node::nodes_for_stream;
const _: fn(&Node) -> Result<(), NotReady> = Node::readiness;
const _: fn(&Node) -> Option<&Expelled> = Node::expelled;
const _: fn(&Node) -> Option<Fault> = Node::fault;
const _: fn(&Node) -> Vec<(Pattern, TopicPolicy)> = Node::policies;
const _: fn(&Node, &TopicName, Option<&UserId>, usize) -> Option<Roster> = Node::roster;
const _: fn(&Node, &UserId) -> Option<UserStatus> = Node::user_status;
const _: fn(&Node) -> ClusterView = Node::cluster;
const _: fn(&Node, u64, usize, bool) -> Vec<StreamView> = Node::streams;
const _: fn(&Node, StreamRequest) -> Result<Stream, NotServing> = Node::stream;
const _: fn(&Node, &Selection, Position) -> Vec<TopicName> = Node::ended_topics;
const _: fn(&Node, &TokenIdentity) -> bool = Node::is_revoked;
const _: fn(&Node, &TopicName) -> Option<TopicView> = Node::topic;
const _: fn(&Node, &str, Option<&TopicName>, usize) -> Vec<TopicView> = Node::topics;
const _: fn(&Node) -> Epoch = Node::epoch;
const _: fn(&Node) -> Cursor = Node::cursor;
const _: fn(&Node) -> bool = Node::creates_topics;
const _: fn(&Node, &TopicName) -> bool = Node::creates_topic;
const _: fn(&Node) -> &Tracer = Node::tracer;
const _: fn(&Node) -> &Endpoint = Node::endpoint;
const _: fn(&Node) -> NodeMetrics = Node::counts;
fn node_execute_admin_command(
    it: &Node,
    command: AdminCommand,
    deadline: Instant,
) -> impl Future<Output = Result<(), AdminCommandError>> + Send {
    Node::execute_admin_command(it, command, deadline)
}
fn node_back_up(it: &Node) -> impl Future<Output = Result<tokio::fs::File, SnapshotError>> + Send {
    Node::back_up(it)
}
fn node_stop_requested(it: &Node) -> impl Future<Output = ()> + Send {
    Node::stop_requested(it)
}
fn node_drain(it: &Node) -> impl Future<Output = ()> + Send {
    Node::drain(it)
}
fn node_history(
    it: &Node,
    topic: &TopicName,
    query: HistoryQuery,
) -> impl Future<Output = Result<HistoryPage, HistoryError>> + Send {
    Node::history(it, topic, query)
}
fn node_start(
    settings: Settings,
    bootstrap: Bootstrap,
    tasks: TaskTracker,
    stop: CancellationToken,
) -> impl Future<Output = Result<Node, NodeError>> + Send {
    Node::start(settings, bootstrap, tasks, stop)
}
fn node_shut_down(it: &Node) -> impl Future<Output = ()> + Send {
    Node::shut_down(it)
}
fn node_wait_until_serving(it: &Node) -> impl Future<Output = bool> + Send {
    Node::wait_until_serving(it)
}
fn node_set_policy(
    it: &Node,
    pattern: Pattern,
    policy: TopicPolicy,
    deadline: Instant,
) -> impl Future<Output = Result<bool, WriteError>> + Send {
    Node::set_policy(it, pattern, policy, deadline)
}
fn node_delete_policy(
    it: &Node,
    pattern: Pattern,
    deadline: Instant,
) -> impl Future<Output = Result<(), WriteError>> + Send {
    Node::delete_policy(it, pattern, deadline)
}
fn node_open_inbox(it: &Node, request: &StreamRequest) -> impl Future<Output = ()> + Send {
    Node::open_inbox(it, request)
}
fn node_create_ticket(
    it: &Node,
    id: TicketId,
    ticket: Ticket,
    expires_at: Timestamp,
    deadline: Instant,
) -> impl Future<Output = Result<(), WriteError>> + Send {
    Node::create_ticket(it, id, ticket, expires_at, deadline)
}
fn node_revoke(
    it: &Node,
    target: RevocationTarget,
    until: Timestamp,
    deadline: Instant,
) -> impl Future<Output = Result<(), WriteError>> + Send {
    Node::revoke(it, target, until, deadline)
}
fn node_ticket(it: &Node, id: TicketId) -> impl Future<Output = Option<Option<(Ticket, Timestamp)>>> + Send {
    Node::ticket(it, id)
}
async fn node_matching(
    it: &Node,
    pattern: &Pattern,
    wanted: impl Fn(&TopicInfo) -> bool,
    limit: usize,
    deadline: Instant,
) -> Result<Vec<TopicInfo>, WriteError> {
    Node::matching(it, pattern, wanted, limit, deadline).await
}
fn node_matching_is_send(
    it: &Node,
    pattern: &Pattern,
    wanted: impl Fn(&TopicInfo) -> bool + Send + Sync,
    limit: usize,
    deadline: Instant,
) -> impl Send {
    Node::matching(it, pattern, wanted, limit, deadline)
}
fn node_has_topic(it: &Node, name: &TopicName) -> impl Future<Output = Option<bool>> + Send {
    Node::has_topic(it, name)
}
fn node_occupancy(it: &Node, topic: &TopicName) -> impl Future<Output = SubscriberCount> + Send {
    Node::occupancy(it, topic)
}
fn node_verify(it: &Node, deadline: Instant) -> impl Future<Output = Result<Verification, WriteError>> + Send {
    Node::verify(it, deadline)
}
fn node_create_topic(
    it: &Node,
    name: TopicName,
    settings: SettingsChange,
    deadline: Instant,
) -> impl Future<Output = Result<Created, WriteError>> + Send {
    Node::create_topic(it, name, settings, deadline)
}
fn node_create(
    it: &Node,
    name: TopicName,
    wanted: TopicChange,
    deadline: Instant,
) -> impl Future<Output = Result<Created, WriteError>> + Send {
    Node::create(it, name, wanted, deadline)
}
fn node_change_topic(
    it: &Node,
    name: TopicName,
    change: SettingsChange,
    deadline: Instant,
) -> impl Future<Output = Result<TopicInfo, WriteError>> + Send {
    Node::change_topic(it, name, change, deadline)
}
fn node_change(
    it: &Node,
    name: TopicName,
    change: TopicChange,
    deadline: Instant,
) -> impl Future<Output = Result<TopicInfo, WriteError>> + Send {
    Node::change(it, name, change, deadline)
}
fn node_delete_topic(
    it: &Node,
    name: TopicName,
    deadline: Instant,
) -> impl Future<Output = Result<(), WriteError>> + Send {
    Node::delete_topic(it, name, deadline)
}
fn node_publish(
    it: &Node,
    topic: TopicName,
    messages: Vec<NewMessage>,
    deadline: Instant,
) -> impl Future<Output = Result<Vec<Stored>, WriteError>> + Send {
    Node::publish(it, topic, messages, deadline)
}
fn node_find_too_large(
    it: &Node,
    topic: &TopicName,
    messages: &[NewMessage],
    deadline: Instant,
) -> impl Future<Output = Result<Option<(usize, u64)>, WriteError>> + Send {
    Node::find_too_large(it, topic, messages, deadline)
}
fn node_effective_dedup_window(
    it: &Node,
    topic: &TopicName,
    messages: &[NewMessage],
    deadline: Instant,
) -> impl Future<Output = Result<Duration, WriteError>> + Send {
    Node::effective_dedup_window(it, topic, messages, deadline)
}
fn node_served(it: &Node) -> impl Future<Output = bool> + Send {
    Node::served(it)
}
fn node_order(
    it: &Node,
    command: AdminCommand,
    deadline: Instant,
) -> impl Future<Output = Result<(), AdminCommandError>> + Send {
    Node::order(it, command, deadline)
}
fn node_told_to_stop(it: &Node) -> impl Future<Output = ()> + Send {
    Node::told_to_stop(it)
}

variants! { NodeError {
    DataDir(DataDirError), Log(LogError), LogMissing { dir: PathBuf, node: NodeId }, IdentityMissing { dir: PathBuf },
    OtherCluster { dir: PathBuf, own: Uuid, other: Uuid, seed: String }, Recovery(RecoveryError), Start(StartError),
    Stopped,
} }
implements! { NodeError:
    Send + Sync + Error + From<DataDirError> + From<LogError> + From<RecoveryError> + From<StartError>
}

fields! { NodeMetrics {
    broker: BrokerStats, streams: StreamStats, commits: DurationHistogram, deliveries: DurationHistogram, evicted: u64,
    log: LogMetrics, leadership: Leadership, is_leader: bool, hears_leader: bool, position: Position, topics: usize,
    members: usize, time: Timestamp, clock_offset: ClockOffset,
} }
implements! { NodeMetrics: Send + Sync + Debug + Clone }

variants! { NodeState { Up, Suspect, Down, Draining } }
implements! { NodeState: Send + Sync + Debug + Copy + Eq }
const _: fn(NodeState) -> bool = NodeState::is_reachable;
const _: fn(NodeState) -> bool = NodeState::answers;

fields! { NodeView {
    id: NodeId, role: Role, client_url: String, peer_addr: String, state: NodeState, applied: Position,
    silence: Option<Duration>, lag: Option<u64>, cpu: Option<f64>, cores: u32, connections: u64, version: String,
    clock_offset: Option<ClockOffset>,
} }
implements! { NodeView: Send + Sync + Debug + Clone }

variants! { NotReady {
    Starting, CatchingUp { behind: u64 }, NoRoom, NoMajority { voters: usize, missing: Vec<NodeId> }, NoLeader,
    Stopping,
} }
implements! { NotReady: Send + Sync + Error + Clone + Eq }

fields! { NotServing(NotReady) }
implements! { NotServing: Send + Sync + Error + Clone + Eq + From<NotReady> }

fields! { PresenceTargets { topics: BTreeSet<TopicName>, users: BTreeSet<UserId> } }
implements! { PresenceTargets: Send + Sync + Debug + Clone + Default + Eq }
const _: fn(&PresenceTargets) -> bool = PresenceTargets::is_empty;

fields! { PresenceUser { user: UserId, data: Option<MemberData> } }
implements! { PresenceUser: Send + Sync + Debug + Clone + Eq }

variants! { ReadError { Store(StoreError), Row(CodecError) } }
implements! { ReadError: Send + Sync + Error + From<CodecError> + From<StoreError> }

variants! { Seed { Address(String), Service(String) } }
implements! { Seed: Send + Sync + Debug + Clone + Eq }

fields! { Settings {
    data_dir: PathBuf, member: ClusterNode, join: Vec<Seed>, expected: Option<usize>, secret: Option<Secret>,
    tls: Option<MutualTls>, timing: Timing, key_window: DedupWindow, quotas: Quotas, checkpoint: CheckpointOptions,
    new_topics: TopicDefaults, presence_grace: Duration, keep_alive: Duration, move_window: Duration,
    connections: Connections, fan_out: Handle, tracer: Tracer,
} }
implements! { Settings: Send + Sync + Debug }
const _: fn(&Settings, TaskTracker, CancellationToken) -> Endpoint = Settings::unidentified_endpoint;
const _: fn(&Settings, TaskTracker, CancellationToken) -> Endpoint = Settings::stranger;

variants! { Start { Now, Earliest, Cursor(Cursor), Since(Timestamp) } }
implements! { Start: Send + Sync + Debug + Copy + Eq }

fields! { Stored { message: Message, repeated: bool } }
implements! { Stored: Send + Sync + Debug + Clone + Eq }

implements! { Stream: Send + Sync + Debug }
const _: fn(&Stream) -> bool = Stream::reached_replay_limit;
const _: fn(&mut Stream) = Stream::end_with_topic;
const _: fn(&Stream) -> bool = Stream::has_enough_history;
fn stream_next(it: &mut Stream) -> impl Future<Output = Option<Chunk>> + Send {
    Stream::next(it)
}

fields! { StreamAuth { bearer: TokenIdentity, expires_at: Timestamp } }
implements! { StreamAuth: Send + Sync + Debug + Clone + Eq }

fields! { StreamMetadata {
    address: Option<SocketAddr>, user: Option<UserId>, selection: Arc<Selection>, watched: usize,
} }
implements! { StreamMetadata: Send + Sync + Debug + Clone }

variants! { StreamPhase { Waiting, History, CatchingUp, Live } }
implements! { StreamPhase: Send + Sync + Debug + Copy + Eq }

fields! { StreamRequest {
    selection: Selection, format: PayloadFormat, start: Start, tail: Option<u64>, lease: Option<StreamAuth>,
    reader: Option<PresenceUser>, watched: PresenceTargets, history_bytes_max: u64, address: Option<SocketAddr>,
} }
implements! { StreamRequest: Send + Sync + Debug + Clone }

fields! { StreamStats { resumed_whole: u64, resumed_with_gap: u64, slow: u64 } }
implements! { StreamStats: Send + Sync + Debug + Copy + Default + Eq }

fields! { StreamView {
    id: u64, profile: StreamMetadata, since: Timestamp, phase: StreamPhase, bytes: u64, behind: u64, blocked: Duration,
} }
implements! { StreamView: Send + Sync + Debug + Clone }
const _: fn(&StreamView) -> bool = StreamView::is_slow;

fields! { SubscriberCount { streams: u64, complete: bool } }
implements! { SubscriberCount: Send + Sync + Debug + Copy + Default + Eq }

fields! { TopicDefaults { retention: Retention, presence: Vec<Pattern>, auto_create: bool, inboxes: bool } }
implements! { TopicDefaults: Send + Sync + Debug + Clone + Default }

fields! { TopicView { info: TopicInfo, subscribers: usize } }
implements! { TopicView: Send + Sync + Debug + Clone + Eq }

fields! { Verification { entry: LogIndex, nodes: Vec<(NodeId, Option<Digest>)>, difference: Option<Difference> } }
implements! { Verification: Send + Sync + Debug + Clone + Eq }

variants! { WriteError {
    Refused(Refusal), NoLeader, Unknown { waited: Duration }, Stopping, NotUpgraded { nodes: Vec<NodeId> },
} }
implements! { WriteError: Send + Sync + Error }

same! { AdminCommand = repl::consensus::AdminCommand }
same! { AdminCommandRefused = repl::consensus::AdminCommandRefused }
same! { BackupSummary = repl::consensus::BackupSummary }
same! { CheckpointOptions = repl::consensus::CheckpointOptions }
same! { ClusterNode = repl::consensus::ClusterNode }
same! { Contents = BackupSummary }
same! { Counts = NodeMetrics }
same! { DisasterError = DisasterRecoveryError }
same! { Expelled = repl::consensus::Expelled }
same! { Fault = repl::consensus::Fault }
same! { Lease = StreamAuth }
same! { Meeting = Bootstrap }
same! { Member = ClusterNode }
same! { NewClusterError = repl::consensus::NewClusterError }
same! { NewTopics = TopicDefaults }
same! { Occupancy = SubscriberCount }
same! { Order = repl::consensus::AdminCommand }
same! { OrderError = AdminCommandError }
same! { OrderRefused = repl::consensus::AdminCommandRefused }
same! { Profile = StreamMetadata }
same! { Reader = PresenceUser }
same! { RecoveryPoint = repl::consensus::RecoveryPoint }
same! { RefoundError = repl::consensus::NewClusterError }
same! { Refounded = RecoveryPoint }
same! { Role = repl::consensus::Role }
same! { SnapshotError = repl::consensus::SnapshotError }
same! { StartError = repl::consensus::StartError }
same! { Timing = repl::consensus::Timing }
same! { Watched = PresenceTargets }
