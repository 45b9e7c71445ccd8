//! The health report in a `/cluster` response, for the commands that show it.

use super::output::pluralize;
use crate::api::cluster::{ClusterBody, NodeBody, StateBody};
use crate::domain::{ClockOffset, NodeId, majority};
use crate::health::{DownReason, Finding, Health, Observations, ObservedNode};

/// The cluster's health, with only the findings that need attention.
pub(super) fn of(cluster: &ClusterBody) -> Health {
    let mut health = with_notices(cluster);
    health.findings.retain(Finding::needs_attention);
    health
}

/// The health that the node reports. Older versions report none, so it is computed here from the node list.
pub(super) fn with_notices(cluster: &ClusterBody) -> Health {
    cluster.health.clone().unwrap_or_else(|| Health::of(&observations(cluster)))
}

/// The cluster in one line.
pub(super) fn headline(cluster: &ClusterBody) -> String {
    let up = cluster.voters_up();
    let voters = cluster.voters().count();
    let ephemeral = match cluster.nodes.iter().filter(|node| node.ephemeral && node.responds()).count() {
        0 => String::new(),
        count => format!(", and {}", pluralize(count, "ephemeral node")),
    };
    format!("cluster {}, term {}: {up} of {voters} voters are up{ephemeral}", cluster.cluster, cluster.term)
}

/// The summary, and a line for each finding (detected problem).
pub(super) fn lines(health: &Health) -> impl Iterator<Item = String> {
    [health.summary.clone()].into_iter().chain(health.findings.iter().map(Finding::line))
}

/// The input of the health checks.
fn observations(cluster: &ClusterBody) -> Observations {
    let node = |node: &NodeBody| ObservedNode {
        is_voter: node.is_voter(),
        is_draining: node.state == StateBody::Draining,
        down_reason: (!node.responds()).then_some(DownReason::Down),
        clock_offset: node.clock_offset_ms.map(ClockOffset::from_millis),
        ..ObservedNode::healthy(NodeId::new(node.id), node.client_url.clone())
    };
    let has_majority = cluster.voters_up() >= majority(cluster.voters().count());
    Observations {
        node: NodeId::new(cluster.node),
        leader: cluster.leader.map(NodeId::new),
        writable: cluster.leader.is_some() && has_majority,
        is_starting_in_working_cluster: false,
        nodes: cluster.nodes.iter().map(node).collect(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// A cluster with nodes of these roles and states, as node 1 of the oldest release describes it.
    pub(in crate::cli) fn cluster(leader: Option<u64>, nodes: &[(&str, &str)]) -> ClusterBody {
        let node = |(id, &(role, state)): (u64, &(&str, &str))| {
            let is_up = state == "up";
            json!({
                "id": id, "role": role, "clientUrl": "http://a:7375", "peerAddr": "a:7376", "state": state,
                "silentMs": (!is_up).then_some(125_000), "applied": 5, "lag": is_up.then_some(0), "cores": 2,
                "connections": 12, "version": if is_up { "1.2.3" } else { "" },
            })
        };
        let nodes: Vec<_> = (1..).zip(nodes).map(node).collect();
        from_value(json!({ "cluster": "c", "node": 1, "leader": leader, "term": 3, "nodes": nodes }))
            .expect("a cluster")
    }
}
