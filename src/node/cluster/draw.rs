//! A new ephemeral node draws its share of the streams: once it is ready, the nodes that have more than theirs send it some.
//!
//! They do so in rounds, each of one drain window. Only streams that were open at the first round are asked. So one that a
//! balancer sends back stays, and a draw ends even if nothing arrives.
//!
//! Other new nodes draw nothing: they may be far away, or not meant for clients.

use std::collections::BTreeSet;

use tokio::time::sleep;

use super::balance::{Excess, excess, to_f64};
use super::status::{ClusterView, NodeState, POLL_INTERVAL};
use crate::domain::NodeId;
use crate::node::Node;
use crate::node::migration::Generation;

/// A round asks at most this fraction of the streams that a node had at first.
const ROUND_SHARE_MAX: f64 = 0.1;

/// The progress of a draw, on a node that gives. Streams are estimated by connections.
#[derive(Debug)]
struct Draw {
    /// The streams that may be asked.
    streams: Generation,
    at_first: f64,
    unasked: f64,
}

impl Draw {
    fn new(streams: Generation, connections: f64) -> Self {
        Self { streams, at_first: connections, unasked: connections }
    }

    /// The fraction of the unasked streams that the next round asks, if this many are too many. `None` if all were asked.
    fn next_round(&mut self, surplus: f64) -> Option<f64> {
        let (unasked, asked) = (self.unasked, surplus.min(ROUND_SHARE_MAX * self.at_first));
        self.unasked -= asked;
        (unasked > 0.0).then(|| (asked / unasked).min(1.0))
    }
}

impl Node {
    /// Sends streams to each ephemeral node that becomes ready. Never completes.
    pub(in crate::node) async fn give_to_new_nodes(self) {
        let (migrations, window) = (&self.inner.migrations, self.inner.settings.move_window);
        let (mut seen_ready, mut draw) = (BTreeSet::new(), None);
        loop {
            sleep(POLL_INTERVAL).await;
            if self.readiness().is_err() {
                continue;
            }
            let view = self.cluster();
            let connections = to_f64(self.inner.settings.connections.count());
            let ready = self.ready_ephemeral_nodes(&view);
            seen_ready.retain(|id| view.nodes.iter().any(|node| node.id == *id));
            if !ready.is_subset(&seen_ready) {
                seen_ready.extend(ready.iter().copied());
                draw = Some(Draw::new(migrations.generation(), connections));
            }
            let Some(current) = &mut draw else { continue };
            if let Some(Excess { share, nodes }) = excess(&view, |node| ready.contains(&node))
                && let Some(share) = current.next_round(share * connections)
            {
                migrations.begin_draw(nodes, current.streams, share, window);
                migrations.wait_for_last_window(window).await;
            } else if ready == seen_ready {
                // Otherwise it waits: a new node may just be late to respond.
                draw = None;
            }
        }
    }

    fn ready_ephemeral_nodes(&self, view: &ClusterView) -> BTreeSet<NodeId> {
        let is_ready = |node: NodeId| self.inner.peer_health.report(node).is_some_and(|report| report.ready);
        let up = view.nodes.iter().filter(|node| node.state == NodeState::Up).map(|node| node.id);
        up.filter(|node| is_ready(*node) && self.is_ephemeral(*node)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In percent of the unasked ones, for a node with 1,000 streams.
    fn rounds(surpluses: &[f64]) -> Vec<f64> {
        let mut draw = Draw::new(Generation::default(), 1_000.0);
        surpluses.iter().map_while(|surplus| draw.next_round(*surplus)).map(|share| (share * 100.0).round()).collect()
    }

    #[test]
    fn a_round_asks_a_tenth_and_no_more_than_the_surplus() {
        assert_eq!(rounds(&[240.0, 140.0, 40.0]), [10.0, 11.0, 5.0]);
    }

    #[test]
    fn a_draw_ends_once_all_were_asked_even_if_they_came_back() {
        assert_eq!(rounds(&[250.0; 100]), [10.0, 11.0, 13.0, 14.0, 17.0, 20.0, 25.0, 33.0, 50.0, 100.0]);
    }
}
