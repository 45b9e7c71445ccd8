//! Changes of the membership: an operator adds and removes nodes, and the leader carries it out.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, Instant as _};
use tokio::time::sleep;

use super::super::disk::replica::Replica;
use super::super::ephemeral::SilentNodeTracker;
use super::super::membership::next_membership_change;
use super::super::types::{Membership, Metrics, NodeKind, Raft, RaftNode, StoredMembership};
use super::ephemerals::{self, Request};
use super::net::SimNetwork;
use super::world::Process;
use crate::domain::NodeId;

/// How often a leader compares the members with the desired ones.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A leader without a response of a majority for this long has lost contact.
const CONTACT_TIMEOUT: Duration = Duration::from_millis(640);

/// Gives each voter its own address, because reusing a member's address replaces that member.
pub(super) fn member(node: NodeId) -> RaftNode {
    RaftNode { peer: node.to_string(), ..RaftNode::default() }
}

/// Changes the membership to the desired one, while the node is the leader. The real code handles learners and the
/// unfinished changes of a previous leader.
pub(super) async fn manage_membership(node: NodeId, raft: Raft, replica: Replica, net: SimNetwork) {
    let mut absences = SilentNodeTracker::new(ephemerals::TIMEOUT);
    loop {
        sleep(POLL_INTERVAL).await;
        let next = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let members = metrics.membership_config.membership();
            let leads = metrics.current_leader == Some(node)
                && metrics.last_quorum_acked.is_some_and(|acked| acked.into_inner().elapsed() < CONTACT_TIMEOUT);
            let absent =
                absences.observe(members, leads, tokio::time::Instant::now(), |other| net.last_contact(other, node));
            next_membership_change(&metrics)
                .map(|(_, change)| change)
                .or_else(|| next_step(&net.desired_members(), &metrics))
                .or_else(|| (!absent.is_empty()).then_some(ChangeMembers::RemoveNodes(absent)))
                .or_else(|| next_request(&net, members, &replica).filter(|_| leads))
        };
        match next {
            Some(ChangeMembers::RemoveVoters(gone)) if gone.contains(&node) => {
                // The next leader removes it.
                if let Some(successor) = net.desired_members().into_iter().find(|other| *other != node) {
                    let _ = raft.trigger().transfer_leader(successor).await;
                }
            }
            // If it is refused or its outcome unknown, the next round checks again.
            Some(change) => drop(raft.change_membership(change, false).await),
            None => {}
        }
    }
}

/// The next step towards the desired members, if this node is the leader and no other change is in progress.
fn next_step(desired: &BTreeSet<NodeId>, metrics: &Metrics) -> Option<ChangeMembers<NodeId, RaftNode>> {
    metrics.replication.as_ref()?;
    if metrics.membership_config != metrics.committed_membership_config {
        return None;
    }
    let membership = metrics.membership_config.membership();
    let members: BTreeSet<NodeId> = lasting(membership).collect();
    if let Some(joining) = desired.difference(&members).next() {
        return Some(ChangeMembers::AddNodes([(*joining, member(*joining))].into()));
    }
    let leaving = BTreeSet::from([*members.difference(desired).next()?]);
    let is_voter = membership.voter_ids().any(|voter| leaving.contains(&voter));
    Some(if is_voter { ChangeMembers::RemoveVoters(leaving) } else { ChangeMembers::RemoveNodes(leaving) })
}

/// What an ephemeral node waits for.
fn next_request(net: &SimNetwork, members: &Membership, replica: &Replica) -> Option<ChangeMembers<NodeId, RaftNode>> {
    let is_new =
        |node| members.get_node(&node).is_none() && !replica.read_state(|state| state.departed.contains(&node));
    net.requests().into_iter().find_map(|(node, request)| match request {
        Request::Join(member) => is_new(node).then(|| ChangeMembers::AddNodes([(node, member)].into())),
        Request::Leave => members.get_node(&node).map(|_| ChangeMembers::RemoveNodes([node].into())),
    })
}

fn lasting(members: &Membership) -> impl Iterator<Item = NodeId> {
    members.nodes().filter(|(_, member)| member.kind != NodeKind::Ephemeral).map(|(node, _)| *node)
}

impl SimNetwork {
    /// The newest membership that a running node knows to be committed.
    pub(super) fn newest_members(&self) -> Arc<StoredMembership> {
        let committed = |process: Process| process.raft.metrics().borrow_watched().committed_membership_config.clone();
        self.processes().into_iter().map(committed).max_by_key(|stored| *stored.log_id()).unwrap_or_default()
    }

    /// Whether the members, apart from ephemeral ones, are the desired ones, and all of them vote.
    pub(super) fn has_converged(&self) -> bool {
        let (newest, desired) = (self.newest_members(), self.desired_members());
        let membership = newest.membership();
        let is_voter = |node: &NodeId| membership.voter_ids().any(|voter| voter == *node);
        membership.get_joint_config().len() == 1
            && lasting(membership).eq(desired.iter().copied())
            && desired.iter().all(is_voter)
    }
}
