//! Sends an operator's command to the node that carries it out.

use std::time::Duration;

use thiserror::Error;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::consensus::{AdminCommand, AdminCommandRefused, Role};
use crate::domain::NodeId;
use crate::node::Node;
use crate::rpc::Channel;

/// Why an operator's command was not executed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum AdminCommandError {
    #[error(transparent)]
    Refused(AdminCommandRefused),
    /// No leader was found in time. Retrying is safe.
    #[error("the cluster has no leader")]
    NoLeader,
    /// The node that has to execute the command doesn't respond. Retrying is safe.
    #[error("node {node} does not respond")]
    Unreachable { node: NodeId },
}

/// The timeout for sending an admin command to another node and getting its result. It is longer than the leader's own
/// timeouts.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);

const RETRY_AFTER: Duration = Duration::from_millis(250);

/// Timeout for the effect of a command to become visible on this node.
const EFFECT_VISIBLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between checks for the effect of a command.
const EFFECT_CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl Node {
    /// Executes a command on the leader or on the node that it names, and waits until its effect is visible on this
    /// node. Commands are idempotent, so this retries until `deadline`.
    pub(crate) async fn execute_admin_command(
        &self,
        command: AdminCommand,
        deadline: Instant,
    ) -> Result<(), AdminCommandError> {
        let leader_before = self.inner.consensus.leader().map(|(leader, _)| leader);
        loop {
            let error = match timeout_at(deadline, self.try_admin_command(command)).await {
                Ok(Ok(())) => break,
                Ok(Err(error)) => error,
                Err(_) => AdminCommandError::NoLeader,
            };

            let is_temporary = match &error {
                AdminCommandError::Refused(refused) => {
                    matches!(refused, AdminCommandRefused::NotLeader | AdminCommandRefused::Busy)
                }
                AdminCommandError::NoLeader | AdminCommandError::Unreachable { .. } => true,
            };
            if !is_temporary || Instant::now() + RETRY_AFTER >= deadline {
                return Err(error);
            }
            sleep(RETRY_AFTER).await;

            // A leadership transfer that seemed to fail may have completed by now. A retry would make the new leader
            // transfer it again.
            let accepts_any_successor = matches!(command, AdminCommand::TransferLeader { to: None });
            if accepts_any_successor && leader_before.is_some() && self.is_effect_visible(command, leader_before) {
                break;
            }
        }

        // The command has succeeded even if this node doesn't see its effect in time.
        let visible = async {
            while !self.is_effect_visible(command, leader_before) {
                sleep(EFFECT_CHECK_INTERVAL).await;
            }
        };
        let _ = timeout(EFFECT_VISIBLE_TIMEOUT, visible).await;
        Ok(())
    }

    /// Executes a command on this node.
    pub(crate) async fn execute_locally(&self, command: AdminCommand) -> Result<(), AdminCommandRefused> {
        match command {
            AdminCommand::Drain { node } if node == self.inner.consensus.node() => {
                self.inner.drain.request_stop();
                Ok(())
            }
            command => self.inner.consensus.execute_locally(command).await,
        }
    }

    async fn try_admin_command(&self, command: AdminCommand) -> Result<(), AdminCommandError> {
        let consensus = &self.inner.consensus;
        let (node, member, no_response) = match command {
            AdminCommand::Drain { node } => {
                let member = consensus.members_with_roles().into_iter().find(|(member, ..)| *member == node);
                let (node, member, _) =
                    member.ok_or(AdminCommandError::Refused(AdminCommandRefused::UnknownNode { node }))?;
                (node, member, AdminCommandError::Unreachable { node })
            }
            AdminCommand::Promote { .. } | AdminCommand::Remove { .. } | AdminCommand::TransferLeader { .. } => {
                let (node, member) = consensus.leader().ok_or(AdminCommandError::NoLeader)?;
                (node, member, AdminCommandError::NoLeader)
            }
        };

        if node == consensus.node() {
            return self.execute_locally(command).await.map_err(AdminCommandError::Refused);
        }

        // The command uses the status connection. On the connection for forwarded writes, it could queue behind
        // megabytes of messages.
        let peer = consensus.peers().connect(&member.peer, Some(node), Channel::Status);
        peer.ask(&command, ATTEMPT_TIMEOUT).await.map_err(|_| no_response)?.map_err(AdminCommandError::Refused)
    }

    /// Whether the effect of a command is visible on this node.
    fn is_effect_visible(&self, command: AdminCommand, leader_before: Option<NodeId>) -> bool {
        let roles = self.inner.consensus.members_with_roles();
        let role = |node: NodeId| roles.iter().find(|(member, ..)| *member == node).map(|(.., role)| *role);
        match command {
            AdminCommand::Promote { node } => role(node).is_some_and(|role| role != Role::Learner),
            AdminCommand::Remove { node, .. } => role(node).is_none(),
            AdminCommand::TransferLeader { to: Some(to) } => role(to) == Some(Role::Leader),
            AdminCommand::TransferLeader { to: None } => {
                roles.iter().any(|(member, _, role)| *role == Role::Leader && Some(*member) != leader_before)
            }
            AdminCommand::Drain { .. } => true,
        }
    }
}
