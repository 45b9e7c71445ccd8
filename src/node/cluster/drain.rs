//! A graceful stop, up to the end of consensus. First new clients are sent to other nodes, another node becomes the
//! leader, and open streams move; writes are served meanwhile. Then new writes are refused, and those in flight are
//! answered.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use super::wire::Stopping;
use crate::control::rebalancer::{drain_targets, urls};
use crate::domain::NodeId;
use crate::node::migration::MigrationScope;
use crate::node::{ClusterView, Node, NodeState, ticker};
use crate::rpc::Channel;

/// How long a node delays its stop after a drain command, so that it can send the response. An idle follower would
/// otherwise close the connection first.
const DRAIN_RESPONSE_GRACE: Duration = Duration::from_millis(500);

/// How long a change of voters may delay a stop: long enough for a learner to finish catching up, and for two commits.
const VOTER_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a stopping node checks whether a change of voters has finished.
const VOTER_CHANGE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long writes in flight may delay a stop: a write waits for up to three disk flushes, and a disk that takes 5 s
/// for a flush counts as stalled.
const IN_FLIGHT_WRITES_TIMEOUT: Duration = Duration::from_secs(15);

/// How long another node may take to confirm that it forwards no more writes to this one.
const STOP_NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// The extra time that a stopping node gets to close its peer port, before writes may be forwarded to it again.
const PEER_PORT_CLOSE_MARGIN: Duration = Duration::from_millis(500);

/// Progress of a graceful stop. Clones share it.
#[derive(Clone, Debug)]
pub(in crate::node) struct Drain {
    /// Cancelled when an operator requests the stop.
    stop_requested: CancellationToken,
    /// Cancelled when the node begins to drain or stop. New clients are then sent elsewhere.
    pub(in crate::node) begun: CancellationToken,
    /// The writes in flight, including those that other nodes have forwarded. The tracker is closed once new writes are
    /// rejected.
    pub(in crate::node) writes: TaskTracker,
    /// Cancelled when no more entries will be applied, because the node stops or the cluster has expelled it.
    pub(in crate::node) applying_stopped: CancellationToken,
}

impl Drain {
    pub(in crate::node) fn new(stop: &CancellationToken) -> Self {
        Self {
            stop_requested: CancellationToken::new(),
            begun: stop.child_token(),
            writes: TaskTracker::new(),
            applying_stopped: stop.child_token(),
        }
    }

    pub(in crate::node) fn has_begun(&self) -> bool {
        self.begun.is_cancelled()
    }

    pub(super) fn request_stop(&self) {
        self.stop_requested.cancel();
    }
}

impl Node {
    /// Completes shortly after an operator tells this node to stop.
    pub(crate) async fn stop_requested(&self) {
        self.inner.drain.stop_requested.cancelled().await;
        sleep(DRAIN_RESPONSE_GRACE).await;
    }

    /// Lets a change of voters finish, transfers leadership, and sends the streams to other nodes. Returns once all streams
    /// are closed or have used up their time to move, or immediately if no other node can take them.
    pub(crate) async fn drain(&self) {
        self.inner.drain.begun.cancel();
        let _ = timeout(VOTER_CHANGE_TIMEOUT, self.wait_for_voter_change()).await;
        self.inner.consensus.transfer_leadership().await;

        let nodes = urls(drain_targets(&self.inner.observer.state()));
        if nodes.is_empty() {
            return;
        }

        let window = self.inner.settings.drain_window;
        let migrations = &self.inner.migrations;
        migrations.begin(nodes, MigrationScope::All, window);
        // Wait for the streams to move to other nodes. Any that remain after the wait are closed when the server stops.
        self.inner.tasks.stop.run_until_cancelled(migrations.wait_for_streams(window)).await;
    }

    /// Refuses new writes, and waits until those in flight have their outcomes, on whichever node they began.
    pub(crate) async fn finish_writes(&self) {
        let Drain { begun, writes, .. } = &self.inner.drain;
        begun.cancel();
        writes.close();
        if timeout(IN_FLIGHT_WRITES_TIMEOUT, writes.wait()).await.is_err() {
            warn!("writes are still in flight, stopping without their outcome");
        }

        // A node that the cluster has rejected doesn't announce its stop: it isn't the leader, and another process may
        // be using its id.
        if self.expelled().is_none() {
            self.send_stop_notice().await;
        }
    }

    /// Tells the other nodes to forward no more writes. A write that arrived while the port closes would have an
    /// unknown outcome.
    async fn send_stop_notice(&self) {
        let ClusterView { node, nodes, .. } = self.cluster();
        let others = nodes.iter().filter(|other| other.id != node && other.state != NodeState::Down);
        let peers = self.inner.consensus.peers();
        let others: Vec<_> =
            others.map(|other| peers.connect(&other.peer_addr, Some(other.id), Channel::Status)).collect();
        join_all(others.iter().map(|peer| peer.ask(&Stopping { node }, STOP_NOTICE_TIMEOUT))).await;
    }

    /// Stops forwarding writes to `node`, which is about to stop, and waits for the writes that were already forwarded
    /// to it.
    pub(crate) async fn handle_stop_notice(&self, node: NodeId, deadline: Instant) {
        let consensus = &self.inner.consensus;
        let calls = self.inner.writer.forwarder.calls_to(node);
        calls.close();
        let _ = timeout_at(deadline, calls.wait()).await;

        if consensus.leadership().leader == Some(node) {
            // Catch up while the stopping leader is still there. Forwarded writes are acknowledged only once they are
            // applied here, and there may be no next leader to report them as committed.
            let _ = self.read_barrier(deadline).await;
        }

        // Allow forwarding to the stopping node again later: if it is the only voter, it leads again after its restart,
        // perhaps in the same term.
        let consensus = consensus.clone();
        self.inner.tasks.spawn("stop notice", async move {
            let _ = timeout_at(deadline + PEER_PORT_CLOSE_MARGIN, consensus.wait(|now| now.leader != Some(node))).await;
            calls.reopen();
        });
    }

    /// Waits until no change of voters is under way. While a dead voter is being replaced, the majority may need this
    /// node.
    async fn wait_for_voter_change(&self) {
        let consensus = &self.inner.consensus;
        let mut checks = ticker(VOTER_CHANGE_CHECK_INTERVAL);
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
