//! The health report in a `/cluster` response, for the commands that show it.

use super::output::pluralize;
use crate::api::cluster::ClusterBody;
use crate::health::{Finding, Health};

/// What is shown in place of a health report in a form that this release doesn't know.
pub(super) const UNREADABLE: &str = "The node's health report can't be read. Use the node's release of this command.";

/// The cluster's health, with only the findings that need attention. `None` if it is [unreadable](UNREADABLE).
pub(super) fn of(cluster: &ClusterBody) -> Option<Health> {
    let mut health = cluster.health.clone()?;
    health.findings.retain(Finding::needs_attention);
    Some(health)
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
pub(super) fn lines(cluster: &ClusterBody) -> Vec<String> {
    match &cluster.health {
        Some(health) => [health.summary.clone()].into_iter().chain(health.findings.iter().map(Finding::line)).collect(),
        None => vec![UNREADABLE.to_owned()],
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::api::cluster::{NodeBody, StateBody};
    use crate::domain::{NodeId, majority};
    use crate::health::{DownReason, Observations, ObservedNode};

    /// A cluster with nodes of these roles and states, as node 1 describes it.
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
        let format = json!({ "version": 12, "oldestRelease": "0.11.0" });
        let cluster =
            json!({ "cluster": "c", "node": 1, "leader": leader, "term": 3, "format": format, "nodes": nodes });
        let cluster = from_value(cluster).expect("a cluster");
        ClusterBody { health: Some(report(&cluster)), ..cluster }
    }

    /// The health that a node would report for these nodes.
    pub(in crate::cli) fn report(cluster: &ClusterBody) -> Health {
        let node = |node: &NodeBody| ObservedNode {
            is_voter: node.is_voter(),
            is_draining: node.state == StateBody::Draining,
            down_reason: (!node.responds()).then_some(DownReason::Down),
            ..ObservedNode::healthy(NodeId::new(node.id), node.client_url.clone())
        };
        let has_majority = cluster.voters_up() >= majority(cluster.voters().count());
        Health::of(&Observations {
            node: NodeId::new(cluster.node),
            leader: cluster.leader.map(NodeId::new),
            writable: cluster.leader.is_some() && has_majority,
            is_starting_in_working_cluster: false,
            nodes: cluster.nodes.iter().map(node).collect(),
        })
    }
}
