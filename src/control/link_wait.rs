//! Keeps a started voter unready until it has a link in both directions with each voter that serves.
//!
//! A node that restarts at a new address can serve as soon as the leader reaches it. Another voter may still have the
//! old address in its DNS cache, and writes would stall if a rollout stopped the leader then.
//!
//! Readiness also gates load balancers. A node therefore waits only if the voters that were ready before it form a
//! majority without it, and only for those voters.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::{ClusterState, Member};
use crate::domain::NodeId;

/// How long a broken link delays readiness. Kubernetes caches DNS answers for 30 s, and the manual promises that a
/// probe succeeds within a minute.
const LINK_WAIT_MAX: Duration = Duration::from_secs(55);

#[derive(Debug, Default)]
pub(super) struct LinkWait {
    /// The nodes whose status requests have reached this process.
    callers: BTreeSet<NodeId>,
    /// The voters that this process has seen unready. At a first start or a restart of all nodes, these are all of them.
    seen_unready: BTreeSet<NodeId>,
    /// When this node was first ready in every other respect.
    began: Option<Instant>,
}

impl LinkWait {
    pub(super) fn record_caller(&mut self, node: NodeId) {
        self.callers.insert(node);
    }

    /// Notes which voters are not ready. Call it from the start, also while this node can't serve.
    pub(super) fn observe(&mut self, cluster: &ClusterState) {
        self.seen_unready.extend(cluster.voter_ids(|voter| voter.responds() && !reports_ready(voter, voter)));
    }

    /// The voters that this node still waits for. The first call starts the wait.
    pub(super) fn awaited_voters(&mut self, cluster: &ClusterState) -> Vec<NodeId> {
        let began = *self.began.get_or_insert(cluster.now);
        let is_voter = cluster.member(cluster.node).is_some_and(Member::is_voter);
        if !is_voter || cluster.now - began >= LINK_WAIT_MAX {
            return Vec::new();
        }

        // The leader's entries can overtake its first report, which says who is ready.
        if let Some(leader) = cluster.leader().filter(|leader| leader.status.is_none()) {
            return vec![leader.id];
        }

        // Any node's report counts, since this node may be unable to ask the voter itself.
        let was_ready_first = |voter: &Member| {
            voter.id != cluster.node
                && !self.seen_unready.contains(&voter.id)
                && cluster.others().any(|other| other.responds() && reports_ready(other, voter))
        };
        if !cluster.has_majority(was_ready_first) {
            return Vec::new();
        }

        let is_linked = |voter: &Member| voter.responds() && self.callers.contains(&voter.id);
        cluster.voter_ids(|voter| was_ready_first(voter) && !is_linked(voter))
    }
}

/// The value of [`HealthReport::ready_voters`](super::report::HealthReport::ready_voters). `is_ready` is about this node.
pub(super) fn ready_voters(cluster: &ClusterState, is_ready: bool) -> BTreeSet<u64> {
    let passes_probes = |voter: &&Member| {
        if voter.id == cluster.node { is_ready } else { voter.is_up() && reports_ready(voter, voter) }
    };
    cluster.voters().filter(passes_probes).map(|voter| voter.id.get()).collect()
}

fn reports_ready(reporter: &Member, voter: &Member) -> bool {
    reporter.reports(|report| report.ready_voters.contains(&voter.id.get()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::Role;
    use crate::control::testing::{SECOND, cluster, report};

    /// A cluster in which each node of `ready` reports all of them as ready.
    fn with_ready(nodes: &str, ready: &[u64]) -> ClusterState {
        let mut cluster = cluster(nodes);
        for &id in ready {
            report(&mut cluster, usize::try_from(id).expect("a small id")).ready_voters.extend(ready);
        }
        cluster
    }

    fn awaited(wait: &mut LinkWait, cluster: &ClusterState) -> Vec<u64> {
        wait.observe(cluster);
        wait.awaited_voters(cluster).into_iter().map(NodeId::get).collect()
    }

    #[test]
    fn a_started_voter_waits_for_unlinked_voters_only_while_the_ready_ones_are_a_majority() {
        for (case, nodes, ready, callers, expected) in [
            ("all links work", "uuu", &[2, 3][..], &[2, 3][..], &[][..]),
            ("node 3 can't reach this node", "uuu", &[2, 3], &[2], &[3]),
            ("this node can't reach node 3", "uus", &[2, 3], &[2, 3], &[3]),
            ("the link is broken both ways", "uuq", &[2, 3], &[2], &[3]),
            ("node 3 is down", "uux", &[2], &[], &[]),
            ("node 3 is starting", "uuu", &[2], &[], &[]),
            ("one of five voters is down", "uuuux", &[2, 3, 4], &[2, 3], &[4]),
            ("one of two voters is no majority", "uu", &[2], &[], &[]),
            ("this node is a learner", "luuu", &[2, 3, 4], &[], &[]),
        ] {
            let mut wait = LinkWait::default();
            for &caller in callers {
                wait.record_caller(NodeId::new(caller));
            }
            assert_eq!(awaited(&mut wait, &with_ready(nodes, ready)), expected, "{case}");
        }
    }

    #[test]
    fn a_voter_does_not_wait_for_voters_that_have_started_with_it() {
        let mut wait = LinkWait::default();
        wait.observe(&with_ready("uuu", &[]));
        assert_eq!(awaited(&mut wait, &with_ready("uuu", &[2, 3])), [0; 0]);
    }

    #[test]
    fn a_voter_waits_for_the_first_report_of_its_leader() {
        let mut cluster = with_ready("uss", &[]);
        cluster.members[0].role = Role::Follower;
        cluster.members[1].role = Role::Leader;
        cluster.members[1].status = None;
        assert_eq!(awaited(&mut LinkWait::default(), &cluster), [2]);
    }

    #[test]
    fn a_broken_link_delays_readiness_by_less_than_a_minute() {
        let mut wait = LinkWait::default();
        let mut cluster = with_ready("uuu", &[2, 3]);
        let waits = [0, 54, 1].map(|seconds| {
            cluster.now += seconds * SECOND;
            !awaited(&mut wait, &cluster).is_empty()
        });
        assert_eq!(waits, [true, true, false]);
    }

    #[test]
    fn a_node_reports_only_the_voters_that_are_up_and_call_themselves_ready() {
        let mut cluster = with_ready("uudxu", &[2, 3, 4]);
        report(&mut cluster, 2).ready_voters.insert(5);
        assert_eq!([true, false].map(|is_ready| ready_voters(&cluster, is_ready)), [[1, 2].into(), [2].into()]);
    }
}
