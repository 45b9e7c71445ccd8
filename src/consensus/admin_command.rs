//! Admin commands: promote a learner, remove a node, transfer leadership.
//!
//! The leader executes them. They are idempotent: a command that is already done succeeds. One that would leave the
//! cluster without a majority is refused.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use openraft::{ChangeMembers, Instant as _};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::time::timeout;
use tracing::info;

use super::membership::{CAUGHT_UP_LAG_ENTRIES_MAX, MembershipChangeOutcome, VOTERS_MAX, promotion_changes};
use super::timing::runtime::RaftInstant;
use super::types::{Metrics, NodeKind, RaftNode, TypeConfig};
use super::{Consensus, Role};
use crate::domain::{NodeId, majority};

/// An operator's command to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AdminCommand {
    /// Makes a learner a voter.
    Promote { node: NodeId },
    /// Removes a node permanently, whether or not it is running.
    Remove {
        node: NodeId,
        /// Removes the node even if fewer than a majority of the remaining voters respond. Nothing can then be written
        /// until enough of them do.
        force: bool,
    },
    /// Makes another voter the leader; without `to`, the one with the most entries.
    TransferLeader { to: Option<NodeId> },
    /// Sends the clients of a node to other nodes, and stops it.
    Drain { node: NodeId },
}

/// Why a command was refused. Nothing has changed, except that the outcome may be unknown after `Busy`, and the command
/// itself may have moved the leadership before `NotLeader`.
#[derive(Clone, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AdminCommandRefused {
    #[error("this node is not the leader")]
    NotLeader,
    #[error("no member of the cluster has the id {node}")]
    UnknownNode { node: NodeId },
    #[error("node {node} is the only voter")]
    LastVoter { node: NodeId },
    /// Removing the node would leave `voters` voters, of which fewer than a majority respond to the leader.
    #[error("without node {node}, only {answering} of {voters} voters would be reachable")]
    QuorumAtRisk { node: NodeId, voters: usize, answering: usize },
    #[error("the cluster already has {VOTERS_MAX} voters")]
    VotersFull,
    /// The node lags behind the leader's log, or doesn't respond.
    #[error("node {node} has not caught up with the leader")]
    NotCaughtUp { node: NodeId },
    /// Only a voter can be the leader, and an ephemeral node can't become one.
    #[error("node {node} is a learner")]
    NotVoter { node: NodeId },
    #[error("no other voter is reachable")]
    NoSuccessor,
    /// Another change is in progress, or the outcome of this one is unknown.
    #[error("the membership is being changed")]
    Busy,
}

/// How long a command waits for a membership change to commit. The change itself continues after the timeout.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

impl Consensus {
    /// Executes a command, if this node is the leader. Draining and rebalancing are up to the node that they name.
    pub(crate) async fn execute_locally(&self, command: AdminCommand) -> Result<(), AdminCommandRefused> {
        if !self.is_leader() {
            return Err(AdminCommandRefused::NotLeader);
        }

        match command {
            AdminCommand::Promote { node } => self.promote_to_voter(node).await,
            AdminCommand::Remove { node, force } => self.remove_member(node, force).await,
            AdminCommand::TransferLeader { to } => self.transfer_leadership_on_request(to).await,
            AdminCommand::Drain { node } => Err(AdminCommandRefused::UnknownNode { node }),
        }
    }

    async fn promote_to_voter(&self, node: NodeId) -> Result<(), AdminCommandRefused> {
        if self.role(node)? != Role::Learner {
            return Ok(());
        }
        if self.is_ephemeral(node) {
            return Err(AdminCommandRefused::NotVoter { node });
        }

        // The limit on voters is checked both before and after the wait, since the membership may change meanwhile.
        let changes =
            || promotion_changes(node, &self.members(), Some(self.inner.node)).ok_or(AdminCommandRefused::VotersFull);
        changes()?;
        self.wait_for_condition(|metrics| self.has_caught_up(metrics, node))
            .await
            .map_err(|()| AdminCommandRefused::NotCaughtUp { node })?;

        let mut member = self.members().get_node(&node).cloned().ok_or(AdminCommandRefused::UnknownNode { node })?;
        member.kind = NodeKind::Voter;
        let changes = [vec![ChangeMembers::SetNodes([(node, member)].into())], changes()?].concat();
        self.change_members_with_timeout(ChangeMembers::Batch(changes)).await?;
        info!(node = node.get(), "promoted to voter by an operator");
        Ok(())
    }

    async fn remove_member(&self, node: NodeId, force: bool) -> Result<(), AdminCommandRefused> {
        let role = match self.role(node) {
            Err(_) if self.was_removed(node) => return Ok(()),
            role => role?,
        };

        if role == Role::Learner {
            self.change_members_with_timeout(ChangeMembers::RemoveNodes([node].into())).await?;
        } else {
            let rest: Vec<NodeId> = self.members().voter_ids().filter(|voter| *voter != node).collect();
            if rest.is_empty() {
                return Err(AdminCommandRefused::LastVoter { node });
            }

            let started = RaftInstant::now();
            let responded =
                |metrics: &Metrics, voter: &NodeId| self.responded_within(metrics, *voter, started.elapsed());
            let answering = |metrics: &Metrics| rest.iter().filter(|voter| responded(metrics, voter)).count();
            // Only responses from now on count, because a voter may have died since its last response. Without a
            // majority of the remaining voters, the change would never complete, and would block all other writes.
            let has_quorum = self.wait_for_condition(|metrics| answering(metrics) >= majority(rest.len())).await;
            if has_quorum.is_err() && !force {
                let answering = answering(&self.inner.raft.metrics().borrow_watched());
                return Err(AdminCommandRefused::QuorumAtRisk { node, voters: rest.len(), answering });
            }

            if node == self.inner.node {
                // A leader doesn't remove itself. It steps down, and the caller retries the command on the next leader.
                self.find_successor().await?;
                self.step_down().await;
                return Err(AdminCommandRefused::NotLeader);
            }
            self.change_members_with_timeout(ChangeMembers::RemoveVoters([node].into())).await?;
        }

        info!(node = node.get(), "removed by an operator");
        Ok(())
    }

    async fn transfer_leadership_on_request(&self, to: Option<NodeId>) -> Result<(), AdminCommandRefused> {
        let target = match to {
            Some(to) if to == self.inner.node => return Ok(()),
            Some(to) if self.role(to)? == Role::Learner => return Err(AdminCommandRefused::NotVoter { node: to }),
            Some(to) => to,
            None => self.find_successor().await?,
        };

        let not_caught_up = AdminCommandRefused::NotCaughtUp { node: target };
        // The transfer pauses all writes until the target has the whole log. To keep that pause short, first wait until
        // the target has nearly caught up.
        if self.wait_for_condition(|metrics| self.has_caught_up(metrics, target)).await.is_err() {
            return Err(not_caught_up);
        }

        let (successor, proposal_pause) = self.pause_until_successor_ready(to).await.ok_or(not_caught_up)?;
        self.transfer_to(successor, "an operator has asked for it", Some(proposal_pause)).await;
        match self.leader() {
            Some((leader, _)) if leader == successor => Ok(()),
            // The chosen successor has not become the leader, so the caller must retry the transfer.
            _ => Err(AdminCommandRefused::NotLeader),
        }
    }

    /// The voter that would be the next leader. Waits briefly, since a new leader has no heartbeat responses yet.
    async fn find_successor(&self) -> Result<NodeId, AdminCommandRefused> {
        let found =
            TypeConfig::timeout(self.contact_timeout(), self.wait_for_metrics(|metrics| self.successor(metrics))).await;
        found.ok().flatten().ok_or(AdminCommandRefused::NoSuccessor)
    }

    fn role(&self, node: NodeId) -> Result<Role, AdminCommandRefused> {
        let member = self.members_with_roles().into_iter().find(|(member, ..)| *member == node);
        member.map(|(.., role)| role).ok_or(AdminCommandRefused::UnknownNode { node })
    }

    fn has_caught_up(&self, metrics: &Metrics, node: NodeId) -> bool {
        let matched = metrics.replication.as_ref().and_then(|replication| *replication.get(&node)?);
        let last = metrics.last_log_index.unwrap_or(0);
        matched.is_some_and(|matched| matched.index + CAUGHT_UP_LAG_ENTRIES_MAX >= last)
            && self.responded_within(metrics, node, self.contact_timeout())
    }

    /// Waits until a condition on Raft's metrics holds, for at most [`Self::contact_timeout`].
    async fn wait_for_condition(&self, condition: impl Fn(&Metrics) -> bool + Send) -> Result<(), ()> {
        let held = self.wait_for_metrics(move |metrics| condition(metrics).then_some(()));
        TypeConfig::timeout(self.contact_timeout(), held).await.ok().flatten().ok_or(())
    }

    async fn change_members_with_timeout(
        &self,
        change: ChangeMembers<NodeId, RaftNode>,
    ) -> Result<(), AdminCommandRefused> {
        match timeout(MEMBERSHIP_CHANGE_TIMEOUT, self.change_members(change)).await {
            Ok(MembershipChangeOutcome::Done) => Ok(()),
            Ok(MembershipChangeOutcome::NotLeader) => Err(AdminCommandRefused::NotLeader),
            Ok(MembershipChangeOutcome::Retry) | Err(_) => Err(AdminCommandRefused::Busy),
        }
    }
}
