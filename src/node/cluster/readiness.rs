//! Whether a node is ready: to serve, and for the next node to be stopped.
//!
//! Orchestrators stop the next node as soon as the last one is ready. So a node that is to vote is not ready at first,
//! although it serves: until it votes, and if it is new, until the cluster could lose another voter.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thiserror::Error;
use tokio::time::timeout;

use crate::domain::NodeId;
use crate::health::Finding;
use crate::node::{ClusterView, Node, NodeState};

/// How many log entries a ready node may lag behind: about as many as commit within a heartbeat.
const READY_LAG: u64 = 256;

/// How long a request waits while a snapshot is loaded. That is enough for a small one, and less than a probe's usual timeout.
const LOADING_WAIT: Duration = Duration::from_millis(500);

/// Why a node is not ready to serve.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum NotReady {
    /// It has not yet applied everything that was committed before it started.
    #[error("the node is starting")]
    Starting,
    #[error("the node is {behind} log entries behind the leader")]
    CatchingUp { behind: u64 },
    /// The disk is full. The node continues by itself once there is free space.
    #[error("the disk has no room for the node's log")]
    NoRoom,
    /// There is no leader, and none can be elected.
    #[error(
        "{} of {voters} voters respond, and {} are needed; no response from {}",
        voters - missing.len(), voters / 2 + 1, names(missing)
    )]
    NoMajority { voters: usize, missing: Vec<NodeId> },
    #[error("the node has no contact with a leader")]
    NoLeader,
    #[error("the node is stopping")]
    Stopping,
}

/// Why a readiness probe fails: [`NotReady`], and the reasons that it has no variant for.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum ProbeFailure {
    #[error(transparent)]
    NotReady(#[from] NotReady),
    #[error("the node's disk doesn't complete its writes")]
    DiskStalled,
    #[error("the node is a cluster of its own, at an address at which another cluster has a member")]
    TwoClusters,
    #[error("the node has no vote yet")]
    NoVote,
    #[error("the cluster can't spare one without {}, which must come back or be removed", names(missing))]
    RolloutHeld { missing: Vec<NodeId> },
}

/// How far a node is from counting as a voter that the cluster can rely on.
#[derive(Debug)]
pub(in crate::node) struct Rollout {
    /// It has joined since it was started, not to stay a learner, and so may be the replacement of a voter that is still listed.
    has_joined: bool,
    /// Never reset: later changes and failures of other nodes must not take this one out of a load balancer.
    is_done: AtomicBool,
}

impl Rollout {
    pub(in crate::node) fn new(has_joined: bool) -> Self {
        Self { has_joined, is_done: AtomicBool::new(false) }
    }
}

impl Node {
    /// Whether this node serves requests: it has caught up, and is in contact with a leader that can commit.
    ///
    /// # Errors
    /// The reason why it is not ready.
    pub fn readiness(&self) -> Result<(), NotReady> {
        if self.is_stopping() {
            return Err(NotReady::Stopping);
        }
        let (consensus, is_writable) = (&self.inner.consensus, self.is_writable());
        // Checked first, since it may also be why the node is still starting.
        if !is_writable && let Some((voters, missing)) = self.cluster().lost_majority() {
            return Err(NotReady::NoMajority { voters, missing });
        }
        if !self.has_started_serving() {
            return Err(NotReady::Starting);
        }
        if consensus.is_disk_full() {
            return Err(NotReady::NoRoom);
        }
        if !is_writable || consensus.is_disk_stalled() {
            return Err(NotReady::NoLeader);
        }
        let applied = consensus.progress().borrow().index.map_or(0, |index| index.get());
        match consensus.leadership().committed.unwrap_or(0).saturating_sub(applied) {
            behind if behind > READY_LAG => Err(NotReady::CatchingUp { behind }),
            _ => Ok(()),
        }
    }

    /// Whether this node loads a snapshot. Until it is done, whatever reads its state blocks a thread.
    pub(crate) fn is_loading(&self) -> bool {
        self.inner.consensus.replica().is_loading()
    }

    /// Waits a moment if this node [is loading](Self::is_loading). If it still is, refuse the request as during a start.
    pub(crate) async fn takes_requests(&self) -> bool {
        let loaded = async { self.inner.consensus.progress().wait_for(|_| !self.is_loading()).await.is_ok() };
        !self.is_loading() || Box::pin(timeout(LOADING_WAIT, loaded)).await == Ok(true)
    }

    /// Answers a readiness probe: this node [serves](Self::readiness), and the next one may be stopped.
    pub(crate) fn probe(&self) -> Result<(), ProbeFailure> {
        let consensus = &self.inner.consensus;
        match self.readiness() {
            Ok(()) => self.check_rollout(),
            Err(NotReady::NoLeader) if consensus.is_disk_stalled() => Err(ProbeFailure::DiskStalled),
            Err(NotReady::NoLeader) if consensus.other_cluster().is_some() => Err(ProbeFailure::TwoClusters),
            Err(reason) => Err(reason.into()),
        }
    }

    /// The finding of a node that holds back a rollout because voters are down, and not merely late to respond.
    pub(super) fn rollout_finding(&self) -> Option<Finding> {
        let Err(ProbeFailure::RolloutHeld { missing }) = self.check_rollout() else { return None };
        let view = self.cluster();
        let down = view.voters().find(|voter| voter.state == NodeState::Down && missing.contains(&voter.id))?;
        Some(Finding::rollout_held(view.node, down.id))
    }

    fn check_rollout(&self) -> Result<(), ProbeFailure> {
        let rollout = &self.inner.rollout;
        if rollout.is_done.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.inner.consensus.awaits_vote() {
            return Err(ProbeFailure::NoVote);
        }
        if rollout.has_joined
            && let Some(missing) = missing_spare(&self.cluster())
        {
            return Err(ProbeFailure::RolloutHeld { missing });
        }
        rollout.is_done.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// The voters that are not up, if because of them the cluster can't lose another one.
fn missing_spare(view: &ClusterView) -> Option<Vec<NodeId>> {
    let missing: Vec<NodeId> = view.voters().filter(|node| node.state != NodeState::Up).map(|node| node.id).collect();
    (!missing.is_empty() && 2 * (missing.len() + 1) >= view.voters().count()).then_some(missing)
}

fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use NodeState::{Down, Draining, Up};
    use uuid::Uuid;

    use super::*;
    use crate::node::cluster::status::testing::node;

    #[test]
    fn a_rollout_is_held_if_missing_voters_leave_none_to_spare() {
        let is_held = |states: &[NodeState]| {
            let nodes = (1..).zip(states).map(|(id, state)| node(id, *state)).collect();
            let view = ClusterView { cluster: Uuid::nil(), node: NodeId::new(1), leader: None, term: 1, nodes };
            missing_spare(&view).is_some()
        };
        assert!(!is_held(&[Up, Up]), "a cluster that grows has no spare yet");
        assert!(is_held(&[Up, Up, Draining]));
        assert!(is_held(&[Up, Up, Down, Up]));
        assert!(!is_held(&[Up, Up, Down, Up, Up]));
        assert!(is_held(&[Up, Down, Down, Up, Up]));
    }
}
