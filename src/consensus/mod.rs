//! Consensus: totally orders log entries, and persists them on a majority before any client sees them.
//!
//! The only module that uses openraft. It connects the log and the store ([`storage`](crate::storage)), the state
//! machine ([`state`](crate::state)) and the broker, and gives the layer above a small API: propose commands, read the
//! [`Replica`], follow the leadership.
//!
//! ```text
//! propose → proposer → openraft ─→ log_storage → storage::Log     (flushed, here and on a majority)
//!                         │  └──→ network → rpc                   (followers; receive.rs at their end)
//!                         └ committed → state_machine → replica → state::Machine → broker
//!                              upkeep → checkpoint: replica → storage::Store, then the log is purged
//! ```
//!
//! Invariants:
//! - A proposal is answered only when a majority of the voters has flushed it and this node has applied it.
//! - Applying does no I/O. What is applied but not yet in the store is in the log, which is never purged beyond the
//!   last checkpoint. Applying waits for a checkpoint only if the store can't keep up, to bound memory.
//! - This module doesn't read commands, and its clock never decides their outcome.
//! - Node ids are never reused, and a removed node is never readmitted under its old id: with its old log, it could
//!   help to form an outdated majority.
//! - A voter or a non-ephemeral learner is removed only by an operator, or when a new node at the same address replaces
//!   it (`membership`). An ephemeral node never replaces such a node.

mod admin_command;
pub(crate) mod batcher;
mod codec;
mod disk;
mod divergence;
mod ephemeral;
mod leadership;
mod membership;
mod options;
mod proposer;
mod read_index;
mod revocations;
mod samples;
mod send_window;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod testing;
mod timing;
mod transport;
pub(crate) mod types;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::error;
use uuid::Uuid;

pub(crate) use self::admin_command::{AdminCommand, AdminCommandRefused};
pub(crate) use self::batcher::Batcher;
pub(crate) use self::codec::decode_commands;
pub(crate) use self::disk::backup_origin::{BackupLabel, BackupOrigin};
pub(crate) use self::disk::checkpoint::CheckpointOptions;
pub(crate) use self::disk::erasure::{Erasure, ErasureObstacle};
use self::disk::exports::{SnapshotExports, Verification};
use self::disk::log_storage::LogStorage;
pub(crate) use self::disk::new_cluster::{BackupSummary, NewClusterError, RecoveryPoint, inspect_backup, restore};
pub(crate) use self::disk::plan::{FreeSpace, Headroom};
use self::disk::receiver::SnapshotReceiver;
pub(crate) use self::disk::recovery::{Recovered, RecoveryError, open_log, recover};
pub(crate) use self::disk::redundancy::MajorityCopy;
pub(crate) use self::disk::replacement::StoreSources;
pub(crate) use self::disk::replica::{CheckpointError, Progress, Replica};
pub(crate) use self::disk::rescue::{RecoveryDataLoss, Rescue};
pub use self::disk::snapshot::SnapshotError;
use self::disk::state_machine::StateMachine;
pub(crate) use self::disk::upkeep::CompactionError;
use self::disk::upkeep::MaintenanceLoop;
pub(crate) use self::divergence::HistoryDiverged;
pub(crate) use self::ephemeral::SilentNodeTracker;
pub(crate) use self::leadership::Leadership;
pub(crate) use self::membership::VOTERS_MAX;
pub(crate) use self::options::{Options, Timing};
use self::proposer::Proposer;
pub(crate) use self::revocations::{RevocationSignal, RevocationWatch};
pub(crate) use self::samples::{DigestSamples, SAMPLE_PERIOD};
pub(crate) use self::send_window::{Pacing, SendWindow};
use self::timing::busy_leader::LateReplies;
use self::timing::election_backoff::ElectionBackoff;
pub(crate) use self::timing::log_clock::LogClock;
use self::timing::runtime::RaftInstant;
pub(crate) use self::timing::stalls::longest_recent_stall;
use self::transport::latency::NetworkLatency;
use self::transport::network::Network;
pub(crate) use self::transport::peers::Peers;
use self::transport::piggyback::CommitPiggyback;
pub(crate) use self::transport::{call, wire};
pub use self::types::ClusterNode;
pub(crate) use self::types::ProposeError;
use self::types::{LogId, NodeKind, Raft, RaftNode};
// Why the cluster rejects a node.
pub use self::transport::wire::Expelled;
use self::transport::wire::SnapshotOffer;
use crate::broker::Producer;
use crate::domain::{LogIndex, NodeId};
use crate::histogram::DurationHistogram;
use crate::state::EncodedCommand;
use crate::state::eviction::OmittedRecords;
use crate::storage::{Log, LogFailure, LogMetrics, VirtualExport};
use crate::task::{Panic, Supervisor};

/// Consensus could not be started.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    #[error(transparent)]
    Diverged(HistoryDiverged),
    #[error("invalid election timing: {0}")]
    Timing(String),
    /// This node must stop: another process is running with its id.
    #[error(transparent)]
    Expelled(Expelled),
    #[error("consensus could not be started from what is on disk: {0}")]
    Storage(String),
}

/// Why a node has stopped permanently. Acknowledged writes are on its disk, if that is readable.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum Fault {
    #[error(transparent)]
    Log(LogFailure),
    #[error(transparent)]
    Checkpoint(CheckpointError),
    /// An error of openraft.
    #[error("{0}")]
    Engine(String),
    #[error(transparent)]
    Diverged(HistoryDiverged),
    /// A background task has panicked.
    #[error(transparent)]
    Panic(Panic),
}

/// This node's part in consensus. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Consensus {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    cluster: Uuid,
    node: NodeId,
    member: ClusterNode,
    raft: Raft,
    leader_and_term: watch::Receiver<(Option<NodeId>, u64)>,
    replica: Replica,
    clock: LogClock,
    proposer: Proposer,
    /// Saves requests to followers by sending the commit index with the next entry instead of separately.
    piggyback: CommitPiggyback,
    exports: SnapshotExports,
    peers: Peers,
    log: Log,
    /// Reads the log as Raft entries.
    entries: LogStorage,
    /// Cancelled once a leader has [contradicted](divergence) this node's history.
    diverged: CancellationToken,
    timing: Timing,
    /// Held while a snapshot is fetched and installed, so that only one installation runs at a time.
    snapshot_install_lock: tokio::sync::Mutex<SnapshotReceiver>,
    /// Serializes membership changes, since openraft allows only one at a time.
    membership_lock: tokio::sync::Mutex<()>,
    /// When this node last accepted an append of the leader.
    last_append: Mutex<RaftInstant>,
    latency: NetworkLatency,
    /// The last term whose leader has begun a leadership transfer.
    last_leadership_transfer_term: AtomicU64,
    /// When this node last began to hand over its leadership.
    resigned_at: Mutex<Option<RaftInstant>>,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    /// A voter that is not the leader.
    Follower,
    /// A member that has all the data, but no vote.
    Learner,
}

impl Consensus {
    /// Starts consensus with the state that [`recover`] returned. If the log is empty, `initial_members`, if any,
    /// become the first members. `producer` delivers applied events to the broker.
    ///
    /// A storage fault stops all `tasks`.
    ///
    /// # Errors
    /// See [`StartError`]. Nothing was changed on disk.
    pub(crate) async fn start(
        options: Options,
        erasure: Erasure,
        recovered: Recovered,
        producer: Producer,
        initial_members: Option<BTreeMap<NodeId, ClusterNode>>,
        tasks: &Supervisor,
    ) -> Result<Self, StartError> {
        let Options { cluster, node, member, peers, timing, dedup_window, quotas, checkpoint, incoming_dir } = options;

        let config = options::config(cluster, timing).map_err(|error| StartError::Timing(error.to_string()))?;
        let Recovered { log, store, machine, checkpoint_meta } = recovered;
        let replica = Replica::new(machine, checkpoint_meta, store);

        let exports = SnapshotExports::default();
        let clock = LogClock::new(replica.clone());
        let piggyback = CommitPiggyback::default();
        let late_replies = LateReplies::new(timing.heartbeat);
        let latency = NetworkLatency::default();
        let network = Network {
            peers: peers.clone(),
            replica: replica.clone(),
            clock: clock.clone(),
            piggyback: piggyback.clone(),
            late_replies: late_replies.clone(),
            latency: latency.clone(),
            exports: exports.clone(),
            own_address: member.peer.clone(),
        };

        let backoff = ElectionBackoff::new(timing.election_min);
        let entries = LogStorage::new(log.clone(), backoff.clone());
        let machine = StateMachine::new(
            replica.clone(),
            Some(entries.clone()),
            exports.clone(),
            checkpoint,
            producer,
            incoming_dir.clone(),
        );
        let raft = Raft::new(node, Arc::new(config), network, entries.clone(), machine)
            .await
            .map_err(|error| StartError::Storage(error.to_string()))?;

        // If this node's address has changed, make sure that no other process still runs under its id before it starts
        // elections.
        let before = membership::members(&raft).get_node(&node).cloned();
        if let Some(before) = before
            && let Some(duplicate) = membership::find_duplicate_process(&peers, node, &before.peer, &member.peer).await
        {
            let _ = raft.shutdown().await;
            return Err(StartError::Expelled(duplicate));
        }
        raft.runtime_config().elect(true);

        let (leaders, leader_and_term) = watch::channel((None, 0));
        tasks.spawn("leader changes", leadership::publish_leader_changes(raft.clone(), leaders));
        let now = clock.clone();
        let commit_latency = {
            let latency = latency.clone();
            move || latency.to_farthest_voter()
        };
        let (proposer, proposing) =
            Proposer::new(raft.clone(), commit_latency, move || now.now(), dedup_window, quotas);
        tasks.spawn("proposer", proposing);

        let inner = Inner {
            cluster,
            node,
            member,
            raft: raft.clone(),
            leader_and_term,
            replica,
            clock,
            proposer,
            piggyback,
            exports,
            peers,
            log,
            entries,
            diverged: CancellationToken::new(),
            timing,
            snapshot_install_lock: SnapshotReceiver::new(incoming_dir).into(),
            membership_lock: tokio::sync::Mutex::default(),
            last_append: Mutex::new(RaftInstant::now()),
            latency,
            last_leadership_transfer_term: AtomicU64::default(),
            resigned_at: Mutex::default(),
        };
        let consensus = Self { inner: Arc::new(inner) };

        if let Some(initial_members) = initial_members {
            // Every initial member may initialize the cluster, as long as all use the same list. The call does nothing
            // if the log has entries.
            let members = initial_members.into_iter().map(|(node, member)| (node, RaftNode::from(member)));
            let _ = raft.initialize(members.collect::<BTreeMap<_, _>>()).await;
        }

        tasks.spawn("membership", consensus.clone().manage_membership());
        tasks.spawn("elections", consensus.clone().watch_elections(backoff));
        tasks.spawn("late replies", consensus.clone().tolerate_late_replies(late_replies));

        let stop = tasks.stop.clone();
        tasks.spawn_graceful("disk watcher", consensus.clone().watch_disk(stop.clone()));
        tasks.spawn_graceful("snapshot streams", consensus.clone().clean_up_snapshot_streams(stop.clone()));
        let maintenance = MaintenanceLoop::new(consensus.clone(), checkpoint, erasure.within);
        tasks.spawn_graceful("checkpoints", async move {
            let ended = maintenance.run(stop.clone()).await;
            if let Err(error) = ended
                && !(stop.is_cancelled() && matches!(error, CompactionError::Stopped))
            {
                error!(error = &error as &dyn std::error::Error, "checkpoint failed, stopping");
                stop.cancel();
            }
        });
        Ok(consensus)
    }

    /// Proposes encoded commands, in one entry and in this order. Returns when this node has applied them.
    ///
    /// # Errors
    /// See [`ProposeError`]: it says whether the commands may still be applied.
    pub(crate) async fn propose(&self, commands: Vec<EncodedCommand>) -> Result<types::Proposed, ProposeError> {
        self.propose_in_term(commands, None).await
    }

    /// Proposes commands in one entry, and waits until this node has applied them. If `term` is given, they are
    /// rejected in any other Raft term.
    pub(crate) async fn propose_in_term(
        &self,
        commands: Vec<EncodedCommand>,
        term: Option<u64>,
    ) -> Result<types::Proposed, ProposeError> {
        // With a full or stalled disk, the proposal would wait indefinitely.
        if !self.can_store() || self.has_second_cluster() {
            return Err(ProposeError::NotLeader);
        }
        self.inner.proposer.propose(commands, term).await
    }

    /// Notes that a follower has forwarded a write, and needs to learn of its commit without delay.
    pub(crate) fn record_forwarded_write(&self) {
        self.inner.piggyback.pause();
    }

    /// The time that the network adds to a request that the leader confirms with a majority. Other nodes need a second
    /// round trip, to the leader.
    pub(crate) fn confirmation_latency(&self) -> Duration {
        let round_trips = if self.is_leader() { 1 } else { 2 };
        self.inner.latency.to_farthest_voter() * round_trips
    }

    /// The state that this node has applied.
    pub(crate) fn replica(&self) -> &Replica {
        &self.inner.replica
    }

    /// The clock that timestamps log entries while this node is the leader.
    pub(crate) fn clock(&self) -> &LogClock {
        &self.inner.clock
    }

    /// Commit latency: the time from a command's arrival at the leader until it was applied.
    pub(crate) fn commits(&self) -> DurationHistogram {
        self.inner.proposer.commit_latency().clone()
    }

    pub(crate) fn log_metrics(&self) -> LogMetrics {
        self.inner.log.metrics()
    }

    pub(crate) fn cluster(&self) -> Uuid {
        self.inner.cluster
    }

    pub(crate) fn node(&self) -> NodeId {
        self.inner.node
    }

    /// This node's addresses, as the other nodes know them.
    pub(crate) fn member(&self) -> &ClusterNode {
        &self.inner.member
    }

    /// The connections to the other nodes.
    pub(crate) fn peers(&self) -> &Peers {
        &self.inner.peers
    }

    /// Every member with its role. No member is reported as leader unless this node is
    /// [in contact with it](Self::has_leader_contact).
    pub(crate) fn members_with_roles(&self) -> Vec<(NodeId, ClusterNode, Role)> {
        self.leadership_and_members().1.into_iter().map(|(id, addresses, _, role)| (id, addresses, role)).collect()
    }

    /// Reads the leadership and the [members](Self::members_with_roles) atomically, so that the reported leader belongs
    /// to the reported term.
    pub(crate) fn leadership_and_members(&self) -> (Leadership, Vec<(NodeId, ClusterNode, NodeKind, Role)>) {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let leader = self.leader_in_contact(&metrics);

        let role = |node: NodeId| {
            if leader == Some(node) {
                Role::Leader
            } else if membership.voter_ids().any(|voter| voter == node) {
                Role::Follower
            } else {
                Role::Learner
            }
        };
        let members = membership.nodes().map(|(node, member)| (*node, member.into(), member.kind, role(*node)));
        (Leadership::from(&*metrics), members.collect())
    }

    /// Waits until the entries that were on disk at the start are known to be committed, and applied.
    pub(crate) async fn recovered(&self) {
        // openraft's `wait_for_recovery` doesn't fit here. It waits until all entries are committed, and under load a
        // follower's last entry never is.
        let on_disk = self.inner.log.state().last().map(LogIndex::get);
        self.wait(|now| now.stopped || (now.committed.is_some() && now.committed >= on_disk.min(now.last))).await;
    }

    /// Waits until the node has [recovered](Self::recovered), and has applied everything that was committed by then.
    pub(crate) async fn caught_up(&self) {
        self.recovered().await;
        let committed = self.leadership().committed;
        let _ = self.progress().wait_for(|progress| progress.index.map(LogIndex::get) >= committed).await;
    }

    /// Watches this node's applied index and message position.
    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.inner.replica.progress()
    }

    /// Offers a snapshot to a node that has lost its store and has purged its log up to `purged`.
    async fn offer_snapshot(&self, purged: Option<LogId>) -> Result<SnapshotOffer, SnapshotError> {
        let Inner { replica, exports, .. } = &*self.inner;
        if replica.read_state(|state| state.applied) >= purged {
            self.checkpoint(purged).await;
        }
        exports.offer_verified(replica, purged).await
    }

    /// Exports everything that this node has applied. It needs disk space only for a checkpoint.
    pub(crate) async fn export(&self, label: BackupLabel) -> Result<VirtualExport, SnapshotError> {
        let replica = &self.inner.replica;
        if !self.checkpoint(replica.read_state(|state| state.applied)).await {
            let why = "the newest messages can't be saved first: the disk is full or stalled";
            return Err(io::Error::new(io::ErrorKind::StorageFull, why).into());
        }

        Ok(disk::exports::export(replica, Some(label), Verification::UpFront).await?.1)
    }

    /// Exports the intact data after [`Self::export`] has found damage, and lists what was left out.
    pub(crate) async fn export_intact(
        &self,
        label: BackupLabel,
    ) -> Result<(VirtualExport, Vec<OmittedRecords>), SnapshotError> {
        Ok(disk::exports::export_intact(&self.inner.replica, label).await?)
    }

    /// Takes a checkpoint unless the store already includes the applied entry `min_id`. The checkpoint goes through
    /// Raft, so the node stops if its store can't be written. Returns `false` if there is no room for a checkpoint, it
    /// takes too long, or Raft has stopped.
    async fn checkpoint(&self, min_id: Option<LogId>) -> bool {
        let Inner { raft, replica, .. } = &*self.inner;
        let deadline = tokio::time::Instant::now() + CHECKPOINT_TIMEOUT;
        // The checkpoint is requested in a loop, because openraft ignores the request while an earlier checkpoint is
        // running, and that one may not include `min_id`.
        while replica.last_checkpoint().applied < min_id {
            if !self.can_store() || !disk::checkpoint::has_room(replica).await || deadline.elapsed() > Duration::ZERO {
                return false;
            }

            if raft.trigger().snapshot().await.is_err() {
                return false;
            }
            let _ = raft.wait(Some(CHECKPOINT_RETRY_AFTER)).metrics(|now| now.snapshot >= min_id, "a checkpoint").await;
        }
        true
    }

    /// Why consensus has stopped by itself, if it has.
    pub(crate) fn fault(&self) -> Option<Fault> {
        let Inner { log, replica, raft, .. } = &*self.inner;
        let log = log.failed().borrow().clone().map(Fault::Log);
        let raft_error = || raft.metrics().borrow_watched().running_state.as_ref().err().map(ToString::to_string);
        log.or_else(|| replica.failure().map(Fault::Checkpoint)).or_else(|| raft_error().map(Fault::Engine))
    }

    pub(crate) async fn shut_down(&self) {
        let _ = self.inner.raft.shutdown().await;
    }
}

/// Timeout of a checkpoint that another node or a backup waits for.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
const CHECKPOINT_RETRY_AFTER: Duration = Duration::from_millis(500);
