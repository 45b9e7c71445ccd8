//! How many of a node's streams move to other nodes, and to which.
//!
//! A node's fair share of the streams is proportional to its cores. Connections don't count, since a proxy may carry
//! thousands of streams over one. Nodes learn of each other's load only once a second, so small differences are ignored.
//!
//! A new ephemeral node gets its share automatically, in waves of one drain window each. Only the streams that were
//! open at the first wave are asked to move. A stream that a load balancer sends back therefore stays, and the waves
//! end even if no stream reaches the new node. Other new nodes get no streams automatically: they may be far away, or
//! not meant for clients.

use std::collections::BTreeSet;

use super::readiness::readiness;
use super::{ClusterState, Member, NodeState};
use crate::consensus::types::NodeKind;
use crate::domain::NodeId;

/// A node counts as balanced if it is within a tenth of its fair share, or within [`TOLERANCE_STREAMS`] of it.
const TOLERANCE_DIVISOR: u64 = 10;
const TOLERANCE_STREAMS: u64 = 8;

/// Each wave moves at most a tenth of the streams that the node had when rebalancing began.
const WAVE_DIVISOR: u64 = 10;

/// Asks some of this node's streams to move.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) streams: u64,
    /// The URLs of the target nodes.
    pub(crate) nodes: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Begin rebalancing. The following waves may only move the streams that are open now.
    Begin,
    /// Ask streams to move, and give them time to do so before the next step.
    Wave(Transfer),
}

/// Sends streams to each ephemeral node that becomes ready.
#[derive(Debug, Default)]
pub(crate) struct Rebalancer {
    /// The ephemeral nodes that have been seen ready before, so that each starts a rebalancing only once.
    seen_ready: BTreeSet<NodeId>,
    /// The maximum number of streams to move per wave. `None` while no new node needs streams.
    wave_max: Option<u64>,
}

impl Rebalancer {
    pub(crate) fn step(&mut self, cluster: &ClusterState) -> Option<Action> {
        let own = cluster.member(cluster.node)?;
        if !may_move_streams(cluster) {
            return None;
        }

        let is_ready =
            |node: &Member| node.kind == NodeKind::Ephemeral && node.is_up() && node.reports(|report| report.ready);
        let ready: BTreeSet<NodeId> = cluster.others().filter(|node| is_ready(node)).map(|node| node.id).collect();
        self.seen_ready.retain(|id| cluster.member(*id).is_some());
        if !ready.is_subset(&self.seen_ready) {
            self.seen_ready.extend(ready);
            self.wave_max = if own.streams > 0 { Some(own.streams.div_ceil(WAVE_DIVISOR)) } else { None };
            return Some(Action::Begin);
        }

        let wave_max = self.wave_max?;
        let shares = Shares::among(cluster.others().filter(|node| node.kind != NodeKind::Learner).chain([own]));
        if !shares.is_uneven(own, is_ready) {
            // End the rebalancing only if all known ephemeral nodes are ready. One that is merely late to respond may
            // still need streams.
            if ready == self.seen_ready {
                self.wave_max = None;
            }
            return None;
        }

        let transfer = shares.transfer(own, is_ready)?;
        Some(Action::Wave(Transfer { streams: transfer.streams.min(wave_max), ..transfer }))
    }

    /// Records how many streams a wave has asked to move. Rebalancing ends if the node was able to move streams but
    /// found none.
    pub(crate) fn finish_wave(&mut self, cluster: &ClusterState, asked: u64) {
        if asked == 0 && may_move_streams(cluster) {
            self.wave_max = None;
        }
    }
}

/// Whether this node may move streams automatically. It must be able to accept their clients again, since a load
/// balancer may send them back.
fn may_move_streams(cluster: &ClusterState) -> bool {
    readiness(cluster).is_ok()
        && cluster.member(cluster.node).is_some_and(|own| !own.reports(|report| report.overloaded))
}

/// The streams that this node sends to others when an operator rebalances the cluster.
pub(crate) fn rebalance(cluster: &ClusterState) -> Option<Transfer> {
    let own = cluster.member(cluster.node).filter(|own| own.is_up())?;
    let shares = Shares::among(cluster.members.iter());
    if shares.is_uneven(own, |_| true) { shares.transfer(own, |_| true) } else { None }
}

/// The nodes to which a stopping node may send its streams. Permanent learners may be far away, so they are the second
/// choice. Nodes that haven't responded lately (`Suspect`) are the last resort, because a node that has just started
/// has not heard from any other yet.
pub(crate) fn drain_targets(cluster: &ClusterState) -> Vec<&Member> {
    let rank = |node: &Member| match node.state {
        NodeState::Up if node.kind != NodeKind::Learner => Some(1),
        NodeState::Up => Some(2),
        NodeState::Suspect => Some(3),
        NodeState::Down | NodeState::Draining => None,
    };
    let Some(best) = cluster.others().filter_map(rank).min() else { return Vec::new() };
    cluster.others().filter(|node| rank(node) == Some(best)).collect()
}

/// The URLs of the [`drain_targets`] that aren't clearly above their fair share of streams, so that no node ends up
/// with most of the streams.
pub(crate) fn drain_targets_with_room(cluster: &ClusterState) -> Vec<String> {
    let shares = Shares::among(drain_targets(cluster).into_iter());
    urls(shares.nodes.iter().copied().filter(|node| shares.surplus(node) <= shares.tolerance(node)))
}

/// The URLs at which clients reach these nodes.
pub(crate) fn urls<'a>(nodes: impl IntoIterator<Item = &'a Member>) -> Vec<String> {
    nodes.into_iter().map(|node| node.addresses.client.clone()).collect()
}

/// Computes each node's fair share of a group's streams, in proportion to its cores. Only nodes that are up count.
struct Shares<'a> {
    nodes: Vec<&'a Member>,
    streams: u64,
    cores: u64,
}

impl<'a> Shares<'a> {
    fn among(nodes: impl Iterator<Item = &'a Member>) -> Self {
        let nodes: Vec<_> = nodes.filter(|node| node.is_up()).collect();
        Self {
            streams: nodes.iter().map(|node| node.streams).sum(),
            cores: nodes.iter().copied().map(cores).sum(),
            nodes,
        }
    }

    /// Whether streams should move: `own` has clearly too many and a target has too few, or a target has clearly too
    /// few. The second case is for large clusters, where even an empty node leaves the others only slightly above their
    /// share.
    fn is_uneven(&self, own: &Member, is_target: impl Fn(&Member) -> bool) -> bool {
        let has_too_many = self.surplus(own) > self.tolerance(own);
        let mut targets = self.nodes.iter().filter(|node| is_target(node));
        targets.any(|node| {
            let tolerated_deficit = if has_too_many { 0 } else { self.tolerance(node) };
            self.deficit(node) > tolerated_deficit
        })
    }

    /// The streams that `own` sends to the targets. Each node covers a part of the targets' deficit, in proportion to
    /// its surplus.
    fn transfer(&self, own: &Member, is_target: impl Fn(&Member) -> bool) -> Option<Transfer> {
        let targets = || self.nodes.iter().copied().filter(|node| is_target(node) && self.deficit(node) > 0);
        let wanted: u64 = targets().map(|node| self.deficit(node)).sum();
        let available: u64 = self.nodes.iter().map(|node| self.surplus(node)).sum();
        let streams = (self.surplus(own) * wanted).div_ceil(available.max(1));
        if streams > 0 { Some(Transfer { streams, nodes: urls(targets()) }) } else { None }
    }

    fn share(&self, node: &Member) -> u64 {
        self.streams * cores(node) / self.cores.max(1)
    }

    fn surplus(&self, node: &Member) -> u64 {
        node.streams.saturating_sub(self.share(node))
    }

    fn deficit(&self, node: &Member) -> u64 {
        self.share(node).saturating_sub(node.streams)
    }

    fn tolerance(&self, node: &Member) -> u64 {
        TOLERANCE_STREAMS.max(self.share(node) / TOLERANCE_DIVISOR)
    }
}

fn cores(node: &Member) -> u64 {
    node.status.as_ref().map_or(1, |status| status.cores.max(1).into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::control::testing::{cluster, report};

    fn with_streams(nodes: &str, streams: &[u64]) -> ClusterState {
        let mut cluster = cluster(nodes);
        cluster.members.iter_mut().zip(streams).for_each(|(node, streams)| node.streams = *streams);
        cluster
    }

    fn transfer(streams: u64, nodes: &str) -> Transfer {
        Transfer { streams, nodes: nodes.split(' ').map(str::to_owned).collect() }
    }

    #[test]
    fn rebalancing_moves_surplus_streams_to_nodes_below_their_fair_share() {
        for (nodes, streams, expected) in [
            ("uuu", &[300, 0, 0][..], Some(transfer(200, "2 3"))),
            ("uuu", &[400, 200, 0], Some(transfer(200, "3"))),
            ("uxu", &[300, 0, 0], Some(transfer(150, "3"))),
            ("uuuuueeeeeee", &[1_200; 11], Some(transfer(100, "12"))),
            ("uu", &[1_050, 1_000], None),
            ("uu", &[12, 0], None),
            ("uu", &[0, 300], None),
            ("du", &[300, 0], None),
            ("u", &[1_000], None),
        ] {
            assert_eq!(rebalance(&with_streams(nodes, streams)), expected, "{nodes}: {streams:?}");
        }

        let mut unequal = with_streams("uu", &[300, 0]);
        Arc::make_mut(unequal.members[1].status.as_mut().unwrap()).cores = 4;
        assert_eq!(rebalance(&unequal), Some(transfer(200, "2")));
    }

    #[test]
    fn each_rebalancing_step_asks_a_tenth_of_the_streams_to_move_until_none_is_left_to_ask() {
        let cluster = with_streams("uel", &[1_000]);
        let mut overloaded = cluster.clone();
        report(&mut overloaded, 1).overloaded = true;

        let mut rebalancer = Rebalancer::default();
        assert_eq!(rebalancer.step(&with_streams("uul", &[1_000])), None);
        assert_eq!(rebalancer.step(&cluster), Some(Action::Begin));
        for (after, asked) in [(&cluster, 100), (&overloaded, 0), (&cluster, 0)] {
            assert_eq!(rebalancer.step(&overloaded), None);
            assert_eq!(rebalancer.step(&cluster), Some(Action::Wave(transfer(100, "2"))));
            rebalancer.finish_wave(after, asked);
        }
        assert_eq!(rebalancer.step(&cluster), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn rebalancing_gives_a_new_node_about_its_share_of_streams_in_a_cluster_of_any_size(streams in prop::collection::vec(500..1_000_u64, 1..30)) {
            let new = streams.len();
            let mut cluster = with_streams(&format!("{}e", "u".repeat(new)), &streams);
            let mut rebalancers: Vec<_> = streams.iter().map(|_| Rebalancer::default()).collect();

            for _ in 0..12 {
                // All nodes decide at once, from the same numbers.
                let mut seen = cluster.clone();
                for (index, rebalancer) in rebalancers.iter_mut().enumerate() {
                    seen.node = seen.members[index].id;
                    if let Some(Action::Wave(transfer)) = rebalancer.step(&seen) {
                        cluster.members[index].streams -= transfer.streams;
                        cluster.members[new].streams += transfer.streams;
                    }
                }
            }

            let share = streams.iter().sum::<u64>() / (new as u64 + 1);
            prop_assert!(cluster.members[new].streams.abs_diff(share) <= share / 10);
        }
    }

    #[test]
    fn a_draining_node_prefers_to_move_streams_to_nearby_nodes_that_are_up_and_have_capacity() {
        for (nodes, expected) in [("dusel", "2 4"), ("dsl", "3"), ("dxsd", "3"), ("dxd", "")] {
            assert_eq!(urls(drain_targets(&cluster(nodes))).join(" "), expected, "{nodes}");
        }
        for (streams, expected) in [([0, 5_000, 100], "3"), ([0, 5_000, 4_800], "2 3"), ([0; 3], "2 3")] {
            assert_eq!(drain_targets_with_room(&with_streams("duux", &streams)).join(" "), expected);
        }
    }
}
