//! Finds the nodes between which no new connection can be opened.
//!
//! An open connection outlives a change of certificates or firewall rules, but a new leader needs new connections. So
//! each node regularly opens one to each voter. The results affect only the cluster's health.

use std::cmp::max_by_key;
use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use super::timing::SUSPECT_AFTER;
use super::{ClusterState, Member};
use crate::domain::NodeId;
use crate::health::Finding;

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The timeout of a check. It exceeds the handshake's own timeout, which gives a more specific error.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(6);

/// How many checks must fail in a row before that is reported. A restart or a lost packet may fail a single check.
const FAILURES_MIN: u64 = 3;

// The manual promises that all nodes show a failure within 30 s.
const _: () = assert!((FAILURES_MIN + 1) * CHECK_TIMEOUT.as_secs() + SUSPECT_AFTER.as_secs() < 30);
const _: () = assert!(CHECK_INTERVAL.as_secs() <= CHECK_TIMEOUT.as_secs());

/// The peer address and the error, by the id of each voter that a node can't connect to.
pub(crate) type ConnectionFailures = BTreeMap<u64, String>;

#[derive(Debug, Default)]
pub(crate) struct ConnectionChecks {
    consecutive_failures: BTreeMap<u64, u64>,
}

impl ConnectionChecks {
    /// Takes the failures of one check of all voters, and returns those that have lasted long enough to be reported.
    pub(crate) fn step(&mut self, mut failures: ConnectionFailures) -> ConnectionFailures {
        let previous = mem::take(&mut self.consecutive_failures);
        for node in failures.keys() {
            self.consecutive_failures.insert(*node, previous.get(node).unwrap_or(&0) + 1);
        }

        failures.retain(|node, _| self.consecutive_failures.get(node).is_some_and(|count| *count >= FAILURES_MIN));
        failures
    }
}

/// The nodes to check. A voter that doesn't respond at all is already reported as down.
pub(crate) fn check_targets(cluster: &ClusterState) -> impl Iterator<Item = &Member> {
    cluster.others().filter(|node| node.is_voter() && node.responds())
}

/// Turns the connection failures that the nodes report into findings, keyed by the node that is blamed for each.
///
/// A blamed voter is left out when computing how many more voters may fail. Only one end of each failed connection is
/// blamed, since the voters that remain can then all connect to each other.
pub(super) fn connection_findings(cluster: &ClusterState) -> BTreeMap<NodeId, Finding> {
    let mut failures = Vec::new();
    for caller in cluster.members.iter().filter(|node| node.responds()) {
        for voter in cluster.voters().filter(|voter| voter.responds()) {
            if let Some(report) = &caller.report
                && let Some(cause) = report.connection_failures.get(&voter.id.get())
            {
                failures.push((caller, voter, cause));
            }
        }
    }

    // Blame a learner if one is involved, since that costs no redundancy. Between two voters, blame the one with more
    // failures.
    let suspicion = |node: &&Member| {
        let involved = failures.iter().filter(|(caller, voter, _)| caller.id == node.id || voter.id == node.id);
        (!node.is_voter(), involved.count(), node.id)
    };
    let mut findings = BTreeMap::new();
    for &(caller, voter, cause) in &failures {
        let blamed = max_by_key(caller, voter, suspicion).id;
        findings.entry(blamed).or_insert_with(|| Finding::new_connections_fail(blamed, caller.id, voter.id, cause));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::monitor::{ClockOffsets, Monitor};
    use crate::control::testing::{cluster, report};

    #[test]
    fn a_connection_failure_is_reported_after_three_failed_checks_in_a_row_until_one_succeeds() {
        let mut checks = ConnectionChecks::default();
        let step = |result| {
            let failures = if result == 'x' { [(2, String::new())].into() } else { ConnectionFailures::new() };
            if checks.step(failures).is_empty() { '.' } else { '!' }
        };
        assert_eq!("x.xx.xxxx.x".chars().map(step).collect::<String>(), ".......!!..");
    }

    #[test]
    fn only_voters_that_can_connect_to_each_other_count_for_the_failure_tolerance() {
        for (nodes, failures, blamed, tolerance) in [
            ("uuu", &[(2, 3)][..], &[3][..], 0),
            ("uuuuu", &[(2, 3), (3, 2)], &[3], 1),
            ("uuuuu", &[(1, 2), (3, 2), (4, 2), (5, 2)], &[2], 1),
            ("uuuuu", &[(2, 1), (2, 3), (2, 4), (2, 5)], &[2], 1),
            ("uuuuu", &[(1, 2), (3, 4)], &[2, 4], 0),
            ("uuull", &[(4, 1), (5, 1)], &[4, 5], 1),
            ("uxuuu", &[(2, 3), (4, 2)], &[2], 1),
        ] {
            let mut cluster = cluster(nodes);
            for &(caller, voter) in failures {
                report(&mut cluster, caller).connection_failures.insert(voter, String::new());
            }

            let health = Monitor::default().health(&cluster, &ClockOffsets::new());
            let named: Vec<u64> = health.findings.iter().filter_map(|finding| finding.node).collect();
            assert_eq!((&named[..], health.failure_tolerance), (blamed, tolerance), "{nodes} {failures:?}");
        }
    }
}
