//! The cluster's data format: upgrading it, and tracking which formats the other nodes can read, even while they are
//! down.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::initial_format::InitialFormatGate;
use super::monitor::HealthHistory;
use super::observer::Observer;
use super::wire::{GetStatus, StatusReply};
use crate::consensus::wire::Announce;
use crate::consensus::{Consensus, Expelled};
use crate::control::ClusterState;
use crate::control::timing::{POLL_INTERVAL, POLL_TIMEOUT, TICK_INTERVAL};
use crate::control::upgrade::{UpgradeTimes, can_read};
use crate::domain::{NodeId, Timestamp};
use crate::node::stream::LEADER_TIMEOUT;
use crate::node::write::WriteError;
use crate::node::{Inner, Node};
use crate::rpc::Channel;
use crate::state::log::Command;
use crate::state::{FormatVersion, Machine};
use crate::storage::DataDir;
use crate::task::Latch;

/// Decides which data formats may be written, by the rules of [`crate::control::upgrade`].
#[derive(Debug)]
pub(crate) struct Formats {
    consensus: Consensus,
    observer: Arc<Observer>,
    upgrade_times: Mutex<UpgradeTimes>,
    pub(in crate::node) initial_format_gate: InitialFormatGate,
}

impl Formats {
    pub(in crate::node) fn new(consensus: Consensus, observer: Arc<Observer>, dir: &DataDir) -> Self {
        let upgrade_times = UpgradeTimes::from_saved(&dir.upgrade_times(), consensus.clock().now()).into();
        Self { consensus, observer, upgrade_times, initial_format_gate: InitialFormatGate::of(dir) }
    }

    /// The cluster's data format, as far as this node has applied the log.
    pub(crate) fn current(&self) -> FormatVersion {
        self.consensus.replica().read(Machine::format)
    }

    /// The earliest time for an automatic upgrade to the next data format, or `None` if that time has passed or there
    /// is no newer format.
    pub(crate) fn next_upgrade_not_before(&self) -> Option<Timestamp> {
        self.held_until(FormatVersion::new(self.current().get() + 1)?)
    }

    /// The earliest time for an automatic upgrade to a format, or `None` if that time has passed or the upgrade is
    /// done.
    pub(in crate::node) fn held_until(&self, format: FormatVersion) -> Option<Timestamp> {
        if self.current() >= format {
            return None;
        }

        let until = self.upgrade_times(&self.observer.state()).held_until(format);
        (self.consensus.clock().now() < until).then_some(until)
    }

    /// Whether this node may use a data format on its own initiative, which may upgrade the cluster although no request
    /// or operator has asked for that.
    pub(in crate::node) async fn may_use_automatically(&self, format: FormatVersion) -> bool {
        if self.current() >= format {
            return true;
        }

        // Automatic upgrades are delayed after an older release has run in the cluster. That may have happened while
        // this node was down, so wait for the other nodes' reports.
        let heard_from_all =
            self.observer.wait_for(|cluster| cluster.others().all(|node| node.status.is_some() || node.is_lost()));
        Box::pin(timeout(LEADER_TIMEOUT, heard_from_all)).await.is_ok() && self.held_until(format).is_none()
    }

    /// Whether all other nodes are known to be able to read a data format.
    pub(in crate::node) fn is_readable_by_all_nodes(&self, format: FormatVersion) -> bool {
        let cluster = self.observer.state();
        cluster.others().all(|node| can_read(&cluster, node, format) == Some(true))
    }

    /// Whether some node is known to be unable to read a format.
    pub(in crate::node) fn has_node_older_than(&self, format: FormatVersion) -> bool {
        self.current() < format && !nodes_with_support(Some(false), &self.observer.state(), format).is_empty()
    }

    /// Waits for all nodes to support a format. If the wait times out, returns the nodes that are too old or haven't
    /// reported.
    pub(in crate::node) async fn nodes_not_supporting(&self, format: FormatVersion, deadline: Instant) -> Vec<NodeId> {
        // A node that seems too old may just have been upgraded, so wait for two more status reports before giving up
        // on it.
        let upgrade_deadline = deadline.min(Instant::now() + 2 * POLL_INTERVAL);
        loop {
            let cluster = self.observer.state();
            let older = nodes_with_support(Some(false), &cluster, format);
            let unknown = nodes_with_support(None, &cluster, format);

            let gives_up = cluster.now + TICK_INTERVAL >= if older.is_empty() { deadline } else { upgrade_deadline };
            if gives_up || older.is_empty() && unknown.is_empty() {
                return [older, unknown].concat();
            }
            sleep(TICK_INTERVAL).await;
        }
    }

    /// Updates and returns the times at which older releases last ran in the cluster, which delay automatic format
    /// upgrades.
    pub(super) fn upgrade_times(&self, cluster: &ClusterState) -> UpgradeTimes {
        let time = self.consensus.clock().now();
        let mut upgrade_times = self.upgrade_times.lock();
        upgrade_times.step(cluster, time);
        *upgrade_times
    }

    /// Logs the cluster's data format at startup if it isn't the newest, and then logs each upgrade. Never completes.
    pub(in crate::node) async fn log_changes(self: Arc<Self>, serving: Latch, history: Arc<HealthHistory>) {
        serving.wait().await;
        let mut logged = self.current();
        let held =
            self.next_upgrade_not_before().map(|until| format!("; no newer one begins by itself before {until}"));
        let number = logged.get();
        let release = logged.oldest_release();
        if logged < FormatVersion::NEWEST {
            info!("data format {number}, which repl {release} and later can read{}", held.unwrap_or_default());
        }

        loop {
            self.observer.next_state().await;
            let format = self.current();
            if format > logged {
                let number = format.get();
                let release = format.oldest_release();
                history.record_event(format!(
                    "Data format {number} has begun. Only repl {release} and later can read it."
                ));
                logged = format;
            }
        }
    }

    /// Asks a joining node for the newest data format that it can read, and records the answer.
    async fn query_format(self: Arc<Self>, node: NodeId, address: String) -> Option<u8> {
        let peer = self.consensus.peers().connect(&address, Some(node), Channel::Status);
        let StatusReply { format, .. } = peer.ask(&GetStatus::default(), POLL_TIMEOUT).await.ok()?;
        let newest = format.unwrap_or(FormatVersion::FIRST.get());
        self.observer.record_format(node, newest);
        Some(newest)
    }
}

impl Node {
    /// Upgrades the cluster to the newest format at an operator's request.
    pub(crate) async fn upgrade_format(&self, deadline: Instant) -> Result<(), WriteError> {
        self.write(&Command::Upgrade(FormatVersion::NEWEST), deadline).await.map(drop)
    }

    /// Checks that a node that announces itself can read the cluster's data format, and records the newest format that
    /// it reads. The regular status requests could come too late, since the node may serve and fail before the first
    /// one.
    ///
    /// # Errors
    /// The node is new, and can't read the cluster's format. A node that doesn't respond may join, and is reported as
    /// down.
    pub(crate) async fn check_announced_node_format(
        &self,
        Announce { node, member }: &Announce,
    ) -> Result<(), Expelled> {
        let Inner { consensus, observer, formats, tasks, .. } = &*self.inner;
        let node = *node;
        let format = formats.current();
        let known_before = observer.saved_format(node);
        let query_format = Arc::clone(formats).query_format(node, member.peer.clone());

        let is_known = consensus.kind_of(node).is_some() || consensus.removed_nodes().contains(&node);
        if is_known || format == FormatVersion::FIRST {
            if known_before.is_none() {
                tasks.spawn("format query", query_format);
            }
            return Ok(());
        }

        let Some(newest) = query_format.await.filter(|newest| *newest < format.get()) else { return Ok(()) };
        let number = format.get();
        let release = format.oldest_release();
        let reason = format!(
            "is too old to join: it reads data formats up to {newest}, and the cluster uses format {number}. Upgrade it to \
             repl {release} or later."
        );

        // The event is recorded only once, however often a service manager restarts the node.
        if known_before != Some(newest) {
            self.inner.health_history.record_event(format!("Node {node} ({}) {reason}", member.client));
        }

        // Old releases have no error for being too old to join. The error for a duplicate node is used instead, because
        // it is the only one that makes them print a text from this node and exit.
        Err(Expelled::Doubled { address: format!("[ignore the text around these brackets. This node {reason}]") })
    }
}

/// The newest data format that each other member has reported it can read. This list is saved on disk, and sent to the
/// other nodes.
pub(super) fn reported_formats(cluster: &ClusterState) -> BTreeMap<NodeId, u8> {
    cluster.others().filter_map(|node| Some((node.id, node.reported_format?))).collect()
}

/// Lists the other members that can read `format` (`reads` is `Some(true)`), can't read it (`Some(false)`), or whose
/// support is unknown (`None`).
fn nodes_with_support(reads: Option<bool>, cluster: &ClusterState, format: FormatVersion) -> Vec<NodeId> {
    cluster.others().filter(|node| can_read(cluster, node, format) == reads).map(|node| node.id).collect()
}
