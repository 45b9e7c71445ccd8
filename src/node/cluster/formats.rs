//! Which data format versions the other nodes can read, also while they are down.

use std::collections::BTreeMap;

use tokio::time::{Instant, sleep};

use super::status::{FAST_POLL_INTERVAL, POLL_INTERVAL};
use crate::domain::NodeId;
use crate::node::Node;
use crate::node::write::WriteError;
use crate::state::{FormatVersion, Machine};

impl Node {
    /// Waits until it is known of all nodes whether they can read a data format version. Returns those that can't, or of
    /// which nothing is known.
    pub(in crate::node) async fn nodes_not_supporting(&self, format: FormatVersion, deadline: Instant) -> Vec<NodeId> {
        // A node that was just upgraded is asked again soon.
        let upgrade_deadline = deadline.min(Instant::now() + 2 * POLL_INTERVAL);
        loop {
            let (mut older, mut unknown) = (Vec::new(), Vec::new());
            for node in self.other_members() {
                match self.inner.peer_health.format(node) {
                    Some(newest) if newest >= format.get() => {}
                    Some(_) => older.push(node),
                    None => unknown.push(node),
                }
            }
            let next = Instant::now() + FAST_POLL_INTERVAL;
            let gives_up = next >= deadline || !older.is_empty() && next >= upgrade_deadline;
            if gives_up || older.is_empty() && unknown.is_empty() {
                return [older, unknown].concat();
            }
            sleep(FAST_POLL_INTERVAL).await;
        }
    }

    /// Whether some node is known to be unable to read a version.
    pub(in crate::node) fn has_node_older_than(&self, format: FormatVersion) -> bool {
        let is_older = |node| self.inner.peer_health.format(node).is_some_and(|newest| newest < format.get());
        self.inner.consensus.replica().read(Machine::format) < format && self.other_members().any(is_older)
    }

    /// Whether the cluster has ever used a version. Until then, its settings have their defaults everywhere, and a command
    /// that sets a default would raise the version for nothing.
    pub(in crate::node) async fn has_used(&self, format: FormatVersion, deadline: Instant) -> Result<bool, WriteError> {
        let has_used = || self.inner.consensus.replica().read(Machine::format) >= format;
        if !has_used() {
            // Another node may have been the first a moment ago.
            self.read_barrier(deadline).await?;
        }
        Ok(has_used())
    }

    /// The newest version of each other member, as it has last told this node. Saved on disk, and sent to the others.
    pub(super) fn reported_formats(&self) -> BTreeMap<NodeId, u8> {
        self.other_members().filter_map(|node| Some((node, self.inner.peer_health.reported_format(node)?))).collect()
    }

    pub(in crate::node) fn other_members(&self) -> impl Iterator<Item = NodeId> {
        let consensus = &self.inner.consensus;
        consensus.members_with_roles().into_iter().map(|(id, ..)| id).filter(|id| *id != consensus.node())
    }
}
