//! Sets the policies that the nodes' settings declare, when [`PolicyRollout`] says so.
//!
//! The replicated state doesn't distinguish declared policies from others. A policy that is no longer declared stays in
//! force, and the API may change it again.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::stream::LEADER_TIMEOUT;
use super::write::{WriteError, Writer};
use super::{Node, NodeSettings, Observer, policy_drift};
use crate::consensus::Consensus;
use crate::control::ClusterState;
use crate::control::policies::PolicyRollout;
use crate::domain::{Pattern, SettingsChange, TopicPolicy};
use crate::health::Finding;
use crate::state::{Command, Machine};

/// How often the policies are compared with the declared ones while the node's startup waits for them.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The longest time that startup waits for the declared policies.
const STARTUP_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct DeclaredPolicyWriter {
    consensus: Consensus,
    settings: Arc<NodeSettings>,
    rollout: Mutex<PolicyRollout>,
}

impl DeclaredPolicyWriter {
    pub(super) fn new(consensus: Consensus, settings: Arc<NodeSettings>) -> Self {
        // Nodes compare their declared policies by hash. The policies are hashed as encoded commands, because that
        // encoding is stable and doesn't depend on how the configuration spells a policy.
        let mut hash = Sha256::new();
        for (pattern, mut policy) in settings.policies.clone() {
            // The implied age is part of the hash in every data format, so that all releases agree on it.
            policy.settings.add_implied_max_age(settings.new_topics.retention);
            hash.update(Command::SetPolicy { pattern, policy }.encode().as_bytes());
        }

        let digest = if settings.policies.is_empty() { None } else { hash.finalize().first_chunk().copied() };
        Self { consensus, settings, rollout: PolicyRollout::new(digest).into() }
    }

    pub(super) fn digest(&self) -> Option<[u8; 8]> {
        self.rollout.lock().digest
    }

    pub(super) fn finding(&self, cluster: &ClusterState) -> Option<Finding> {
        self.rollout.lock().finding(cluster, self.settings.drain_window)
    }

    /// Writes each declared policy that the replicated state lacks. Runs forever, unless no policy is declared.
    pub(super) async fn run(self: Arc<Self>, observer: Arc<Observer>, writer: Arc<Writer>) {
        while !self.settings.policies.is_empty() {
            let unset = self.next_unset_policy();
            let cluster = observer.state();
            let may_set = self.rollout.lock().step(&cluster, unset.is_none());
            if may_set && let Some((pattern, policy)) = unset {
                match Box::pin(self.write_policy(&writer, pattern, &policy)).await {
                    Ok(()) => continue,
                    Err(error @ (WriteError::Refused(_) | WriteError::NotUpgraded { .. })) => {
                        self.rollout.lock().record_refusal(format!("{:?}: {error}", pattern.as_str()), Instant::now());
                    }
                    Err(WriteError::NoLeader | WriteError::Unknown { .. } | WriteError::Stopping) => {}
                }
            }

            if cluster.local.has_started_serving {
                observer.next_state().await;
            } else {
                sleep(STARTUP_POLL_INTERVAL).await;
            }
        }
    }

    /// Waits until the declared policies are set or their rollout is blocked, for at most [`STARTUP_WAIT_MAX`]. A topic
    /// that is created before then wouldn't get its policy's settings.
    pub(super) async fn wait_for_rollout(&self) {
        let settled = async {
            while self.next_unset_policy().is_some() && !self.rollout.lock().is_blocked() {
                sleep(STARTUP_POLL_INTERVAL).await;
            }
        };
        let _ = timeout(STARTUP_WAIT_MAX, settled).await;
    }

    /// The next declared policy that the state lacks. Policies that name a presence log (a topic that records joins and
    /// leaves) come last, since setting one creates that topic, to which another policy may apply.
    fn next_unset_policy(&self) -> Option<(&Pattern, TopicPolicy)> {
        let format = self.consensus.replica().read(Machine::format);
        let as_stored = |policy: &TopicPolicy| self.settings.new_topics.policy_in_format(policy.clone(), format);
        let declared = self.settings.policies.iter().map(|(pattern, policy)| (pattern, as_stored(policy)));
        let unset = declared.filter(|(pattern, policy)| !self.has_policy(pattern, policy));
        unset.min_by_key(|(_, policy)| policy.settings.presence_log.is_some())
    }

    fn has_policy(&self, pattern: &Pattern, policy: &TopicPolicy) -> bool {
        self.consensus.replica().read(|machine| machine.has_policy(pattern, policy))
    }

    async fn write_policy(&self, writer: &Writer, pattern: &Pattern, policy: &TopicPolicy) -> Result<(), WriteError> {
        let deadline = Instant::now() + LEADER_TIMEOUT;

        // Catch up and check again, because this node's view may be stale: the policy may already be committed, or
        // another node may have become the leader.
        writer.read_barrier(deadline).await?;
        if self.has_policy(pattern, policy) || !self.consensus.is_leader() {
            return Ok(());
        }

        if let Some(Some(log)) = &policy.settings.presence_log
            && !self.consensus.replica().read(|machine| machine.has_topic(log))
        {
            let settings = SettingsChange::default();
            let default = self.settings.new_topics.settings(log);
            writer.write(&Command::CreateTopic { name: log.clone(), settings, default }, deadline).await?;
        }

        writer.write(&Command::SetPolicy { pattern: pattern.clone(), policy: policy.clone() }, deadline).await?;
        info!(pattern = pattern.as_str(), "set a declared policy");
        policy_drift::warn_if_topics_differ(&self.consensus, &self.settings, pattern, policy).await;
        Ok(())
    }
}

impl Node {
    /// What the settings of this node declare for exactly this pattern.
    pub(crate) fn declared_policy(&self, pattern: &Pattern) -> Option<&TopicPolicy> {
        self.inner.settings.policies.get(pattern)
    }
}
