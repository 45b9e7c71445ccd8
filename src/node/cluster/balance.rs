//! Load balancing: which node takes a new stream.
//!
//! Nodes learn of each other's load only once a second. So small differences are ignored, or all new streams of a
//! second would go to the same node.
//!
//! Clients choose a node themselves. They are not redirected, since a browser would reconnect to the target of the
//! redirect from then on.

use std::cmp::Ordering;

use crate::node::{Node, NodeState, NodeView};

/// Differences in CPU usage (0 to 1) below this are ignored.
const CPU_USAGE_TOLERANCE: f64 = 0.15;

/// Relative differences in connections per core below this are ignored.
const CONNECTIONS_RELATIVE_TOLERANCE: f64 = 0.1;

/// Absolute differences in connections per core below this are ignored.
const CONNECTIONS_ABSOLUTE_TOLERANCE: f64 = 8.0;

impl Node {
    /// The nodes that take streams, the best one for a new stream first. The order is random within limits, so that
    /// clients that all take the first don't all go to one node.
    pub(crate) fn nodes_for_stream(&self) -> Vec<NodeView> {
        rank_for_new_stream(self.cluster().nodes)
    }
}

/// Orders the nodes that are up by repeatedly taking the less loaded of two random ones. (Mitzenmacher,
/// The power of two choices in randomized load balancing, 2001.)
fn rank_for_new_stream(nodes: Vec<NodeView>) -> Vec<NodeView> {
    let mut remaining: Vec<NodeView> = nodes.into_iter().filter(|node| node.state == NodeState::Up).collect();
    fastrand::shuffle(&mut remaining);

    let mut ordered = Vec::with_capacity(remaining.len());
    while let Some(one) = remaining.pop() {
        let index = fastrand::usize(..remaining.len().max(1));
        ordered.push(match remaining.get_mut(index) {
            Some(other) if compare_load(other, &one) == Ordering::Less => std::mem::replace(other, one),
            _ => one,
        });
    }
    ordered
}

/// Compares the load of two nodes.
fn compare_load(one: &NodeView, other: &NodeView) -> Ordering {
    if let (Some(one), Some(other)) = (one.cpu, other.cpu)
        && (one - other).abs() > CPU_USAGE_TOLERANCE
    {
        return one.total_cmp(&other);
    }

    let one = connections_per_core(one);
    let other = connections_per_core(other);
    let tolerance = CONNECTIONS_ABSOLUTE_TOLERANCE.max(CONNECTIONS_RELATIVE_TOLERANCE * one.max(other));
    if (one - other).abs() > tolerance { one.total_cmp(&other) } else { Ordering::Equal }
}

fn connections_per_core(node: &NodeView) -> f64 {
    to_f64(node.connections) / f64::from(node.cores.max(1))
}

#[expect(clippy::cast_precision_loss, reason = "counts of connections are far below 2^52")]
fn to_f64(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::cluster::status::testing::node;

    /// Nodes that are up, from connections, cores and CPU usage.
    fn nodes(loads: &[(u64, u32, f64)]) -> Vec<NodeView> {
        let view = |(id, &(connections, cores, cpu)): (u64, &(u64, u32, f64))| NodeView {
            connections,
            cores,
            cpu: Some(cpu),
            ..node(id, NodeState::Up)
        };
        (1..).zip(loads).map(view).collect()
    }

    /// How often each node comes first, for 1,000 new streams.
    fn first_picks(nodes: &[NodeView]) -> Vec<usize> {
        let first_picks: Vec<u64> = (0..1_000).map(|_| rank_for_new_stream(nodes.to_vec())[0].id.get()).collect();
        nodes.iter().map(|node| first_picks.iter().filter(|first| **first == node.id.get()).count()).collect()
    }

    #[test]
    fn new_streams_spread_over_nodes_of_similar_load() {
        for loads in [[(0, 2, 0.0); 3], [(1_000, 2, 0.3), (1_050, 2, 0.2), (1_080, 2, 0.3)]] {
            let first_picks = first_picks(&nodes(&loads));
            assert!(first_picks.iter().all(|first| (200..470).contains(first)), "{first_picks:?}");
        }
    }

    #[test]
    fn a_node_with_more_load_gets_fewer_new_streams() {
        // Two different nodes are compared, so the one with more load never comes first.
        let busy = first_picks(&nodes(&[(100, 2, 0.9), (100, 2, 0.2), (100, 2, 0.2)]));
        let crowded = first_picks(&nodes(&[(9_000, 2, 0.2), (1_000, 2, 0.2), (1_000, 2, 0.2)]));
        let small = first_picks(&nodes(&[(1_000, 1, 0.2), (1_000, 4, 0.2), (1_000, 4, 0.2)]));
        for first_picks in [busy, crowded, small] {
            assert!(first_picks[0] == 0 && first_picks[1].min(first_picks[2]) > 300, "{first_picks:?}");
        }
    }

    #[test]
    fn a_new_stream_is_directed_only_to_nodes_that_are_up() {
        let mut nodes = nodes(&[(1, 2, 0.1), (2, 2, 0.2), (3, 2, 0.3)]);
        nodes.extend([NodeState::Suspect, NodeState::Down, NodeState::Draining].map(|state| node(9, state)));
        let mut offered: Vec<u64> = rank_for_new_stream(nodes).iter().map(|node| node.id.get()).collect();
        offered.sort_unstable();
        assert_eq!(offered, [1, 2, 3]);
    }
}
