//! The health report in a `/cluster` response, for the commands that show it.

use serde::Deserialize;
use serde_json::Value;

use crate::domain::{ClockOffset, NodeId};
use crate::health::{DownReason, Finding, Health, Observations, ObservedNode};

/// The health that the node reports. Older versions report none, so it is computed here from the node list.
pub(super) fn of(cluster: &Value) -> Health {
    Health::deserialize(&cluster["health"]).unwrap_or_else(|_| Health::of(&observations(cluster)))
}

/// The cluster in one line.
pub(super) fn headline(cluster: &Value) -> String {
    let (id, term) = (cluster["cluster"].as_str().unwrap_or("-"), &cluster["term"]);
    let (up, voters) = (voters(cluster).filter(|node| responds(node)).count(), voters(cluster).count());
    format!("cluster {id}, term {term}: {up} of {voters} voters are up")
}

/// The summary, and a line for each finding (detected problem).
pub(super) fn lines(health: &Health) -> impl Iterator<Item = String> {
    [health.summary.clone()].into_iter().chain(health.findings.iter().map(Finding::line))
}

pub(super) fn nodes(cluster: &Value) -> impl Iterator<Item = &Value> {
    cluster["nodes"].as_array().into_iter().flatten()
}

pub(super) fn voters(cluster: &Value) -> impl Iterator<Item = &Value> {
    nodes(cluster).filter(|node| node["role"] != "learner")
}

/// A draining node still responds.
pub(super) fn responds(node: &Value) -> bool {
    matches!(node["state"].as_str(), Some("up" | "draining"))
}

/// The input of the health checks.
fn observations(cluster: &Value) -> Observations {
    let id = |id: &Value| id.as_u64().map(NodeId::new);
    let node = |node: &Value| ObservedNode {
        is_voter: node["role"] != "learner",
        is_draining: node["state"] == "draining",
        down_reason: (!responds(node)).then_some(DownReason::Down),
        clock_offset: node["clockOffsetMs"].as_i64().map(ClockOffset::from_millis),
        ..ObservedNode::healthy(
            id(&node["id"]).unwrap_or_default(),
            node["clientUrl"].as_str().unwrap_or("-").to_owned(),
        )
    };
    let leader = id(&cluster["leader"]);
    let has_majority = 2 * voters(cluster).filter(|node| responds(node)).count() > voters(cluster).count();
    Observations {
        node: id(&cluster["node"]).unwrap_or_default(),
        leader,
        writable: leader.is_some() && has_majority,
        nodes: nodes(cluster).map(node).collect(),
    }
}
