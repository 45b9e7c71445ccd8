//! Topic policies.

use tokio::time::Instant;

use super::{Node, WriteError};
use crate::domain::{Pattern, TopicPolicy};
use crate::state::{Command, Machine, Refusal, Reply};

impl Node {
    /// All policies, sorted by pattern.
    #[must_use]
    pub fn policies(&self) -> Vec<(Pattern, TopicPolicy)> {
        self.inner.consensus.replica().read(Machine::policies)
    }

    /// Creates or replaces the policy for a pattern. Returns whether it is new. Existing topics stay as they are. Never retried
    /// after an unknown outcome: that could undo a later change.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn set_policy(
        &self,
        pattern: Pattern,
        policy: TopicPolicy,
        deadline: Instant,
    ) -> Result<bool, WriteError> {
        match self.write(&Command::SetPolicy { pattern, policy }, false, deadline).await? {
            Reply::PolicySet { is_new } => Ok(is_new),
            reply => unreachable!("unexpected reply to a policy change: {reply:?}"),
        }
    }

    /// Deletes a policy. Never retried after an unknown outcome: that could delete a new policy.
    ///
    /// # Errors
    /// Refused if there is no such policy; see [`WriteError`] for the rest.
    pub async fn delete_policy(&self, pattern: Pattern, deadline: Instant) -> Result<(), WriteError> {
        // The command would needlessly raise the cluster's data format version.
        if !self.has_policies(deadline).await? {
            return Err(WriteError::Refused(Refusal::PolicyNotFound));
        }
        self.write(&Command::DeletePolicy { pattern }, false, deadline).await.map(|_| ())
    }
}
