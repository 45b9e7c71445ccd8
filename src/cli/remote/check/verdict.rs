//! Applies the thresholds of the command line to the health of a cluster.

use serde::Serialize;

use crate::api::cluster::{ClusterBody, NodeBody};
use crate::cli::{exit, health};
use crate::domain::NodeId;
use crate::health::{Finding as HealthFinding, FindingCode, Severity};

/// The severity of a finding (a detected problem).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Ok,
    Unknown,
    Warning,
    Critical,
}

impl Level {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Critical => "critical",
            Self::Unknown => "unknown",
        }
    }

    /// The exit code that monitors expect.
    pub(super) fn code(self) -> u8 {
        match self {
            Self::Ok => 0,
            Self::Warning => 1,
            Self::Critical => 2,
            Self::Unknown => exit::UNKNOWN,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) level: Level,
    pub(super) text: String,
}

impl Finding {
    pub(super) fn new(level: Level, text: String) -> Self {
        Self { level, text }
    }
}

/// The limits at which a value becomes a finding.
#[derive(Debug, Default)]
pub(super) struct Thresholds {
    pub(super) lag_warning: u64,
    pub(super) lag_critical: u64,
    pub(super) down_warning: u64,
    pub(super) down_critical: u64,
    pub(super) nodes: u64,
    /// A certificate that expires in fewer days than this causes a warning.
    pub(super) certificate_days: u64,
    /// Findings of the cluster to ignore, since this command applies its own thresholds to them.
    pub(super) overridden: Vec<FindingCode>,
}

/// The findings of a response of `/cluster`.
pub(super) fn check_cluster(cluster: &ClusterBody, thresholds: &Thresholds) -> Vec<Finding> {
    let Some(health) = health::of(cluster) else {
        return vec![Finding::new(Level::Unknown, health::UNREADABLE.to_owned())];
    };
    let down = cluster.down().count() as u64;
    let lagging = |node: &NodeBody| {
        let lag = node.lag?;
        let finding = HealthFinding::node_lagging(NodeId::new(node.id), lag);
        Some((level(lag, thresholds.lag_warning, thresholds.lag_critical)?, finding))
    };
    let lagging: Vec<(Level, HealthFinding)> = cluster.nodes.iter().filter_map(lagging).collect();

    let level_of = |finding: &HealthFinding| match finding.code {
        // The `NoQuorum` finding already lists the nodes that are down.
        FindingCode::NodeDown if health.has(FindingCode::NoQuorum) && finding.cause.is_none() => None,
        FindingCode::NodeDown => level(down, thresholds.down_warning, thresholds.down_critical),
        code if thresholds.overridden.contains(&code) => None,
        FindingCode::NodeLagging if lagging.iter().any(|(_, other)| other.node == finding.node) => None,
        _ => Some(if finding.status == Severity::Critical { Level::Critical } else { Level::Warning }),
    };
    let reported = health.findings.iter().filter_map(|finding| Some(Finding::new(level_of(finding)?, finding.line())));
    let lagging = lagging.iter().map(|(level, finding)| Finding::new(*level, finding.line()));

    let mut findings: Vec<Finding> = reported.chain(lagging).collect();
    let members = cluster.nodes.len() as u64;
    let expected = thresholds.nodes;
    if members < expected {
        findings.push(Finding::new(Level::Warning, format!("only {members} of {expected} nodes are in the cluster")));
    }
    findings
}

/// Whether the findings on the cluster already report that the node with this URL is down.
pub(super) fn reports_down(cluster: &ClusterBody, thresholds: &Thresholds, url: &str) -> bool {
    let Some(health) = health::of(cluster) else { return false };
    let is_reported = level(cluster.down().count() as u64, thresholds.down_warning, thresholds.down_critical).is_some();
    (is_reported || health.has(FindingCode::NoQuorum)) && cluster.down().any(|node| node.client_url == url)
}

/// Whether the response has the fields that only operators (`admin` tokens) get.
pub(super) fn is_for_operator(cluster: &ClusterBody) -> bool {
    cluster.nodes.iter().any(|node| node.peer_addr.is_some())
}

/// The performance data of a cluster.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ClusterFigures {
    pub(super) leader: Option<u64>,
    term: u64,
    pub(super) nodes: usize,
    pub(super) down: usize,
    pub(super) voters: usize,
    pub(super) voters_up: usize,
    pub(super) lag: u64,
    pub(super) connections: u64,
}

pub(super) fn measure(cluster: &ClusterBody) -> ClusterFigures {
    ClusterFigures {
        leader: cluster.leader,
        term: cluster.term,
        nodes: cluster.nodes.len(),
        down: cluster.down().count(),
        voters: cluster.voters().count(),
        voters_up: cluster.voters_up(),
        lag: cluster.nodes.iter().filter_map(|node| node.lag).max().unwrap_or_default(),
        connections: cluster.nodes.iter().map(|node| node.connections).sum(),
    }
}

fn level(number: u64, warning: u64, critical: u64) -> Option<Level> {
    match number {
        _ if number >= critical => Some(Level::Critical),
        _ if number >= warning => Some(Level::Warning),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(leader: Option<u64>, nodes: &[(&str, &str, u64)]) -> ClusterBody {
        let states: Vec<_> = nodes.iter().map(|&(role, state, _)| (role, state)).collect();
        let mut cluster = health::tests::cluster(leader, &states);
        cluster.nodes.iter_mut().zip(nodes).for_each(|(node, (.., lag))| node.lag = node.lag.and(Some(*lag)));
        cluster
    }

    #[track_caller]
    fn check(leader: Option<u64>, nodes: &[(&str, &str, u64)], expected: &[(Level, &str)]) {
        let limits = Thresholds {
            lag_warning: 10,
            lag_critical: 100,
            down_warning: 1,
            down_critical: u64::MAX,
            nodes: 3,
            ..Thresholds::default()
        };
        let found = check_cluster(&cluster(leader, nodes), &limits);
        let found: Vec<_> =
            found.iter().map(|finding| (finding.level, finding.text.split('.').next().expect("a sentence"))).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn an_unreadable_health_report_is_not_taken_for_health() {
        let cluster = ClusterBody { health: None, ..cluster(Some(1), &[("leader", "up", 0)]) };
        let levels: Vec<_> = check_cluster(&cluster, &Thresholds::default()).iter().map(|found| found.level).collect();
        assert_eq!(levels, [Level::Unknown]);
    }

    #[test]
    fn thresholds_decide_the_level_of_each_finding() {
        let up = ("follower", "up", 0);
        check(Some(1), &[("leader", "up", 0), up, ("follower", "up", 9)], &[]);
        check(Some(1), &[("leader", "up", 0), up, ("learner", "draining", 0)], &[]);
        let down = ("follower", "down", 0);
        check(Some(1), &[("leader", "up", 0), down, up], &[(Level::Warning, "Node 2 (http://a:7375) is down")]);
        check(None, &[up, down, down], &[(Level::Critical, "1 of 3 voters are up, but writes need 2")]);
        check(None, &[up, up, up], &[(Level::Critical, "Node 1 has no contact with a leader")]);
        check(
            Some(1),
            &[("leader", "up", 0), ("follower", "up", 10), ("learner", "up", 100)],
            &[(Level::Warning, "Node 2 is 10 messages behind"), (Level::Critical, "Node 3 is 100 messages behind")],
        );
        check(Some(1), &[("leader", "up", 0)], &[(Level::Warning, "only 1 of 3 nodes are in the cluster")]);
        assert!(Level::Critical > Level::Warning && Level::Warning > Level::Unknown && Level::Unknown > Level::Ok);
    }
}
