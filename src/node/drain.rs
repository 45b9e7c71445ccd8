//! The first step of a graceful stop: new clients are sent to other nodes, another node becomes the leader, and open
//! streams move. Writes are served until the end.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::status::{ClusterView, NodeState};
use super::{Node, ticker};

/// Time for the response to a drain command to be written. An idle follower would close the connection before that.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);

/// How long a change of voters may delay a stop: a learner that is nearly there catches up, and two entries are committed.
const VOTER_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often that change is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Progress of a graceful stop.
#[derive(Debug, Default)]
pub(super) struct Drain {
    /// An operator has requested the stop.
    requested: CancellationToken,
    /// New clients are sent elsewhere.
    begun: CancellationToken,
}

impl Drain {
    pub(super) fn has_begun(&self) -> bool {
        self.begun.is_cancelled()
    }

    pub(super) fn request_stop(&self) {
        self.requested.cancel();
    }
}

impl Node {
    /// Completes shortly after an operator tells this node to stop.
    pub async fn stop_requested(&self) {
        self.inner.drain.requested.cancelled().await;
        sleep(RESPONSE_GRACE).await;
    }

    /// Lets a change of voters finish, transfers leadership, and sends the streams to other nodes. Returns once all of them
    /// are closed, at the latest after the [drain window](super::Settings::move_window); at once if there is no other node.
    pub async fn drain(&self) {
        self.inner.drain.begun.cancel();
        let _ = timeout(VOTER_CHANGE_TIMEOUT, self.wait_for_voter_change()).await;
        self.inner.consensus.transfer_leadership().await;
        let nodes = other_nodes(self.cluster());
        if nodes.is_empty() {
            return;
        }
        let (window, migrations) = (self.inner.settings.move_window, &self.inner.migrations);
        migrations.begin(nodes, 1.0, window);
        // Streams that are still open then end with the server.
        migrations.wait_for_streams(window).await;
    }

    /// While a dead voter is being replaced, the majority may need every other voter.
    async fn wait_for_voter_change(&self) {
        let (consensus, mut checks) = (&self.inner.consensus, ticker(CHECK_INTERVAL));
        loop {
            let view = self.cluster();
            let is_voter = view.voters().any(|voter| voter.id == view.node);
            let is_up = |id| {
                view.nodes.iter().any(|node| node.id == id && matches!(node.state, NodeState::Up | NodeState::Suspect))
            };
            if !(is_voter && view.leader.is_some() && consensus.is_changing_voters(is_up)) {
                return;
            }
            checks.tick().await;
        }
    }
}

/// The URLs of the other nodes that are up. If there are none, those of suspect nodes (silent, but not known to be
/// down): a node that has just started has not heard from the others yet.
fn other_nodes(view: ClusterView) -> Vec<String> {
    let mut others = view.nodes;
    others.retain(|node| node.id != view.node);
    let is_any_up = others.iter().any(|node| node.state == NodeState::Up);
    let wanted = if is_any_up { NodeState::Up } else { NodeState::Suspect };
    others.into_iter().filter(|node| node.state == wanted).map(|node| node.client_url).collect()
}

#[cfg(test)]
mod tests {
    use NodeState::{Down, Draining, Suspect, Up};
    use uuid::Uuid;

    use super::*;
    use crate::domain::NodeId;
    use crate::node::status::testing::node;

    #[test]
    fn streams_go_to_nodes_that_are_up_or_else_to_suspect_ones() {
        assert_eq!(other_nodes_of(&[Draining, Up, Suspect, Up]), ["2", "4"]);
        assert_eq!(other_nodes_of(&[Draining, Down, Suspect, Draining]), ["3"]);
        assert_eq!(other_nodes_of(&[Up, Down, Draining]), [""; 0]);
    }

    /// Where the streams of node 1 go if the nodes have these states.
    fn other_nodes_of(states: &[NodeState]) -> Vec<String> {
        let nodes = (1..).zip(states).map(|(id, state)| node(id, *state)).collect();
        other_nodes(ClusterView { cluster: Uuid::nil(), node: NodeId::new(1), leader: None, term: 1, nodes })
    }
}
