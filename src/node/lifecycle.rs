//! Startup and shutdown of a node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thiserror::Error;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, error, info};
use uuid::Uuid;

use super::cluster::bootstrap::{self, Bootstrap};
use super::cluster::capacity::Capacity;
use super::cluster::drain::Drain;
use super::cluster::join::join;
use super::cluster::monitor::Monitor;
use super::cluster::readiness::Rollout;
use super::cluster::seeds::resolve;
use super::cluster::status::PeerHealth;
use super::migration::StreamMigrations;
use super::presence::LocalPresence;
use super::stream::FrameCache;
use super::write::forward::Forwarder;
use super::{Inner, Node, Role, Settings, ticker};
use crate::broker::{Broker, BrokerOptions};
use crate::consensus::{
    CheckpointOptions, ClusterNode, Consensus, Expelled, Fault, Leadership, Options, Peers, RecoveryError, StartError,
    recover,
};
use crate::domain::{Epoch, NodeId};
use crate::rpc::Endpoint;
use crate::state::Machine;
use crate::state::log::Command;
use crate::storage::{BootstrapPlanFile, DataDir, DataDirError, Identity, Log, LogError, LogOptions, Space};

/// The node can't start.
#[derive(Debug, Error)]
pub enum NodeError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("the log can't be opened")]
    Log(#[from] LogError),
    /// The log is missing, and with it what this node has acknowledged.
    #[error(
        "{} belongs to node {node}, but has no log: what the node acknowledged is lost here. Start it with an empty data \
         directory, so that it joins under a new id", dir.display()
    )]
    LogMissing { dir: PathBuf, node: NodeId },
    /// There is a log, but no identity file. Under a new identity, the log would count as a different history.
    #[error(
        "{} holds a node's log or state, but its node.json is gone: restore that file, or start the node with an empty \
         data directory, so that it joins under a new id", dir.display()
    )]
    IdentityMissing { dir: PathBuf },
    /// The node belongs to one cluster, but is configured to join another.
    #[error(
        "{} belongs to cluster {own}, but --join leads to cluster {other} ({seed}): to join that one, choose another \
         --data-dir; to keep the node in its current cluster, leave out --join", dir.display()
    )]
    OtherCluster {
        dir: PathBuf,
        own: Uuid,
        other: Uuid,
        /// The peer address of a node of the other cluster.
        seed: String,
    },
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("stopped before the node had joined its cluster")]
    Stopped,
}

/// The id of a cluster's first node.
const FIRST_NODE: NodeId = NodeId::new(1);

/// How often the leader looks for expired messages and idempotency keys.
const TICK_INTERVAL: Duration = Duration::from_millis(500);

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
        let dir = DataDir::open(&settings.data_dir)?;
        // Opening the log and the store takes some space. Released versions left a snapshot, as large as the store.
        let _ = std::fs::remove_dir_all(dir.export_dir());
        Space::of(dir.path()).into_iter().for_each(|space| dir.ballast().adjust(space));
        let log_options = log_options(&settings.checkpoint);
        let endpoint = settings.unidentified_endpoint(tasks.clone(), stop.clone());
        let unidentified = Peers::new(endpoint.clone());
        let stored_identity = dir.identity()?;
        let identity = match stored_identity {
            Some(identity) if is_empty(&dir.log_dir()) => {
                return Err(NodeError::LogMissing { dir: settings.data_dir, node: identity.node });
            }
            Some(identity) => {
                let own = identity.cluster;
                let found = stop.run_until_cancelled(bootstrap.other_cluster(&settings.join, &unidentified, own));
                if let Some((seed, other)) = found.await.ok_or(NodeError::Stopped)? {
                    return Err(NodeError::OtherCluster { dir: settings.data_dir, own, other, seed });
                }
                identity
            }
            None => {
                // Created before the identity, since an identity without a log means that the log was lost.
                let log = Log::open(&dir.log_dir(), log_options.clone())?;
                if !log.state().is_blank() || dir.state_dir().exists() {
                    return Err(NodeError::IdentityMissing { dir: settings.data_dir });
                }
                drop(log);
                let identity = if settings.join.is_empty() {
                    Identity { cluster: Uuid::new_v4(), node: FIRST_NODE }
                } else {
                    bootstrap.enable();
                    let identity = bootstrap_or_join(&settings, &bootstrap, &unidentified, dir.plan_file());
                    stop.run_until_cancelled(identity).await.ok_or(NodeError::Stopped)??
                };
                dir.write_identity(&identity)?;
                bootstrap.joined(identity.cluster);
                identity
            }
        };
        let Identity { cluster, node } = identity;
        let peers = Peers::new(Endpoint { cluster: Some(cluster), node: Some(node), ..endpoint });
        let log = Log::open(&dir.log_dir(), log_options)?;
        // An empty log in a cluster with other nodes: the node must not bootstrap the cluster again, or vote twice.
        if log.state().is_blank() && !dir.peers().is_empty() {
            return Err(NodeError::LogMissing { dir: settings.data_dir, node });
        }
        // Ignore a bootstrap plan (cluster id and initial voters) of another cluster.
        let plan = bootstrap::read_plan(&dir.plan_file())?.filter(|plan| plan.cluster == *cluster.as_bytes());
        let initial_members: Option<BTreeMap<NodeId, ClusterNode>> = match &plan {
            Some(plan) => Some(plan.nodes().collect()),
            None => (node == FIRST_NODE).then(|| [(node, settings.member.clone())].into()),
        };
        let has_joined = stored_identity.is_none() && initial_members.is_none();
        let repair_peers: Vec<String> = dir.peers().into_iter().chain(resolve(&settings.join).await).collect();
        let recovered = recover(log, &dir.state_dir(), &dir.incoming_dir(), &peers, &repair_peers).await?;

        // Identifies this cluster's history in the cursors of clients.
        let epoch = Epoch::from_seed(*cluster.as_bytes());
        // The local fan-out to subscribers. Consensus hands it applied messages through `sink`.
        let (broker, sink, timer) = Broker::new(epoch, BrokerOptions::default());
        tasks.spawn_on(stop.clone().run_until_cancelled_owned(timer.run()), &settings.fan_out);
        let options = Options {
            cluster,
            node,
            member: settings.member.clone(),
            peers,
            timing: settings.timing,
            // For idempotency keys.
            key_window: settings.key_window,
            quotas: settings.quotas,
            checkpoint: settings.checkpoint,
            export_dir: dir.export_dir(),
            incoming_dir: dir.incoming_dir(),
        };
        let consensus = Consensus::start(options, recovered, sink, initial_members, &tasks, stop.clone()).await?;
        // Now that the log has its first entry, the plan is no longer needed.
        if let Some(plan) = plan {
            let others = plan.nodes().filter(|(id, _)| *id != node);
            dir.save_peers(&others.map(|(_, member)| member.peer).collect::<Vec<_>>())?;
        }
        dir.plan_file().remove()?;
        let (forwarder, forwarding) = Forwarder::new(consensus.clone());
        tasks.spawn(stop.clone().run_until_cancelled_owned(forwarding));
        let rollout = Rollout::new(has_joined && !settings.member.is_permanent_learner());
        let inner = Inner {
            streams: Arc::default(),
            frame_cache: FrameCache::default(),
            settings,
            epoch,
            consensus,
            forwarder,
            broker,
            peer_health: PeerHealth::new(dir.formats()),
            rollout,
            capacity: Capacity::default(),
            keys_max: u64::MAX.into(),
            sender_patterns: OnceLock::new(),
            pacing: Default::default(),
            monitor: Monitor::default(),
            presence: LocalPresence::default(),
            return_times: Default::default(),
            presence_reports: Default::default(),
            mercure_index: Default::default(),
            dir,
            serving: CancellationToken::new(),
            drain: Drain::new(&stop),
            // Moves SSE clients to other nodes.
            migrations: StreamMigrations::default(),
            expelled: OnceLock::new(),
            tasks,
            stop,
        };
        let node = Self { inner: Arc::new(inner) };
        node.inner.tasks.spawn(node.clone().poll_peers());
        node.inner.tasks.spawn(node.clone().catch_up());
        node.inner.tasks.spawn(node.clone().announce());
        node.inner.tasks.spawn(node.clone().tick());
        node.inner.tasks.spawn(node.clone().report_presence());
        node.inner.tasks.spawn(node.clone().expire_members());
        node.inner.tasks.spawn(node.clone().move_members_when_isolated());
        node.inner.tasks.spawn(node.clone().watch_leadership());
        let stop = &node.inner.stop;
        node.inner.tasks.spawn(stop.clone().run_until_cancelled_owned(node.clone().watch_space()));
        node.inner.tasks.spawn(stop.clone().run_until_cancelled_owned(node.clone().scrub()));
        node.inner.tasks.spawn(stop.clone().run_until_cancelled_owned(node.clone().keep_house()));
        node.inner.tasks.spawn(stop.clone().run_until_cancelled_owned(node.clone().repair()));
        Ok(node)
    }

    pub(super) fn has_started_serving(&self) -> bool {
        // The token is a latch: cancelling it sets the flag.
        self.inner.serving.is_cancelled()
    }

    /// Whether the node is stopping, or draining before that.
    pub(super) fn is_stopping(&self) -> bool {
        self.inner.stop.is_cancelled() || self.inner.drain.has_begun()
    }

    /// Why the cluster no longer accepts this node, if so: it was removed, or its id is in use twice.
    #[must_use]
    pub fn expelled(&self) -> Option<&Expelled> {
        self.inner.expelled.get()
    }

    /// The fatal error that has stopped this node, if any.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        self.inner.consensus.fault()
    }

    /// Shuts down Raft on this node. The caller then cancels `stop` and waits for the tasks.
    pub async fn shut_down(&self) {
        self.inner.consensus.shut_down().await;
    }

    /// Waits until the node serves streams. `false` if it is stopped first.
    pub async fn wait_until_serving(&self) -> bool {
        tokio::select! {
            () = self.inner.serving.cancelled() => true,
            () = self.inner.stop.cancelled() => false,
        }
    }

    /// Allows streams once everything committed before startup is applied, so that they don't get replayed entries.
    async fn catch_up(self) {
        let caught_up = async {
            self.inner.consensus.recovered().await;
            let committed = self.inner.consensus.leadership().committed;
            let mut progress = self.inner.consensus.progress();
            let _ = progress.wait_for(|progress| progress.index.map(|index| index.get()) >= committed).await;
        };
        if self.inner.stop.run_until_cancelled(caught_up).await.is_some() {
            info!(node = self.inner.consensus.node().get(), "serving");
            self.inner.serving.cancel();
        }
    }

    /// While this node is the leader, proposes a tick, which advances the state machine's time, whenever something has
    /// expired.
    async fn tick(self) {
        let consensus = &self.inner.consensus;
        let mut ticks = ticker(TICK_INTERVAL);
        while self.inner.stop.run_until_cancelled(ticks.tick()).await.is_some() {
            // Read on every node, even if nothing expires: this is how jumps of the system clock are detected.
            let now = consensus.clock().now();
            let due = consensus.replica().read(Machine::next_expiry).is_some_and(|at| at <= now);
            if consensus.is_leader() && due {
                // If it fails, the next tick tries again.
                let _ = consensus.replicate(vec![Command::Tick.encode()]).await;
            }
        }
    }

    /// Why the leader of a term was replaced. Unknown to learners: only voters are notified of a leadership transfer.
    fn why_replaced(&self, leader: NodeId, term: u64) -> Option<&'static str> {
        let consensus = &self.inner.consensus;
        let is_voter = consensus
            .members_with_roles()
            .iter()
            .any(|(id, _, role)| *id == consensus.node() && *role != Role::Learner);
        match () {
            () if consensus.was_transferred(term) => Some("handed it over"),
            () if leader == consensus.node() => Some("lost contact with the majority"),
            () => is_voter.then_some("stopped responding"),
        }
    }

    /// Logs changes of leadership, and stops the node if Raft has stopped, usually after an I/O error.
    async fn watch_leadership(self) {
        let consensus = &self.inner.consensus;
        let mut known = Leadership::default();
        // The last leader, and its term.
        let mut former = None;
        let watch = async {
            loop {
                let is_running = consensus.leadership_changed(&known).await;
                let now = consensus.leadership();
                if !is_running || now.stopped {
                    return;
                }
                let (node, term) = (consensus.node().get(), now.term);
                match now.leader {
                    Some(leader) if leader == consensus.node() => info!(node, term, "became leader"),
                    Some(leader) => info!(node, term, leader = leader.get(), "following"),
                    None => debug!(node, term, "no leader"),
                }
                if let Some(leader) = now.leader
                    && let Some((from, term)) = former.replace((leader, term))
                    && from != leader
                    && self.has_started_serving()
                {
                    let reason = self.why_replaced(from, term).map(|reason| format!(": node {from} {reason}"));
                    self.record_event(format!(
                        "Leadership moved from node {from} to node {leader}{}.",
                        reason.unwrap_or_default()
                    ));
                }
                known = now;
            }
        };
        self.inner.stop.run_until_cancelled(watch).await;
        if !self.inner.stop.is_cancelled() {
            let fault = self.fault();
            let error = fault.as_ref().map(|fault| fault as &dyn std::error::Error);
            error!(error, "disk or consensus failed, stopping");
            self.inner.stop.cancel();
        }
    }
}

/// Bootstraps a cluster together with other new nodes, or joins an existing one.
async fn bootstrap_or_join(
    settings: &Settings,
    bootstrap: &Bootstrap,
    peers: &Peers,
    plan: BootstrapPlanFile,
) -> Result<Identity, NodeError> {
    let plan = bootstrap.run(&settings.join, peers, plan).await?;
    match plan.and_then(|plan| bootstrap::identity(&plan, &settings.member)) {
        Some(identity) => Ok(identity),
        None => Ok(join(peers, &settings.join, &settings.member).await),
    }
}

/// Whether a directory is empty or missing.
pub(super) fn is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).map_or(true, |mut entries| entries.next().is_none())
}

/// The log is purged by whole segments, so they are no larger than what one checkpoint covers.
fn log_options(checkpoint: &CheckpointOptions) -> LogOptions {
    let default = LogOptions::default();
    LogOptions { segment_bytes: default.segment_bytes.min(checkpoint.bytes), ..default }
}
