//! Changes of the membership: an operator adds and removes nodes, and the leader carries it out.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use super::super::membership::next_change;
use super::super::types::{ClusterNode, Metrics, Raft};
use super::net::SimNetwork;
use super::world::Process;
use crate::domain::NodeId;

/// How often a leader compares the members with the desired ones.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Gives each node its own address, because reusing a member's address replaces that member.
pub(super) fn member(node: NodeId) -> ClusterNode {
    ClusterNode { peer: node.to_string(), ..ClusterNode::default() }
}

/// Changes the membership to the desired one, while the node is the leader. The real code handles learners and the
/// unfinished changes of a previous leader.
pub(super) async fn manage_membership(node: NodeId, raft: Raft, net: SimNetwork) {
    loop {
        sleep(POLL_INTERVAL).await;
        let next = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            next_change(&metrics).map(|(_, change)| change).or_else(|| next_step(&net.desired_members(), &metrics))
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
fn next_step(desired: &BTreeSet<NodeId>, metrics: &Metrics) -> Option<ChangeMembers<NodeId, ClusterNode>> {
    metrics.replication.as_ref()?;
    if metrics.membership_config != metrics.committed_membership_config {
        return None;
    }
    let membership = metrics.membership_config.membership();
    let members: BTreeSet<NodeId> = membership.nodes().map(|(node, _)| *node).collect();
    if let Some(joining) = desired.difference(&members).next() {
        return Some(ChangeMembers::AddNodes([(*joining, member(*joining))].into()));
    }
    let leaving = BTreeSet::from([*members.difference(desired).next()?]);
    let is_voter = membership.voter_ids().any(|voter| leaving.contains(&voter));
    Some(if is_voter { ChangeMembers::RemoveVoters(leaving) } else { ChangeMembers::RemoveNodes(leaving) })
}

impl SimNetwork {
    /// Whether the members are the desired ones, and all of them vote.
    pub(super) fn has_converged(&self) -> bool {
        let newest = |process: Process| process.raft.metrics().borrow_watched().committed_membership_config.clone();
        let newest = self.processes().into_iter().map(newest).max_by_key(|stored| *stored.log_id());
        newest.is_some_and(|stored| {
            let membership = stored.membership();
            let is_voter = |node: &NodeId| membership.voter_ids().any(|voter| voter == *node);
            let desired = self.desired_members();
            membership.get_joint_config().len() == 1
                && membership.nodes().map(|(node, _)| *node).eq(desired.iter().copied())
                && desired.iter().all(is_voter)
        })
    }
}
