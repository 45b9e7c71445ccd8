//! The health of a cluster: whether it can write, how many more nodes may fail, what is wrong, and what to do.
//!
//! Only this module evaluates health and describes problems ([`Finding`]s). The log, `/cluster`, the web console, the
//! metrics and the CLI show its result. It is pure: the node supplies its [`Observations`] and the time.
//!
//! ```text
//! Observations → Health ─→ EventLog: what has changed, for the log and the console
//! Counters of all nodes → Load → LoadHistory: the last hour
//! ```

mod access;
mod application;
mod code;
mod difference;
mod event_log;
mod finding;
mod growth;
mod headroom;
mod limits;
mod links;
mod load;
mod nodes;
mod observations;
mod settings;
mod storage;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(crate) use self::access::AccessSettings;
pub(crate) use self::code::FindingCode;
pub(crate) use self::difference::ReplacementObstacle;
pub(crate) use self::event_log::{Event, EventLog};
pub(crate) use self::finding::Finding;
pub(crate) use self::growth::{Growth, Ranking};
pub(crate) use self::headroom::StreamConnections;
pub(crate) use self::load::{Counters, Load, LoadHistory, POINT_INTERVAL, Point, SAMPLE_INTERVAL};
pub(crate) use self::observations::{DownReason, Observations, ObservedNode, StartPhase};
pub(crate) use self::settings::CERTIFICATE_WARNING_DAYS;
pub(crate) use self::storage::DiskUse;

/// `warning`: writes work, but something needs attention. `critical`: writes fail, or a certificate has expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    #[default]
    Ok,
    Warning,
    Critical,
}

/// The health of the cluster, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = ClusterHealth)]
pub(crate) struct Health {
    pub(crate) status: Severity,
    /// Whether this node is in contact with a leader that can commit writes.
    pub(crate) writable: bool,
    /// How many more voters may fail before writes stop.
    pub(crate) failure_tolerance: usize,
    /// Human-readable summary.
    pub(crate) summary: String,
    /// Detected problems, most severe first.
    pub(crate) findings: Vec<Finding>,
}

impl Health {
    pub(crate) fn of(observations: &Observations) -> Self {
        let writable = observations.writable;
        let is_starting = observations.is_starting_in_working_cluster;
        let why_unwritable = match (writable, is_starting) {
            (true, _) => None,
            (false, true) => Some(Finding::node_awaits_leader(observations.node)),
            (false, false) => Some(outage(observations)),
        };
        let per_node = observations.nodes.iter().flat_map(|node| findings_of(node, writable));
        let mut findings: Vec<Finding> = why_unwritable
            .into_iter()
            .chain(per_node)
            .chain(headroom::finding(observations))
            .chain(access::finding(observations))
            .collect();
        findings.sort_by_key(|finding| (Reverse(finding.status), finding.key()));
        // Several nodes may report the same problem.
        findings.dedup_by_key(|finding| finding.key());

        let in_sync = observations.voters().filter(|node| node.is_in_sync());
        let failure_tolerance = if writable { in_sync.count().saturating_sub(observations.majority()) } else { 0 };
        let status = findings.first().map_or(Severity::Ok, |finding| finding.status);

        let refuses_publishes = findings.iter().any(|finding| finding.code == FindingCode::PublishesRefused);
        let state = match status {
            _ if refuses_publishes => "Publishes are refused.",
            Severity::Ok => "Healthy.",
            Severity::Warning | Severity::Critical => "Writes work.",
        };
        let summary = match failure_tolerance {
            _ if !writable && is_starting => "This node can't write yet.".to_owned(),
            _ if !writable => "Nothing can be written.".to_owned(),
            0 if observations.voters().count() == 1 || observations.voters().all(ObservedNode::is_intact) => {
                format!("{state} No redundancy.")
            }
            0 => format!("{state} Can't lose another node."),
            1 => format!("{state} Can lose 1 more node."),
            nodes => format!("{state} Can lose {nodes} more nodes."),
        };
        Self { status, writable, failure_tolerance, summary, findings }
    }

    /// Sets the `problems` that keep this node from joining its cluster as the cause of each finding that says why
    /// it can't write, unless that finding has a cause.
    pub(crate) fn explain_outage(&mut self, problems: &[String]) {
        if problems.is_empty() || self.writable {
            return;
        }

        let prevents_writes = |code: FindingCode| code.is_outage() || code == FindingCode::NodePartitioned;
        for finding in self.findings.iter_mut().filter(|finding| prevents_writes(finding.code)) {
            finding.cause.get_or_insert_with(|| problems.join("; "));
        }
    }

    /// Whether writes fail, and a finding says so. A node that merely awaits its leader reports no outage.
    pub(crate) fn reports_outage(&self) -> bool {
        !self.writable && self.findings.iter().any(|finding| finding.code.is_outage())
    }

    pub(crate) fn has(&self, code: FindingCode) -> bool {
        self.findings.iter().any(|finding| finding.code == code)
    }
}

/// Returns the finding that explains why the cluster can't accept writes.
fn outage(observations: &Observations) -> Finding {
    let mut reported = observations.nodes.iter().flat_map(|node| &node.findings);
    if let Some(finding) = reported.find(|finding| finding.code.is_outage()) {
        return finding.clone();
    }

    let leader = observations.nodes.iter().find(|node| Some(node.id) == observations.leader);
    if let Some(ObservedNode { id, down_reason: Some(DownReason::OneWay(cause)), .. }) = leader {
        return Finding::leader_unreachable(observations.node, *id, cause.clone());
    }

    let missing: Vec<&ObservedNode> = observations.voters().filter(|node| !node.is_available()).collect();
    let available = observations.voters().count() - missing.len();
    if !missing.is_empty() && available < observations.majority() {
        Finding::no_quorum(observations, &missing)
    } else {
        Finding::no_leader(observations)
    }
}

fn findings_of(node: &ObservedNode, writable: bool) -> Vec<Finding> {
    if let Some(down_reason) = &node.down_reason {
        let may_be_gone = node.is_ephemeral && !matches!(down_reason, DownReason::OneWay(_));
        return if may_be_gone { Vec::new() } else { vec![Finding::node_down(node, down_reason, writable)] };
    }

    let mut findings = node.findings.clone();
    // Report only the root cause: a node with a full disk also loses the leader, and lags.
    let should_keep_up = writable && !node.has(FindingCode::DiskFull);
    if should_keep_up {
        if !node.has_leader_contact && node.is_available() {
            findings.push(Finding::node_partitioned(node));
        }
        if let Some(lag) = node.lag {
            findings.push(Finding::node_lagging(node.id, lag));
        }
    }

    if let Some(offset) = node.clock_offset
        && offset.is_large()
    {
        findings.push(Finding::clock_skew(node.id, offset));
    }
    findings
}
