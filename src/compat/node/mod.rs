//! Old names and types in [`crate::node`].

#[deprecated(note = "the inside of a node, which programs should not build on")]
mod reads;
#[deprecated(note = "the inside of a node, which programs should not build on")]
mod writes;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::reads::{StreamRequest, TopicView};
pub use self::writes::{Created, WriteError};
use crate::node::Erasure;
use crate::node::{
    AdminCommand, AdminCommandError, Bootstrap, CheckpointOptions, ClusterNode, Connections, Node, NodeError,
    NodeMetrics, NodeSettings, NodeState, PresenceTargets, PresenceUser, Seed, Stream, StreamAuth, StreamMetadata,
    SubscriberCount, Timing, TopicDefaults,
};
use crate::rpc::{Endpoint, Secret};
use crate::state::{DedupWindow, Limits, Quotas};
use crate::task::Supervisor;
use crate::tls::MutualTls;
use crate::trace::Tracer;

#[deprecated(note = "renamed to `Bootstrap`")]
pub type Meeting = Bootstrap;
#[deprecated(note = "renamed to `StreamMetadata`")]
pub type Profile = StreamMetadata;
#[deprecated(note = "renamed to `StreamAuth`")]
pub type Lease = StreamAuth;
#[deprecated(note = "renamed to `PresenceTargets`")]
pub type Watched = PresenceTargets;
#[deprecated(note = "renamed to `PresenceUser`")]
pub type Reader = PresenceUser;
#[deprecated(note = "renamed to `TopicDefaults`")]
pub type NewTopics = TopicDefaults;
#[deprecated(note = "renamed to `SubscriberCount`")]
pub type Occupancy = SubscriberCount;
#[deprecated(note = "renamed to `NodeMetrics`")]
pub type Counts = NodeMetrics;
#[deprecated(note = "renamed to `AdminCommandError`")]
pub use crate::node::AdminCommandError as OrderError;
#[deprecated(note = "renamed to `DisasterRecoveryError`")]
pub use crate::node::DisasterRecoveryError as DisasterError;
// Now `BackupSummary`, `ClusterNode`, `AdminCommand`, `AdminCommandRefused`, `NewClusterError`, `RecoveryPoint` and
// `inspect_backup`.
#[allow(deprecated, reason = "the old names keep working")]
pub use crate::consensus::{
    Contents, Member, Order, OrderRefused, RefoundError, Refounded, contents as backup_contents,
};

impl Node {
    /// Starts a node from its data directory. If the directory is empty, the node bootstraps or joins a cluster.
    /// Returns as soon as the node takes part in Raft; [`Self::readiness`] reports when it serves clients.
    ///
    /// The peer listener must already accept calls at `settings.member.peer`, and pass them to `bootstrap` until this
    /// returns. Tasks run in `tasks` until `stop` is cancelled, which the node also does after a fatal error.
    ///
    /// # Errors
    /// See [`NodeError`].
    pub async fn start(
        settings: Settings,
        bootstrap: Bootstrap,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> Result<Self, NodeError> {
        Box::pin(Self::open(settings.complete(), bootstrap, Supervisor::new(tasks, stop))).await
    }

    /// Whether a publish to a missing topic creates it, unless a topic policy overrides that.
    #[must_use]
    #[deprecated(note = "policies decide for each topic: use `creates_topic`")]
    pub fn creates_topics(&self) -> bool {
        self.topic_defaults().auto_create
    }

    #[deprecated(note = "renamed to `wait_until_serving`")]
    pub async fn served(&self) -> bool {
        self.wait_until_serving().await
    }

    /// # Errors
    /// As [`Self::execute_admin_command`].
    #[deprecated(note = "renamed to `execute_admin_command`")]
    pub async fn order(&self, command: AdminCommand, deadline: tokio::time::Instant) -> Result<(), AdminCommandError> {
        self.execute_admin_command(command, deadline).await
    }

    #[deprecated(note = "renamed to `stop_requested`")]
    pub async fn told_to_stop(&self) {
        self.stop_requested().await;
    }
}

/// What [`Node::start`] needs.
#[derive(Debug)]
pub struct Settings {
    pub data_dir: PathBuf,
    /// The addresses of this node.
    pub member: ClusterNode,
    /// Where to look for a cluster to join, and later for its other nodes. If empty, a new node bootstraps a cluster.
    pub join: Vec<Seed>,
    /// How many new nodes bootstrap a cluster together if there is none to join.
    pub expected: Option<usize>,
    /// The shared secret with which nodes authenticate each other.
    pub secret: Option<Secret>,
    /// For mutual TLS between nodes.
    pub tls: Option<MutualTls>,
    /// Heartbeats and election timeouts.
    pub timing: Timing,
    /// How long idempotency keys are remembered. The leader's setting applies.
    pub key_window: DedupWindow,
    /// Limits to the size of the state. The leader's setting applies.
    pub quotas: Quotas,
    /// When to flush the in-memory state to the store.
    pub checkpoint: CheckpointOptions,
    pub new_topics: TopicDefaults,
    /// How long a user counts as present after their last stream has ended. After a fault, it begins when clients can be back.
    pub presence_grace: Duration,
    /// A stream that is idle for this long is sent an SSE comment.
    pub keep_alive: Duration,
    /// The drain window: how long streams have to move to another node.
    pub move_window: Duration,
    /// Counts client connections, for load balancing between nodes.
    pub connections: Connections,
    /// The runtime on which subscribers are woken, and should run.
    pub fan_out: Handle,
    pub tracer: Tracer,
}

impl Settings {
    /// The RPC endpoint of this node while it belongs to no cluster.
    #[must_use]
    pub fn unidentified_endpoint(&self, tasks: TaskTracker, stop: CancellationToken) -> Endpoint {
        self.complete().unidentified_endpoint(tasks, stop)
    }

    #[deprecated(note = "renamed to `unidentified_endpoint`")]
    #[must_use]
    pub fn stranger(&self, tasks: TaskTracker, stop: CancellationToken) -> Endpoint {
        self.unidentified_endpoint(tasks, stop)
    }

    /// What has no field here is off.
    fn complete(&self) -> NodeSettings {
        NodeSettings {
            data_dir: self.data_dir.clone(),
            member: self.member.clone(),
            join: self.join.clone(),
            expected: self.expected,
            secret: self.secret.clone(),
            tls: self.tls.clone(),
            timing: self.timing,
            key_window: self.key_window,
            quotas: self.quotas,
            checkpoint: self.checkpoint,
            new_topics: self.new_topics.clone(),
            presence_grace: self.presence_grace,
            keep_alive: self.keep_alive,
            move_window: self.move_window,
            move_window_max: self.move_window,
            close_streams_when_cut_off: false,
            connections: self.connections.clone(),
            fan_out: self.fan_out.clone(),
            tracer: self.tracer.clone(),
            presence_recheck: None,
            limits: Limits::default(),
            keys_max: u64::MAX,
            total_bytes_max: None,
            erasure: Erasure::new(Duration::MAX),
            sender_patterns: Vec::new(),
            user_history_bytes: 0,
            shared: BTreeMap::new(),
            policies: BTreeMap::new(),
            admits_old_releases: false,
            is_temporary: false,
            is_ephemeral: false,
            ephemeral_timeout: Duration::from_secs(300),
        }
    }
}

impl Stream {
    #[deprecated(note = "renamed to `reached_replay_limit`")]
    #[must_use]
    pub fn has_enough_history(&self) -> bool {
        self.reached_replay_limit()
    }
}

impl Bootstrap {
    /// Doesn't respond to other nodes yet.
    #[must_use]
    pub fn new(settings: &Settings) -> Self {
        Self::of(&settings.complete())
    }

    #[deprecated(note = "renamed to `wait_until_enabled`")]
    pub async fn opened(&self) {
        self.wait_until_enabled().await;
    }
}

impl NodeState {
    #[deprecated(note = "renamed to `is_reachable`")]
    #[must_use]
    pub fn answers(self) -> bool {
        self.is_reachable()
    }
}
