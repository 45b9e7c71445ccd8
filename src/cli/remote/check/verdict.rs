//! Applies the thresholds of the command line to the health of a cluster.

use serde_json::{Value, json};

use crate::cli::exit;
use crate::cli::health::{self, nodes, responds, voters};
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
    /// Minimum time until a certificate expires.
    pub(super) certificate_days: u64,
    /// Findings of the cluster to ignore, since this command applies its own thresholds to them.
    pub(super) overridden: Vec<FindingCode>,
}

/// The findings of a response of `/cluster`.
pub(super) fn check_cluster(cluster: &Value, thresholds: &Thresholds) -> Vec<Finding> {
    let health = health::of(cluster);
    let down = nodes(cluster).filter(|node| !responds(node)).count() as u64;
    let lagging = |node: &Value| {
        let lag = node["lag"].as_u64()?;
        let finding = HealthFinding::node_lagging(NodeId::new(node["id"].as_u64()?), lag);
        Some((level(lag, thresholds.lag_warning, thresholds.lag_critical)?, finding))
    };
    let lagging: Vec<(Level, HealthFinding)> = nodes(cluster).filter_map(lagging).collect();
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
    let (members, expected) = (nodes(cluster).count() as u64, thresholds.nodes);
    let too_few = (members < expected).then(|| format!("only {members} of {expected} nodes are in the cluster"));
    reported.chain(lagging).chain(too_few.map(|text| Finding::new(Level::Warning, text))).collect()
}

/// Whether the findings on the cluster already report that the node with this URL is down.
pub(super) fn reports_down(cluster: &Value, thresholds: &Thresholds, url: &str) -> bool {
    let down = || nodes(cluster).filter(|node| !responds(node));
    let is_reported = level(down().count() as u64, thresholds.down_warning, thresholds.down_critical).is_some();
    let lacks_majority = health::of(cluster).has(FindingCode::NoQuorum);
    (is_reported || lacks_majority) && down().any(|node| node["clientUrl"] == url)
}

/// Whether this is a valid response of `/cluster`.
pub(super) fn is_cluster(response: &Value) -> bool {
    nodes(response).next().is_some()
}

/// Whether the response has the fields that only operators (`admin` tokens) get.
pub(super) fn is_for_operator(cluster: &Value) -> bool {
    nodes(cluster).any(|node| !node["peerAddr"].is_null())
}

pub(super) fn measure(cluster: &Value) -> Value {
    let number = |node: &Value, name: &str| node[name].as_u64().unwrap_or_default();
    json!({
        "leader": cluster["leader"],
        "term": cluster["term"],
        "nodes": nodes(cluster).count(),
        "down": nodes(cluster).filter(|node| !responds(node)).count(),
        "voters": voters(cluster).count(),
        "votersUp": voters(cluster).filter(|node| responds(node)).count(),
        "lag": nodes(cluster).map(|node| number(node, "lag")).max(),
        "connections": nodes(cluster).map(|node| number(node, "connections")).sum::<u64>(),
    })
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

    fn cluster(leader: Option<u64>, nodes: &[(&str, &str, u64)]) -> Value {
        let node = |(index, (role, state, lag)): (usize, &(&str, &str, u64))| {
            let lag = (*state == "up").then_some(lag);
            json!({ "id": index + 1, "role": role, "state": state, "lag": lag, "connections": 2 })
        };
        json!({ "node": 1, "leader": leader, "term": 3, "nodes": nodes.iter().enumerate().map(node).collect::<Vec<_>>() })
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
    fn thresholds_apply_also_to_a_node_that_reports_no_health() {
        let up = ("follower", "up", 0);
        check(Some(1), &[("leader", "up", 0), up, ("follower", "up", 9)], &[]);
        check(Some(1), &[("leader", "up", 0), up, ("learner", "draining", 0)], &[]);
        let down = ("follower", "down", 0);
        check(Some(1), &[("leader", "up", 0), down, up], &[(Level::Warning, "Node 2 (-) is down")]);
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
