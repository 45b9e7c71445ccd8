//! Decides when to set the policies that the nodes declare in their settings.
//!
//! Each node reports a digest of its declared policies. The leader sets its own policies only while all nodes that
//! aren't down report the same digest, and form a majority. Any two majorities share a node, so nodes that still have
//! the old settings can never restore the old policies during a rollout.

use std::time::Duration;

use tokio::time::Instant;

use super::{ClusterState, Member, NodeState};
use crate::domain::NodeId;
use crate::health::Finding;

/// The delay before a refused policy is proposed again. Each attempt adds an entry to the Raft log.
const RETRY_AFTER_REFUSAL: Duration = Duration::from_secs(5);

/// A disagreement about the declared policies is reported once the same nodes have differed for this many drain
/// windows. A drain window is the time that a stopping node takes to move its streams away.
const STALLED_AFTER_WINDOWS: u32 = 6;

#[derive(Debug)]
pub(crate) struct PolicyRollout {
    /// The digest of this node's declared policies. It is `None` if there are none.
    pub(crate) digest: Option<[u8; 8]>,
    /// Why the declared policies are not set, and since when.
    obstacle: Option<(Obstacle, Instant)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Obstacle {
    /// These nodes declare other policies, or none.
    Disagreement(Vec<NodeId>),
    /// The cluster has refused a declared policy for this reason.
    Refusal(String),
}

impl PolicyRollout {
    pub(crate) fn new(digest: Option<[u8; 8]>) -> Self {
        Self { digest, obstacle: None }
    }

    /// Returns whether this node should set the next declared policy now. `is_complete` says whether all of them are
    /// already set.
    pub(crate) fn step(&mut self, cluster: &ClusterState, is_complete: bool) -> bool {
        let differs = |node: &&Member| node.responds() && !node.reports(|report| report.policies == self.digest);
        let differing: Vec<_> = cluster.others().filter(differs).map(|node| node.id).collect();
        if !is_complete && !differing.is_empty() {
            let obstacle = Obstacle::Disagreement(differing);
            let is_new = self.obstacle.as_ref().is_none_or(|(known, _)| *known != obstacle);
            if is_new {
                self.obstacle = Some((obstacle, cluster.now));
            }
            return false;
        }

        let all_agree =
            cluster.has_majority(Member::responds) && cluster.others().all(|node| node.state != NodeState::Suspect);
        let may_set = !is_complete && all_agree && cluster.is_leader();
        if may_set && let Some((Obstacle::Refusal(_), at)) = self.obstacle {
            return cluster.now - at >= RETRY_AFTER_REFUSAL;
        }

        self.obstacle = None;
        may_set
    }

    pub(crate) fn record_refusal(&mut self, cause: String, now: Instant) {
        self.obstacle = Some((Obstacle::Refusal(cause), now));
    }

    /// Whether a disagreement or a refusal currently keeps the declared policies from being set.
    pub(crate) fn is_blocked(&self) -> bool {
        self.obstacle.is_some()
    }

    pub(crate) fn finding(&self, cluster: &ClusterState, drain_window: Duration) -> Option<Finding> {
        match self.obstacle.as_ref()? {
            (Obstacle::Disagreement(others), since) => {
                let has_stalled = (cluster.now - *since) / STALLED_AFTER_WINDOWS >= drain_window;
                if has_stalled { Some(Finding::policies_differ(cluster.node, others)) } else { None }
            }
            (Obstacle::Refusal(cause), _) => Some(Finding::policy_refused(cause.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::{SECOND, cluster, report};

    const DIGEST: Option<[u8; 8]> = Some([1; 8]);

    #[test]
    fn policies_are_set_while_a_majority_is_up_and_all_running_nodes_agree() {
        for (nodes, sets) in
            [("uu", true), ("uux", true), ("uuu", false), ("uul", false), ("uus", false), ("uxx", false)]
        {
            let mut cluster = cluster(nodes);
            report(&mut cluster, 2).policies = DIGEST;
            assert_eq!(PolicyRollout::new(DIGEST).step(&cluster, false), sets, "{nodes}");
        }
    }

    #[test]
    fn a_policy_mismatch_between_nodes_is_reported_when_the_rollout_stalls() {
        let mut cluster = cluster("uuu");
        let mut rollout = PolicyRollout::new(DIGEST);
        let reported_at = (0..100).find(|second| {
            cluster.now += SECOND;
            report(&mut cluster, 2).policies = if *second >= 5 { DIGEST } else { None };
            rollout.step(&cluster, false);
            rollout.finding(&cluster, SECOND).is_some()
        });
        assert_eq!(reported_at, Some(5 + 6));
    }

    #[test]
    fn a_refused_policy_is_retried_after_a_pause_and_reported_until_it_is_set() {
        let mut cluster = cluster("u");
        let mut rollout = PolicyRollout::new(DIGEST);
        rollout.record_refusal("too many".to_owned(), cluster.now);
        for (seconds, is_complete, sets) in [(4, false, false), (1, false, true), (0, true, false)] {
            cluster.now += seconds * SECOND;
            assert_eq!(rollout.step(&cluster, is_complete), sets);
            assert_eq!(rollout.finding(&cluster, SECOND).is_none(), is_complete);
        }
    }
}
