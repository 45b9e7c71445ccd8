//! How ephemeral nodes leave the membership: when they ask to, or when they stay silent. No other node leaves in these
//! ways.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ChangeMembers;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::Consensus;
use super::membership::MembershipChangeOutcome;
use super::transport::wire::{AnnounceReply, Expelled};
use super::types::{Membership, NodeKind};
use crate::domain::NodeId;

/// How long a node must have been the leader before it removes a silent node. Until then, the silence may mean that the
/// leader itself was cut off.
const LEADER_TENURE_BEFORE_NODE_REMOVAL: Duration = Duration::from_secs(10);

/// How long a request to leave waits for earlier membership changes. Dozens of nodes may leave at once, and each change
/// may need a flush on a slow disk.
const MEMBERSHIP_LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Tracks how long each ephemeral node has been silent. Followers track this too, so that a new leader doesn't start
/// counting from zero.
#[derive(Debug)]
pub(crate) struct SilentNodeTracker {
    timeout: Duration,
    /// Since when this node has been in contact with a majority as its leader, without a pause.
    leading_since: Option<Instant>,
    /// When each ephemeral node was last heard from, or first seen as a member.
    last_heard_at: BTreeMap<NodeId, Instant>,
}

impl SilentNodeTracker {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { timeout, leading_since: None, last_heard_at: BTreeMap::new() }
    }

    /// Returns the ephemeral nodes that should be removed now. `is_leader` must be false after this process was paused,
    /// since it could hear nothing during the pause.
    pub(super) fn observe(
        &mut self,
        members: &Membership,
        is_leader: bool,
        now: Instant,
        last_contact: impl Fn(NodeId) -> Option<Instant>,
    ) -> BTreeSet<NodeId> {
        self.leading_since = if is_leader { self.leading_since.or(Some(now)) } else { None };

        let last_heard_at = |node: NodeId| {
            let before = self.last_heard_at.get(&node).copied().unwrap_or(now);
            (node, last_contact(node).map_or(before, |last| last.max(before)))
        };
        let ephemeral = members.nodes().filter(|(_, member)| member.kind == NodeKind::Ephemeral);
        self.last_heard_at = ephemeral.map(|(node, _)| last_heard_at(*node)).collect();

        let has_led_long_enough =
            self.leading_since.is_some_and(|since| now - since >= self.timeout.min(LEADER_TENURE_BEFORE_NODE_REMOVAL));
        self.last_heard_at
            .iter()
            .filter(|(_, at)| has_led_long_enough && now - **at >= self.timeout)
            .map(|(node, _)| *node)
            .collect()
    }
}

impl Consensus {
    /// Whether a node is a member, and has joined as an ephemeral one.
    pub(crate) fn is_ephemeral(&self, node: NodeId) -> bool {
        self.kind_of(node) == Some(NodeKind::Ephemeral)
    }

    /// Removes an ephemeral node that is about to stop. A node of any other kind stays a member, and gets
    /// [`AnnounceReply::Done`].
    pub(crate) async fn remove_leaving_node(&self, node: NodeId) -> AnnounceReply {
        // The request waits for the lock instead of failing, because the node may stop before it could retry.
        let Ok(guard) = timeout(MEMBERSHIP_LOCK_TIMEOUT, self.inner.membership_lock.lock()).await else {
            return AnnounceReply::NotLeader { leader: self.remote_leader_address() };
        };

        if self.was_removed(node) {
            return AnnounceReply::Expelled(Expelled::Removed);
        }
        if !self.is_leader() {
            return AnnounceReply::NotLeader { leader: self.remote_leader_address() };
        }
        if !self.is_ephemeral(node) {
            return AnnounceReply::Done;
        }

        match self.change_members_locked(ChangeMembers::RemoveNodes([node].into()), guard).await {
            MembershipChangeOutcome::Done => {
                info!(peer = node.get(), "an ephemeral node has left");
                AnnounceReply::Expelled(Expelled::Removed)
            }
            MembershipChangeOutcome::NotLeader | MembershipChangeOutcome::Retry => {
                AnnounceReply::NotLeader { leader: self.remote_leader_address() }
            }
        }
    }

    /// If this node `is_leader`, removes the ephemeral nodes that have been silent for too long.
    pub(crate) async fn remove_absent_nodes(&self, absences: &mut SilentNodeTracker, is_leader: bool, now: Instant) {
        let last_contact = &self.inner.peers.local().last_contact;
        let mut absent = absences.observe(&self.members(), is_leader, now, |node| last_contact.last(node));
        if absent.is_empty() {
            return;
        }

        // A node isn't removed while it has presence members, so that these users get their full grace period to
        // reconnect elsewhere.
        let with_users: BTreeSet<NodeId> = self.replica().read(|machine| machine.nodes_with_presence().collect());
        absent.retain(|node| !with_users.contains(node));

        if !absent.is_empty()
            && matches!(
                self.change_members(ChangeMembers::RemoveNodes(absent.clone())).await,
                MembershipChangeOutcome::Done
            )
        {
            for node in absent {
                info!(peer = node.get(), "removed an ephemeral node that has stayed silent");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::super::types::RaftNode;
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(300);

    /// Node 1 observes a silent voter, a silent learner, the silent ephemeral node 4, and one that responds. Returns
    /// after how many seconds it removes nodes, and which.
    async fn first_removal(absences: &mut SilentNodeTracker, leads_from: u64) -> (u64, Vec<u64>) {
        let kinds = [NodeKind::Voter, NodeKind::Voter, NodeKind::Learner, NodeKind::Ephemeral, NodeKind::Ephemeral];
        let nodes = (1..).map(NodeId::new).zip(kinds.map(|kind| RaftNode { kind, ..RaftNode::default() }));
        let voters = vec![[1, 2].map(NodeId::new).into()];
        let members = Membership::new(voters, nodes.collect::<BTreeMap<_, _>>()).expect("valid");
        let mut second = 0;
        loop {
            let absent = absences
                .observe(&members, second >= leads_from, Instant::now(), |node| (node.get() == 5).then(Instant::now));
            if !absent.is_empty() {
                return (second, absent.into_iter().map(NodeId::get).collect());
            }
            advance(Duration::from_secs(1)).await;
            second += 1;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_silent_ephemeral_node_is_removed_and_a_leader_change_does_not_reset_its_timeout() {
        for leads_from in [0, 200] {
            assert_eq!(first_removal(&mut SilentNodeTracker::new(TIMEOUT), leads_from).await, (300, vec![4]));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_removal_timeout_of_an_ephemeral_node_is_extended_after_an_outage_or_a_suspension() {
        let mut absences = SilentNodeTracker::new(TIMEOUT);
        assert_eq!(first_removal(&mut absences, 1000).await, (1010, vec![4]));
        advance(TIMEOUT).await;
        assert_eq!(first_removal(&mut absences, 1).await, (11, vec![4]));
    }
}
