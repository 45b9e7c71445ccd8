//! Sets the policies that the nodes' settings declare.
//!
//! Each node reports a digest of its declarations. The leader sets its own only while every node that isn't down reports the same.
//! Those are a majority, and two majorities share a node: so the nodes that a rollout has yet to reach never set the old ones again.
//!
//! In the state they are policies like any other. One that is no longer declared stays, and the API may change it again.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::info;

use super::stream::LEADER_TIMEOUT;
use super::write::WriteError;
use super::{Node, NodeState};
use crate::domain::topic_settings::{DeclaredPolicies, SettingsChange, TopicPolicy};
use crate::domain::{NodeId, Pattern};
use crate::health::Finding;
use crate::state::log::Command;

/// How often the policies are compared with the declared ones.
const INTERVAL: Duration = Duration::from_millis(500);

/// The same while the start of the node waits for them.
const INTERVAL_AT_START: Duration = Duration::from_millis(25);

/// The pause after a refusal, which is an entry in the log.
const INTERVAL_AFTER_REFUSAL: Duration = Duration::from_secs(5);

/// The longest that a start waits for them.
const START_DELAY_MAX: Duration = Duration::from_secs(10);

/// A rollout that reaches no further node within so many drain windows has stalled.
const STALLED_AFTER_WINDOWS: u32 = 6;

#[derive(Debug)]
pub(super) struct Declarations {
    /// `None` without declared policies, as older releases report it.
    pub(super) digest: Option<[u8; 8]>,
    /// Why they are not set, and since when.
    obstacle: Mutex<Option<(Obstacle, Instant)>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Obstacle {
    /// These nodes declare other policies, or none.
    Disagreement(Vec<NodeId>),
    /// The cluster has refused one, with this cause.
    Refusal(String),
}

impl Declarations {
    pub(super) fn new(policies: &DeclaredPolicies) -> Self {
        // The encoding of commands is stable, and the same for all spellings of a policy.
        let mut hash = Sha256::new();
        for (pattern, policy) in policies.clone() {
            hash.update(Command::SetPolicy { pattern, policy }.encode().as_bytes());
        }
        let digest = hash.finalize().first_chunk().copied().filter(|_| !policies.is_empty());
        Self { digest, obstacle: Mutex::default() }
    }

    fn record(&self, obstacle: Option<Obstacle>) {
        let mut known = self.obstacle();
        if known.as_ref().map(|(known, _)| known) != obstacle.as_ref() {
            *known = obstacle.map(|obstacle| (obstacle, Instant::now()));
        }
    }

    fn obstacle(&self) -> MutexGuard<'_, Option<(Obstacle, Instant)>> {
        self.obstacle.lock().expect("nothing panics under this lock")
    }
}

impl Node {
    /// What the settings of this node declare for exactly this pattern.
    pub(crate) fn declared_policy(&self, pattern: &Pattern) -> Option<&TopicPolicy> {
        self.inner.settings.policies.get(pattern)
    }

    /// Keeps the declared policies set. Never completes if there are any.
    pub(super) async fn keep_policies(self) {
        if self.inner.settings.policies.is_empty() {
            return;
        }
        loop {
            let obstacle = self.reconcile_policies().await.err();
            let pause = match obstacle {
                Some(Obstacle::Refusal(_)) => INTERVAL_AFTER_REFUSAL,
                None if !self.has_started_serving() => INTERVAL_AT_START,
                None | Some(Obstacle::Disagreement(_)) => INTERVAL,
            };
            self.inner.declarations.record(obstacle);
            sleep(pause).await;
        }
    }

    /// Waits until the declared policies are set, or known not to be: a topic that is created without them stays as it is.
    pub(super) async fn wait_for_policies(&self) {
        let settled = async {
            while self.next_unset_policy().is_some() && self.inner.declarations.obstacle().is_none() {
                sleep(INTERVAL_AT_START).await;
            }
        };
        let _ = timeout(START_DELAY_MAX, settled).await;
    }

    /// Holds back a write that may create a topic, while the start of this node [waits](Self::wait_for_policies).
    pub(super) async fn hold_for_policies(&self, deadline: Instant) -> Result<(), WriteError> {
        if self.inner.settings.policies.is_empty() || self.has_started_serving() || self.next_unset_policy().is_none() {
            return Ok(());
        }
        let serves =
            Box::pin(timeout_at(deadline, self.wait_until_serving())).await.map_err(|_| WriteError::NoLeader)?;
        if serves { Ok(()) } else { Err(WriteError::Stopping) }
    }

    pub(super) fn policies_finding(&self) -> Option<Finding> {
        let (obstacle, since) = self.inner.declarations.obstacle().clone()?;
        let has_stalled = since.elapsed() / STALLED_AFTER_WINDOWS >= self.inner.settings.move_window;
        match obstacle {
            Obstacle::Disagreement(others) => {
                has_stalled.then(|| Finding::policies_differ(self.inner.consensus.node(), &others))
            }
            Obstacle::Refusal(cause) => Some(Finding::policy_refused(cause)),
        }
    }

    /// Sets what is missing, for as long as this node leads and the others agree.
    async fn reconcile_policies(&self) -> Result<(), Obstacle> {
        while let Some((pattern, policy)) = self.next_unset_policy()
            && self.all_agree()?
            && self.inner.consensus.is_leader()
        {
            match Box::pin(self.set_declared(pattern, policy)).await {
                Ok(()) => {}
                Err(error @ (WriteError::Refused(_) | WriteError::NotUpgraded { .. })) => {
                    return Err(Obstacle::Refusal(format!("{:?}: {error}", pattern.as_str())));
                }
                Err(WriteError::NoLeader | WriteError::Unknown { .. } | WriteError::Stopping) => break,
            }
        }
        Ok(())
    }

    /// Those with a presence log come last, since another one may be for that log.
    fn next_unset_policy(&self) -> Option<(&Pattern, &TopicPolicy)> {
        let declared = self.inner.settings.policies.iter();
        let unset = declared.filter(|(pattern, policy)| !self.has_policy(pattern, policy));
        unset.min_by_key(|(_, policy)| policy.settings.presence_log.is_some())
    }

    fn has_policy(&self, pattern: &Pattern, policy: &TopicPolicy) -> bool {
        self.inner.consensus.replica().read(|machine| machine.has_policy(pattern, policy))
    }

    /// Whether a majority is up, and all that are declare the same. `false` while that isn't known.
    fn all_agree(&self) -> Result<bool, Obstacle> {
        let view = self.cluster();
        let digest = |node| self.inner.peer_health.report(node).and_then(|report| report.policies);
        let others = view.nodes.iter().filter(|node| node.id != view.node && node.state.is_reachable());
        let differing: Vec<_> =
            others.map(|node| node.id).filter(|node| digest(*node) != self.inner.declarations.digest).collect();
        if !differing.is_empty() {
            return Err(Obstacle::Disagreement(differing));
        }
        Ok(view.lost_majority().is_none() && view.nodes.iter().all(|node| node.state != NodeState::Suspect))
    }

    async fn set_declared(&self, pattern: &Pattern, policy: &TopicPolicy) -> Result<(), WriteError> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        // A new leader may have yet to apply it, and an old one to learn that it was replaced.
        self.read_barrier(deadline).await?;
        if self.has_policy(pattern, policy) || !self.inner.consensus.is_leader() {
            return Ok(());
        }
        if let Some(Some(log)) = &policy.settings.presence_log
            && !self.knows_topic(log)
        {
            let (settings, default) = (SettingsChange::default(), self.topic_defaults().settings(log));
            self.write(&Command::CreateTopic { name: log.clone(), settings, default }, deadline).await?;
        }
        self.put_policy(pattern.clone(), policy.clone(), deadline).await?;
        info!(pattern = pattern.as_str(), "set a declared policy");
        Ok(())
    }
}
