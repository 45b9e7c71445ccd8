//! A node of the cluster, as the HTTP API and the peer port use it.
//!
//! Writes become commands, which a node forwards to the leader if it isn't the leader itself. Reads are local: topics,
//! history and streams come from this node alone. The node knows nothing of HTTP, and leaves Raft to
//! [`crate::consensus`].
//!
//! | file | content |
//! |---|---|
//! | `startup`, `lifecycle` | from a data directory to a running node; its tasks, and its shutdown |
//! | `remedy` | what an operator can do about a start that has failed |
//! | `cluster` | forming or joining a cluster, its status and health, repairs, and leaving it |
//! | `write` | sends writes to the leader |
//! | `topics`, `history`, `consistent_reads`, `stream` | reads |
//! | `cursors` | which cursors belong to this cluster's history |
//! | `pacing` | charges long searches to their clients |
//! | `overload` | admits new clients as far as the CPU allows, and sheds the others |
//! | `housekeeping` | the leader's commands that expire messages, and set and enforce limits |
//! | `hub` | the Mercure hub |
//! | `presence` | which users are online, and when they leave |
//! | `users` | a user's recent events, collected from all nodes |
//! | `webhook` | which messages the webhook gets next, and how far it has delivered |
//! | `creation_locks` | which missing topics are being created |
//! | `growth` | which users and topics have added the most |
//! | `policies`, `policy_drift` | topic policies, and the topics that don't follow them |
//! | `tickets`, `revocations` | stream tickets, and token revocations |
//! | `migration` | moving streams to other nodes |
//!
//! Invariants:
//! - A write is acknowledged only after this node has applied it, unless the node is leaving.
//! - A write that may have happened is never reported as failed.
//! - A stream has every message of its topics after its cursor, in order and once, or reports what it missed (a gap).
//! - Reads of topics and history catch up with the leader first, but don't fail if there is no leader.

mod cluster;
mod consistent_reads;
mod creation_locks;
mod cursors;
mod declared;
mod growth;
mod handovers;
mod history;
mod housekeeping;
mod hub;
mod lifecycle;
mod migration;
mod overload;
mod pacing;
mod policies;
mod policy_drift;
mod presence;
mod protection;
pub(crate) mod remedy;
mod revocations;
mod settings;
mod startup;
pub(crate) mod stream;
mod tickets;
mod topics;
mod users;
mod webhook;
mod write;

use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, OnceLock};

use tokio::sync::{Mutex, watch};
use tokio::time::{Duration, Instant, Interval, MissedTickBehavior, interval};

pub(crate) use self::cluster::admin_command::AdminCommandError;
use self::cluster::balancer::Balancer;
pub(crate) use self::cluster::bootstrap::Bootstrap;
use self::cluster::capacity::DiskCapacity;
pub(crate) use self::cluster::capacity::ReservedBytes;
pub(crate) use self::cluster::disaster_recovery::{RecoveredCluster, RecoveryPlan, restore_backup, restore_stream};
use self::cluster::drain::Drain;
use self::cluster::formats::Formats;
pub(crate) use self::cluster::join_log::JoinLog;
use self::cluster::monitor::HealthHistory;
use self::cluster::observer::Observer;
pub(crate) use self::cluster::seeds::Seed;
pub(crate) use self::cluster::status::{ClusterView, NodeView};
pub(crate) use self::cluster::verify::{Difference, KeepOutcome, Verification};
pub(crate) use self::cluster::wire;
pub(crate) use self::creation_locks::CreationLock;
use self::creation_locks::CreationLocks;
use self::declared::DeclaredPolicyWriter;
use self::growth::GrowthTracker;
pub(crate) use self::growth::WriteGrowth;
pub(crate) use self::handovers::HandoverAddress;
pub(crate) use self::history::{HistoryError, HistoryPage, HistoryQuery, ReadError};
use self::hub::HubIndex;
use self::migration::StreamMigrations;
pub(crate) use self::overload::Overload;
pub(crate) use self::pacing::CpuAccount;
use self::presence::LocalPresence;
use self::presence::expiry::PresenceExpiry;
pub(crate) use self::presence::{PresenceTargets, PresenceUser};
pub(crate) use self::protection::Protection;
pub(crate) use self::settings::{Connections, NodeSettings, TopicDefaults};
pub use self::startup::NodeError;
use self::stream::{FrameCache, StreamRegistry};
pub(crate) use self::stream::{HubStreamRequest, NotServing, Start, Stream, StreamAuth, StreamPhase, StreamStats};
pub(crate) use self::topics::SubscriberCount;
pub(crate) use self::users::UserReports;
use self::webhook::WebhookState;
pub(crate) use self::webhook::{FeedPage, LostMessages, StuckDelivery, WebhookFeed, WebhookLoss, WebhookStatus};
use self::write::Writer;
pub(crate) use self::write::batches::{BatchError, OutboxPublishError};
pub(crate) use self::write::{Created, Stored, WriteError};
use crate::broker::{Broker, BrokerStats};
use crate::task::{Latch, Supervisor};
use crate::token_buckets::TokenBuckets;
// `Expelled` is the reason why the cluster rejects a node.
pub(crate) use crate::consensus::{
    AdminCommand, AdminCommandRefused, BackupOrigin, BackupSummary, CheckpointOptions, ClusterNode, Erasure, Expelled,
    Fault, MajorityCopy, RecoveryDataLoss, RecoveryPoint, Role, StartError, StoreSources, Timing, VOTERS_MAX,
    inspect_backup,
};
use crate::consensus::{Consensus, Leadership};
pub(crate) use crate::control::NodeState;
pub(crate) use crate::control::capacity::NoRoom;
use crate::control::comparison::Comparison;
use crate::control::readiness::Rollout;
pub(crate) use crate::control::readiness::{NotReady, ProbeFailure};
use crate::diagnosis::{RefusedPublishes, UserHistory};
use crate::domain::{ClockOffset, Cursor, Epoch, Timestamp, TopicName};
use crate::histogram::DurationHistogram;
use crate::rpc::Endpoint;
use crate::storage::{DataDir, LogMetrics};
use crate::trace::Tracer;

/// A running node. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    settings: Arc<NodeSettings>,
    started_at: Instant,
    /// Identifies this cluster's history in cursors.
    epoch: Epoch,
    consensus: Consensus,
    writer: Arc<Writer>,
    /// The fan-out to this node's subscribers.
    broker: Broker,
    streams: Arc<StreamRegistry>,
    user_history: parking_lot::Mutex<UserHistory>,
    growth: GrowthTracker,
    creation_locks: CreationLocks,
    refused_publishes: parking_lot::Mutex<RefusedPublishes>,
    /// Messages that were recently encoded as SSE events.
    frame_cache: FrameCache,
    replay_memory_budget: stream::ReplayMemoryBudget,
    observer: Arc<Observer>,
    formats: Arc<Formats>,
    health_history: Arc<HealthHistory>,
    rolling_restart: parking_lot::Mutex<Rollout>,
    declared_policy_writer: Arc<DeclaredPolicyWriter>,
    disk_capacity: Arc<DiskCapacity>,
    comparison: parking_lot::Mutex<Comparison>,
    store_repair: cluster::repair::StoreRepairState,
    backups: Arc<cluster::backup::Backups>,
    /// Limits the CPU time that each client may use for long operations, such as searches.
    client_cpu_budgets: TokenBuckets<u64>,
    overload: Arc<Overload>,
    read_index_requests: consistent_reads::ReadIndexRequests,
    handovers: handovers::Handovers,
    presence: LocalPresence,
    presence_expiry: Arc<PresenceExpiry>,
    /// Notified whenever this node has replicated presence changes.
    presence_changes_replicated: watch::Sender<()>,
    webhook: WebhookState,
    mercure_index: Mutex<HubIndex>,
    /// Holds the lock of the data directory.
    dir: DataDir,
    /// Set when the node begins to serve streams.
    serving: Latch,
    join_log: JoinLog,
    drain: Drain,
    balancer: Arc<Balancer>,
    migrations: Arc<StreamMigrations>,
    /// Why the cluster no longer accepts this node: it was removed, or its id is in use twice.
    expelled: OnceLock<Expelled>,
    tasks: Supervisor,
}

/// Metrics of a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeMetrics {
    pub(crate) broker: BrokerStats,
    pub(crate) streams: StreamStats,
    /// Latencies from a command's arrival until it was applied, while this node was the leader.
    pub(crate) commits: DurationHistogram,
    /// Publish-to-delivery latencies. See [`Broker::delivery_latency`].
    pub(crate) deliveries: DurationHistogram,
    /// Messages evicted by retention since the node started.
    pub(crate) evicted: u64,
    pub(crate) log: LogMetrics,
    pub(crate) leadership: Leadership,
    pub(crate) is_leader: bool,
    /// Whether this node is in contact with a leader.
    pub(crate) hears_leader: bool,
    /// The number of all messages that this node has applied.
    pub(crate) messages: u64,
    pub(crate) topics: usize,
    /// Members of all topics with presence.
    pub(crate) members: usize,
    pub(crate) clock_offset: ClockOffset,
}

impl Node {
    /// Identifies the history to which the cursors of this cluster belong.
    pub(crate) fn epoch(&self) -> Epoch {
        self.inner.epoch
    }

    /// The cursor of the newest message that this node has applied.
    pub(crate) fn cursor(&self) -> Cursor {
        Cursor { epoch: self.epoch(), position: self.inner.consensus.progress().borrow().position }
    }

    /// The URL at which clients reach this node.
    pub(crate) fn client_url(&self) -> &str {
        &self.inner.settings.member.client
    }

    pub(crate) fn topic_defaults(&self) -> &TopicDefaults {
        &self.inner.settings.new_topics
    }

    /// Whether a publish to this topic creates it, unless it is a per-user inbox topic.
    pub(crate) fn creates_topic(&self, name: &TopicName) -> bool {
        let by_policy = self.inner.consensus.replica().read(|machine| machine.policy_for(name)?.auto_create);
        by_policy.unwrap_or(self.topic_defaults().auto_create)
    }

    /// Whether the node stamps this topic's messages with their sender, so that a publisher can't forge it.
    pub(crate) fn stamps_sender(&self, topic: &TopicName) -> bool {
        self.topic_defaults().inboxes && topic.is_inbox()
            || self.inner.settings.sender_patterns.iter().any(|pattern| pattern.matches(topic))
    }

    /// Waits until this node is the leader, and then runs `work` until the node loses leadership.
    pub(crate) async fn while_leading(&self, work: impl Future<Output = Infallible>) {
        self.wait_until_leading(true).await;
        tokio::select! {
            biased;
            () = self.wait_until_leading(false) => {}
            never = work => match never {},
        }
    }

    async fn wait_until_leading(&self, should_lead: bool) {
        let consensus = &self.inner.consensus;
        loop {
            let known = consensus.leadership();
            if (known.leader == Some(consensus.node())) == should_lead {
                return;
            }
            if !consensus.leadership_changed(&known).await {
                pending::<()>().await;
            }
        }
    }

    /// The earliest timestamp that the leader can give to a message from now on.
    pub(crate) fn leader_time(&self) -> Timestamp {
        let consensus = &self.inner.consensus;
        consensus.clock().leader_time(consensus.leadership().leader)
    }

    pub(crate) fn tracer(&self) -> &Tracer {
        &self.inner.settings.tracer
    }

    /// How this node identifies itself to other nodes.
    pub(crate) fn endpoint(&self) -> &Endpoint {
        self.inner.consensus.peers().local()
    }

    pub(crate) fn counts(&self) -> NodeMetrics {
        let consensus = &self.inner.consensus;
        let clock_offset = consensus.clock().offset();
        consensus.replica().read(|machine| NodeMetrics {
            broker: self.inner.broker.stats(),
            streams: self.inner.streams.stats(),
            commits: consensus.commits(),
            deliveries: self.inner.broker.delivery_latency(),
            log: consensus.log_metrics(),
            leadership: consensus.leadership(),
            is_leader: consensus.is_leader(),
            hears_leader: consensus.has_leader_contact(),
            messages: machine.message_count(),
            topics: machine.topic_count(),
            members: machine.member_count(),
            clock_offset,
            evicted: machine.evicted(),
        })
    }

    /// The consensus handle, to which the peer port dispatches calls.
    pub(crate) fn consensus(&self) -> &Consensus {
        &self.inner.consensus
    }

    pub(crate) fn writer(&self) -> &Writer {
        &self.inner.writer
    }

    pub(crate) fn disk_capacity(&self) -> &DiskCapacity {
        &self.inner.disk_capacity
    }

    pub(crate) fn growth(&self) -> &GrowthTracker {
        &self.inner.growth
    }

    pub(crate) fn formats(&self) -> &Formats {
        &self.inner.formats
    }

    pub(crate) fn overload(&self) -> &Overload {
        &self.inner.overload
    }

    pub(crate) fn balancer(&self) -> &Balancer {
        &self.inner.balancer
    }

    pub(crate) fn health_history(&self) -> &HealthHistory {
        &self.inner.health_history
    }
}

/// An interval that doesn't make up for missed ticks with a burst.
fn ticker(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

#[cfg(test)]
pub(crate) mod tests;
