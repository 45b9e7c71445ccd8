//! Old names in [`crate::node`].

#[deprecated(note = "the inside of a node, which programs should not build on")]
mod reads;
#[deprecated(note = "the inside of a node, which programs should not build on")]
mod writes;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::reads::{StreamRequest, TopicView};
pub use self::writes::{Created, WriteError};
use crate::node::{
    AdminCommand, AdminCommandError, Bootstrap, Node, NodeMetrics, NodeState, PresenceTargets, PresenceUser, Settings,
    Stream, StreamAuth, StreamMetadata, SubscriberCount, TopicDefaults,
};
use crate::rpc::Endpoint;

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

impl Settings {
    #[deprecated(note = "renamed to `unidentified_endpoint`")]
    #[must_use]
    pub fn stranger(&self, tasks: TaskTracker, stop: CancellationToken) -> Endpoint {
        self.unidentified_endpoint(tasks, stop)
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
