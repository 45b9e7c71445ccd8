//! The cluster's membership: joining, and becoming a voter.
//!
//! A node joins in three idempotent steps: it gets an id, which it saves before anything else; it announces its
//! addresses, and becomes a learner; once it has caught up, the leader makes it a voter, as long as there are fewer
//! than [`VOTERS_MAX`]. A node that has left the membership can never rejoin under its id.
//!
//! A node that has caught up replaces its *predecessors*: older members with the same address, whose disks were lost.
//! It replaces a voter only by becoming a voter itself. An ephemeral node replaces only other ephemeral nodes, since a
//! container may be given the address of any other node.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::type_config::TypeConfigExt;
use tokio::sync::MutexGuard;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};
use uuid::Uuid;

use super::leadership::MAJORITY_TIMEOUT;
use super::transport::wire::{Announce, AnnounceReply, Expelled, Identify, JoinReply};
use super::types::{Membership, Metrics, NodeKind, Raft, RaftNode, TypeConfig};
use super::{Consensus, Peers, ProposeError};
use crate::domain::NodeId;
use crate::rpc::{Channel, Sighting};
use crate::state::{Command, Reply};

/// The maximum number of voters. More voters would make every publish wait for more disks. Learners scale reads
/// instead.
pub(crate) const VOTERS_MAX: usize = 5;

/// Maximum lag, in entries, at which a learner is promoted to voter. It closes such a gap quickly.
pub(super) const CAUGHT_UP_LAG_ENTRIES_MAX: u64 = 64;

/// How often the leader checks whether a learner has caught up.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long to wait for a response at a node's former address, when checking for a duplicate process. Connecting takes
/// several round trips.
const DUPLICATE_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The outcome of a change of the membership.
#[derive(Debug)]
pub(super) enum MembershipChangeOutcome {
    Done,
    NotLeader,
    /// Another change is in progress, or the outcome is unknown: retry.
    Retry,
}

impl Consensus {
    /// Allocates a never-used id for an empty node that wants to join.
    pub(crate) async fn join(&self) -> JoinReply {
        // A sole member with a damaged store admits no node. It couldn't send a snapshot, and as one of two members it
        // could neither restart nor be backed up.
        let needs_snapshot = self.inner.log.state().purged.is_some();
        if needs_snapshot && self.members().nodes().count() == 1 && self.inner.replica.damage().is_some() {
            return JoinReply::NotLeader { leader: None };
        }

        let allocate_id = Command::AllocateNodeId.encode();
        match self.propose(vec![allocate_id]).await {
            Ok(proposed) => match proposed.outcomes.first() {
                Some(Ok(Reply::NodeIdAllocated(node))) => {
                    info!(node = node.get(), "allocated a node id");
                    JoinReply::Accepted { cluster: *self.inner.cluster.as_bytes(), node: *node }
                }
                _ => JoinReply::NotLeader { leader: None },
            },
            // The failed proposal may still have allocated a node id. That id stays unused, which does no harm.
            Err(ProposeError::NotLeader | ProposeError::Unknown | ProposeError::Stopping) => {
                JoinReply::NotLeader { leader: self.remote_leader_address() }
            }
        }
    }

    /// The peer address of the leader, if it is another node.
    pub(super) fn remote_leader_address(&self) -> Option<String> {
        let (node, member) = self.leader()?;
        if node == self.inner.node {
            return None;
        }
        Some(self.inner.peers.address(node).unwrap_or(member.peer))
    }

    /// Records the addresses of a node; one that isn't a member yet becomes a learner. A former member is told to stop
    /// ([`Expelled`]).
    ///
    /// Only the leader changes the membership. While there is no leader, each node records the new address locally. All
    /// nodes may have moved, and they must reach each other to elect a leader.
    pub(crate) async fn announce(&self, announce: Announce) -> AnnounceReply {
        let Announce { node, mut member } = announce;
        if self.was_removed(node) {
            return AnnounceReply::Expelled(Expelled::Removed);
        }

        let is_leader = self.is_leader();
        if !is_leader && self.has_leader_contact() {
            return AnnounceReply::NotLeader { leader: self.remote_leader_address() };
        }

        let members = self.members();
        let peers = &self.inner.peers;
        let known = members.get_node(&node);
        if let Some(known) = known {
            let before = peers.address(node).unwrap_or_else(|| known.peer.clone());
            if let Some(duplicate) = find_duplicate_process(peers, node, &before, &member.peer).await {
                return AnnounceReply::Expelled(duplicate);
            }
            peers.record_announced_address(node, &member.peer);
        }
        if !is_leader {
            return AnnounceReply::NotLeader { leader: None };
        }

        // A known member keeps its kind, since an operator may have promoted it or changed its settings after it
        // joined.
        member.kind = known.map_or(member.kind, |known| known.kind);
        let change = match known {
            Some(known) if *known == member => return AnnounceReply::Done,
            Some(_) if learner_address_conflicts(&members, node, &member) => {
                return AnnounceReply::NotLeader { leader: None };
            }
            Some(_) => ChangeMembers::SetNodes([(node, member.clone())].into()),
            None => ChangeMembers::AddNodes([(node, member.clone())].into()),
        };

        match self.change_members(change).await {
            MembershipChangeOutcome::Done => {
                info!(node = node.get(), peer = member.peer, "node announced its address");
                AnnounceReply::Done
            }
            MembershipChangeOutcome::NotLeader | MembershipChangeOutcome::Retry => {
                AnnounceReply::NotLeader { leader: self.remote_leader_address() }
            }
        }
    }

    /// Keeps the addresses of the members up to date. While this node is the leader, it also makes learners that have
    /// caught up voters, and completes a change that the previous leader began.
    pub(super) async fn manage_membership(self) {
        let metrics = self.inner.raft.metrics();
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            checks.tick().await;
            let members = self.members();
            let addresses = members.nodes().map(|(node, member)| (*node, member.peer.clone())).collect();
            self.inner.peers.set_addresses(addresses);
            if !self.is_leader() && self.has_leader_contact() {
                self.inner.peers.forget_announced_addresses();
            }

            let next = next_membership_change(&metrics.borrow_watched());
            if let Some((description, change)) = next
                && matches!(self.change_members(change).await, MembershipChangeOutcome::Done)
            {
                info!("{description}");
            }
        }
    }

    pub(super) async fn change_members(&self, change: ChangeMembers<NodeId, RaftNode>) -> MembershipChangeOutcome {
        // openraft would refuse a second change and log an error, but it is normal that several nodes join at once.
        let Ok(guard) = self.inner.membership_lock.try_lock() else { return MembershipChangeOutcome::Retry };
        self.change_members_locked(change, guard).await
    }

    pub(super) async fn change_members_locked(
        &self,
        change: ChangeMembers<NodeId, RaftNode>,
        _guard: MutexGuard<'_, ()>,
    ) -> MembershipChangeOutcome {
        // openraft rejects a membership change until a new leader has committed an entry of its own term, so wait for
        // that.
        let may_change = |metrics: &Metrics| {
            let has_committed =
                metrics.cluster_committed.is_some_and(|last| last.leader_id.term == metrics.current_term);
            (has_committed || metrics.current_leader != Some(metrics.id)).then_some(())
        };
        let Ok(Some(())) = TypeConfig::timeout(MAJORITY_TIMEOUT, self.wait_for_metrics(may_change)).await else {
            return MembershipChangeOutcome::Retry;
        };

        match self.inner.raft.change_membership(change, false).await {
            Ok(_) => MembershipChangeOutcome::Done,
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => MembershipChangeOutcome::NotLeader,
            Err(RaftError::APIError(
                error @ (ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::PreconditionFailed(_)),
            )) => {
                warn!(error = &error as &dyn std::error::Error, "can't change the membership yet");
                MembershipChangeOutcome::Retry
            }
            Err(RaftError::Fatal(_)) => MembershipChangeOutcome::Retry,
        }
    }

    /// Whether this node is to become a voter, and the change that makes it one is not yet committed and complete.
    pub(crate) fn is_becoming_voter(&self) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.committed_membership_config.membership();
        let node = self.inner.node;
        members.get_node(&node).is_none()
            || is_joint_consensus(members)
            || awaits_promotion(node, members, metrics.current_leader)
    }

    /// Whether the set of voters is changing, or is about to because a running learner awaits promotion. Until such a
    /// change is complete, it needs a majority of the former voters.
    pub(crate) fn is_changing_voters(&self, is_up: impl Fn(NodeId) -> bool) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.committed_membership_config.membership();
        metrics.membership_config != metrics.committed_membership_config
            || is_joint_consensus(members)
            || members
                .non_write_voter_ids()
                .any(|node| is_up(node) && awaits_promotion(node, members, metrics.current_leader))
    }

    /// The other clusters that have recently called this node or answered at its `--join` addresses. The list is empty
    /// unless this node is the only member of its own cluster.
    pub(crate) fn other_clusters(&self) -> Vec<(Sighting, Uuid)> {
        let mut sightings = self.inner.peers.local().last_contact.sightings();
        if !sightings.is_empty() && !self.is_sole_member() {
            sightings.clear();
        }
        sightings
    }

    /// Whether this node runs alone although it is meant to be a member of another cluster. It must then reject writes,
    /// because that cluster's clients would believe that their cluster had stored them.
    pub(crate) fn has_second_cluster(&self) -> bool {
        self.other_clusters().iter().any(|(sighting, _)| !matches!(sighting, Sighting::ReusedSeed(_)))
    }

    pub(crate) fn is_sole_member(&self) -> bool {
        self.members().nodes().map(|(id, _)| *id).eq([self.inner.node])
    }

    /// Whether `node` was a member and has been removed. Removal is permanent, so a follower can answer this too.
    pub(super) fn was_removed(&self, node: NodeId) -> bool {
        self.inner.replica.read_state(|state| state.departed.contains(&node))
    }

    /// All nodes that have ever been removed from this cluster. A restore or a recovery begins a new cluster.
    pub(crate) fn removed_nodes(&self) -> Vec<NodeId> {
        self.inner.replica.read_state(|state| state.departed.iter().copied().collect())
    }

    /// A member's peer address, as far as this node knows.
    pub(crate) fn member_address(&self, node: NodeId) -> Option<String> {
        let listed = || self.members().get_node(&node).map(|member| member.peer.clone());
        self.inner.peers.address(node).or_else(listed)
    }

    /// The kind of a member, or `None` if `node` is not a member as far as this node knows.
    pub(crate) fn kind_of(&self, node: NodeId) -> Option<NodeKind> {
        let metrics = self.inner.raft.metrics();
        metrics.borrow_watched().membership_config.membership().get_node(&node).map(|member| member.kind)
    }

    pub(super) fn members(&self) -> Membership {
        members(&self.inner.raft)
    }
}

/// The cluster's members, as far as this node knows.
pub(super) fn members(raft: &Raft) -> Membership {
    raft.metrics().borrow_watched().membership_config.membership().clone()
}

/// Probes a node's former address. If another process still runs there, returns the error for a duplicate node id.
pub(super) async fn find_duplicate_process(peers: &Peers, node: NodeId, before: &str, now: &str) -> Option<Expelled> {
    if before == now {
        return None;
    }

    let before = peers.connect(before, Some(node), Channel::Status);
    let peer = before.ask(&Identify, DUPLICATE_PROBE_TIMEOUT).await.ok()?;
    // If the process at the old address advertises the new address, both addresses lead to the same process.
    (peer != now).then_some(Expelled::DuplicateId { address: peer })
}

/// Whether a learner has moved to an address at which another member is still listed. The move must wait until that
/// member has announced its own new address, because the learner could otherwise
/// [replace](older_members_at_same_address) it. Ephemeral nodes are exempt: they replace no permanent member, and
/// simply rejoin if they are replaced.
fn learner_address_conflicts(members: &Membership, node: NodeId, now: &RaftNode) -> bool {
    let is_permanent = |member: &RaftNode| member.kind != NodeKind::Ephemeral;
    members.non_write_voter_ids().any(|learner| learner == node)
        && is_permanent(now)
        && members.nodes().any(|(other, member)| *other != node && is_permanent(member) && member.peer == now.peer)
}

/// The next membership change to make, if this node is the leader and no other change is in progress.
pub(super) fn next_membership_change(metrics: &Metrics) -> Option<(String, ChangeMembers<NodeId, RaftNode>)> {
    let replication = metrics.replication.as_ref()?;
    let last = metrics.last_log_index?;
    if metrics.membership_config != metrics.committed_membership_config {
        return None;
    }

    let membership = metrics.membership_config.membership();
    if is_joint_consensus(membership) {
        // A previous leader left the cluster in joint consensus, where each decision needs both the old and the new
        // majority. Any membership change ends that state, even an empty one.
        let nothing = ChangeMembers::AddVoterIds(BTreeSet::new());
        return Some(("completed a change of voters that a previous leader began".into(), nothing));
    }

    let caught_up = |node: &NodeId| {
        let matched = replication.get(node).and_then(Option::as_ref).map(|matched| matched.index);
        matched.is_some_and(|matched| matched + CAUGHT_UP_LAG_ENTRIES_MAX >= last)
    };
    membership.non_write_voter_ids().filter(caught_up).find_map(|learner| {
        let leader = Some(metrics.id);
        if awaits_promotion(learner, membership, leader) {
            let changes = promotion_changes(learner, membership, leader)?;
            return Some((format!("learner {learner} became a voter"), ChangeMembers::Batch(changes)));
        }

        let (_, replaced) = older_members_at_same_address(learner, membership, leader);
        if replaced.is_empty() {
            return None;
        }
        Some((format!("learner {learner} has replaced its former self"), ChangeMembers::RemoveNodes(replaced)))
    })
}

fn is_joint_consensus(membership: &Membership) -> bool {
    membership.get_joint_config().len() > 1
}

/// Whether a node is a learner that the leader will promote once it has caught up.
fn awaits_promotion(node: NodeId, membership: &Membership, leader: Option<NodeId>) -> bool {
    membership.non_write_voter_ids().any(|learner| learner == node)
        && membership.get_node(&node).is_some_and(|member| member.kind == NodeKind::Voter)
        && promotion_changes(node, membership, leader).is_some()
}

/// The changes that promote a learner to voter and remove the [`older_members_at_same_address`]. Returns `None` if
/// there would be more than [`VOTERS_MAX`] voters.
pub(super) fn promotion_changes(
    learner: NodeId,
    membership: &Membership,
    leader: Option<NodeId>,
) -> Option<Vec<ChangeMembers<NodeId, RaftNode>>> {
    // The learner replaces older members with its address. Voters and learners are removed by different operations: a
    // voter leaves when the change is complete, and a learner at once.
    let (old_voters, old_learners) = older_members_at_same_address(learner, membership, leader);
    if membership.voter_ids().count() - old_voters.len() >= VOTERS_MAX {
        return None;
    }

    let mut changes = vec![ChangeMembers::AddVoterIds(BTreeSet::from([learner]))];
    if !old_voters.is_empty() {
        changes.push(ChangeMembers::RemoveVoters(old_voters));
    }
    if !old_learners.is_empty() {
        changes.push(ChangeMembers::RemoveNodes(old_learners));
    }
    Some(changes)
}

/// The voters and the learners that `node` may replace because they have its address. Only members with lower ids
/// count: a dead node still appears caught up for a while, and must not replace its successor.
fn older_members_at_same_address(
    node: NodeId,
    membership: &Membership,
    leader: Option<NodeId>,
) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
    let Some(own) = membership.get_node(&node) else { return Default::default() };
    let may_replace = |other: &RaftNode| own.kind != NodeKind::Ephemeral || other.kind == NodeKind::Ephemeral;
    membership
        .nodes()
        .filter(|(id, other)| **id < node && Some(**id) != leader && other.peer == own.peer && may_replace(other))
        .map(|(id, _)| *id)
        .partition(|id| membership.voter_ids().any(|voter| voter == *id))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::super::types::{LogId, StoredMembership};
    use super::*;

    fn log_id(index: u64) -> LogId {
        LogId { leader_id: 1.into(), index }
    }

    fn ids<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
        ids.map(NodeId::new).into()
    }

    /// From an address, which the node's flag may follow.
    fn member(text: &str) -> RaftNode {
        let (peer, kind) = match text.split_once(" --") {
            None => (text, NodeKind::Voter),
            Some((peer, "learner")) => (peer, NodeKind::Learner),
            Some((peer, _)) => (peer, NodeKind::Ephemeral),
        };
        RaftNode { peer: peer.to_owned(), client: String::new(), kind }
    }

    /// The next change of the leader, node 1. Each node has an id, an address, and how many of 1,000 entries it has.
    fn next<const C: usize, const N: usize>(
        voters: [BTreeSet<NodeId>; C],
        nodes: [(u64, &str, u64); N],
    ) -> Option<ChangeMembers<NodeId, RaftNode>> {
        let members = nodes.map(|(node, peer, _)| (NodeId::new(node), member(peer)));
        let membership = Membership::new(voters.into(), BTreeMap::from(members)).expect("valid");
        let stored = Arc::new(StoredMembership::new(Some(log_id(1)), membership));
        let mut metrics = Metrics::new_initial(NodeId::new(1));
        metrics.membership_config = stored.clone();
        metrics.committed_membership_config = stored;
        metrics.last_log_index = Some(1_000);
        let matched = nodes.map(|(node, _, matched)| (NodeId::new(node), Some(log_id(matched))));
        metrics.replication = Some(matched.into());
        next_membership_change(&metrics).map(|(_, change)| change)
    }

    #[test]
    fn a_learner_becomes_a_voter_once_it_has_caught_up() {
        let nodes = |matched| [(1, "a", 1_000), (2, "b", matched)];
        assert_eq!(next([ids([1])], nodes(900)), None);
        let add = ChangeMembers::Batch(vec![ChangeMembers::AddVoterIds(ids([2]))]);
        assert_eq!(next([ids([1])], nodes(990)), Some(add));
    }

    #[test]
    fn a_node_that_joined_as_a_learner_is_not_promoted_automatically() {
        assert_eq!(next([ids([1])], [(1, "a", 1_000), (2, "b --learner", 1_000)]), None);
    }

    #[test]
    fn at_the_same_address_a_learner_replaces_any_learner_but_an_ephemeral_node_only_an_ephemeral_one() {
        let with =
            |old, new, matched| next([ids([1, 2])], [(1, "a", 1_000), (2, "b", 0), (3, old, 1_000), (4, new, matched)]);
        let [learner, ephemeral] = ["c --learner", "c --ephemeral"];
        for (old, new) in [(learner, learner), (ephemeral, learner), (ephemeral, ephemeral)] {
            assert_eq!(with(old, new, 1_000), Some(ChangeMembers::RemoveNodes(ids([3]))), "{old}, {new}");
            assert_eq!(with(old, new, 0), None, "the new one has not caught up");
        }
        assert_eq!(with(learner, ephemeral, 1_000), None);
        assert_eq!(with("b --learner", "b --ephemeral", 1_000), None, "the voter stays");
    }

    #[test]
    fn a_lost_voter_is_replaced_even_if_other_learners_wait_for_promotion() {
        let five = [(1, "a", 1_000), (2, "b", 1_000), (3, "c", 1_000), (4, "d", 1_000), (5, "e", 0)];
        let [a, b, c, d, e] = five;
        let voters = ids([1, 2, 3, 4, 5]);
        let waits = (6, "f", 1_000);
        assert_eq!(next([voters.clone()], [a, b, c, d, e, waits]), None);
        let change = next([voters], [a, b, c, d, e, waits, (7, "e", 1_000)]);
        let replace = [ChangeMembers::AddVoterIds(ids([7])), ChangeMembers::RemoveVoters(ids([5]))];
        assert_eq!(change, Some(ChangeMembers::Batch(replace.into())));
    }

    #[test]
    fn a_learner_cannot_move_to_an_address_still_listed_for_another_permanent_member() {
        let nodes =
            [(1, "a"), (2, "b"), (3, "c"), (4, "e --ephemeral")].map(|(node, peer)| (NodeId::new(node), member(peer)));
        let members = Membership::new(vec![ids([1, 2])], BTreeMap::from(nodes)).expect("valid");
        let learner_address_conflicts =
            |node, peer| learner_address_conflicts(&members, NodeId::new(node), &member(peer));
        assert!(learner_address_conflicts(3, "a"));
        assert!(!learner_address_conflicts(3, "d") && !learner_address_conflicts(3, "c"));
        assert!(!learner_address_conflicts(2, "a"), "voters may swap their addresses");
        assert!(!learner_address_conflicts(3, "e") && !learner_address_conflicts(4, "a --ephemeral"));
    }

    #[test]
    fn a_joint_consensus_is_completed_before_any_other_membership_change() {
        let nodes = [(1, "a", 1_000), (2, "b", 1_000), (3, "c", 0), (4, "c", 1_000), (5, "d", 1_000)];
        let change = next([ids([1, 2, 3]), ids([1, 2, 4])], nodes);
        assert_eq!(change, Some(ChangeMembers::AddVoterIds(BTreeSet::new())));
    }
}
