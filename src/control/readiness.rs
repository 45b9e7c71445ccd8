//! Whether a node is ready to serve, and whether a rollout may stop the next node.
//!
//! Orchestrators stop the next node as soon as the previous one is ready. A future voter therefore fails readiness
//! probes until it can vote, even though it already serves. A new voter also fails them until the cluster could lose
//! another voter, and any started voter until it is [linked with the others](super::link_wait).

use std::collections::BTreeSet;

use thiserror::Error;

use super::link_wait::{LinkWait, ready_voters};
use super::{ClusterState, Member, NodeState};
use crate::domain::{NodeId, majority};
use crate::health::Finding;

/// How many log entries a ready node may lag behind: about as many as commit within a heartbeat.
const READY_LAG: u64 = 256;

/// Why a node is not ready to serve.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum NotReady {
    /// The node has not yet applied everything that was committed before it started.
    #[error("the node is starting")]
    Starting,
    #[error("the node is {behind} log entries behind the leader")]
    CatchingUp { behind: u64 },
    /// The disk is full. The node continues automatically once there is free space.
    #[error("the disk has no room for the node's log")]
    NoRoom,
    /// There is no leader, and none can be elected.
    #[error(
        "{} of {voters} voters respond, and {} are needed; no response from {}",
        voters - missing.len(), majority(*voters), names(missing)
    )]
    NoMajority { voters: usize, missing: Vec<NodeId> },
    #[error("the node has no contact with a leader")]
    NoLeader,
    #[error("the node is stopping")]
    Stopping,
}

/// Why a readiness probe fails. This extends [`NotReady`] with further reasons.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum ProbeFailure {
    #[error(transparent)]
    NotReady(#[from] NotReady),
    #[error("the node's disk doesn't complete its writes")]
    DiskStalled,
    #[error("the node is a cluster of its own, but is meant to be a member of another one")]
    TwoClusters,
    #[error("the node has no vote yet")]
    NoVote,
    #[error("the cluster can't spare one without {}, which must come back or be removed", names(missing))]
    RolloutHeld { missing: Vec<NodeId> },
    #[error("the node has no link in both directions with {} yet, perhaps because of a DNS cache", names(voters))]
    NotLinked { voters: Vec<NodeId> },
}

/// Whether this node serves requests: it has caught up, and is in contact with a leader that can commit.
pub(crate) fn readiness(cluster: &ClusterState) -> Result<(), NotReady> {
    let local = &cluster.local;
    if local.is_stopping {
        return Err(NotReady::Stopping);
    }

    // A missing majority is checked early, since it may also be why the node is still starting.
    let is_writable = cluster.is_writable();
    let missing = cluster.voter_ids(|voter| !voter.responds());
    if !is_writable && !missing.is_empty() && !cluster.has_majority(Member::responds) {
        return Err(NotReady::NoMajority { voters: cluster.voters().count(), missing });
    }

    if !local.has_started_serving {
        return Err(NotReady::Starting);
    }
    if local.is_disk_full {
        return Err(NotReady::NoRoom);
    }
    if !is_writable || local.is_disk_stalled {
        return Err(NotReady::NoLeader);
    }

    let behind = local.raft.committed.unwrap_or(0).saturating_sub(local.applied);
    if local.is_replication_stalled {
        // A stalled node's commit index may be outdated too, so `behind` may be zero although the node lags.
        return Err(NotReady::CatchingUp { behind: behind.max(1) });
    }
    if behind > READY_LAG {
        return Err(NotReady::CatchingUp { behind });
    }
    Ok(())
}

/// Whether this node accepts new streams. Unlike `readiness`, this allows the node to lag behind the leader as long as
/// it makes progress, since its streams are then late but still correct.
pub(crate) fn serves_streams(cluster: &ClusterState) -> Result<(), NotReady> {
    match readiness(cluster) {
        Err(NotReady::CatchingUp { .. }) if !cluster.local.is_replication_stalled => Ok(()),
        readiness => readiness,
    }
}

/// Holds back a rolling restart until the cluster can rely on this node as a voter.
#[derive(Debug)]
pub(crate) struct Rollout {
    /// Whether this node has joined as a future voter since it started. If so, it may be replacing a voter that is
    /// still listed as a member.
    has_joined: bool,
    /// Whether the cluster's voters let the rollout continue. This is never reset, because later failures of other nodes
    /// must not take this node out of a load balancer.
    is_done: bool,
    link_wait: LinkWait,
    /// Whether the node has passed a probe, or would have. A link that breaks later doesn't make it unready.
    has_been_ready: bool,
}

impl Rollout {
    pub(crate) fn new(has_joined: bool) -> Self {
        Self { has_joined, is_done: false, link_wait: LinkWait::default(), has_been_ready: false }
    }

    /// Records that a status request of another node has arrived.
    pub(crate) fn record_caller(&mut self, node: NodeId) {
        if !self.has_been_ready {
            self.link_wait.record_caller(node);
        }
    }

    /// Answers a readiness probe. It succeeds if this node [serves](readiness), and a rolling restart may go on to stop
    /// the next node.
    pub(crate) fn probe(&mut self, cluster: &ClusterState) -> Result<(), ProbeFailure> {
        if !self.has_been_ready {
            self.link_wait.observe(cluster);
        }

        match readiness(cluster) {
            Ok(()) => self.step(cluster).and_then(|()| self.check_links(cluster)),
            Err(NotReady::NoLeader) if cluster.local.is_disk_stalled => Err(ProbeFailure::DiskStalled),
            Err(NotReady::NoLeader) if cluster.local.has_second_cluster => Err(ProbeFailure::TwoClusters),
            Err(reason) => Err(reason.into()),
        }
    }

    /// The voters that pass readiness probes, for this node's report.
    pub(crate) fn ready_voters(&mut self, cluster: &ClusterState) -> BTreeSet<u64> {
        ready_voters(cluster, self.probe(cluster).is_ok())
    }

    /// The finding if this node holds back a rolling restart because a voter is down. A merely slow voter causes none.
    pub(crate) fn finding(&mut self, cluster: &ClusterState) -> Option<Finding> {
        let Err(ProbeFailure::RolloutHeld { .. }) = self.step(cluster) else { return None };
        let down = cluster.voters().find(|voter| voter.state == NodeState::Down)?;
        Some(Finding::rollout_held(cluster.node, down.id))
    }

    fn step(&mut self, cluster: &ClusterState) -> Result<(), ProbeFailure> {
        if self.is_done {
            return Ok(());
        }
        if cluster.local.awaits_vote {
            return Err(ProbeFailure::NoVote);
        }

        let missing = cluster.voter_ids(|voter| !voter.is_up());
        let can_lose = |next: &Member| cluster.has_majority(|voter| voter.is_up() && voter.id != next.id);
        if self.has_joined && !missing.is_empty() && !cluster.voters().all(can_lose) {
            return Err(ProbeFailure::RolloutHeld { missing });
        }

        self.is_done = true;
        Ok(())
    }

    fn check_links(&mut self, cluster: &ClusterState) -> Result<(), ProbeFailure> {
        if self.has_been_ready {
            return Ok(());
        }

        let voters = self.link_wait.awaited_voters(cluster);
        if !voters.is_empty() {
            return Err(ProbeFailure::NotLinked { voters });
        }

        self.has_been_ready = true;
        Ok(())
    }
}

fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::LocalState;
    use crate::control::testing::{cluster, report};

    #[test]
    fn a_failed_readiness_probe_reports_the_root_cause() {
        let probe = |nodes, change: fn(&mut LocalState)| {
            let mut cluster = cluster(nodes);
            change(&mut cluster.local);
            Rollout::new(false).probe(&cluster).err()
        };
        let no_majority = NotReady::NoMajority { voters: 3, missing: [2, 3].map(NodeId::new).into() };
        assert_eq!(probe("usx", |_| {}), None);
        assert_eq!(probe("uqx", |local| local.has_started_serving = false), Some(no_majority.into()));
        assert_eq!(probe("", |local| local.has_started_serving = false), Some(NotReady::Starting.into()));
        assert_eq!(probe("uuu", |local| local.is_disk_full = true), Some(NotReady::NoRoom.into()));
        assert_eq!(probe("uuu", |local| local.is_disk_stalled = true), Some(ProbeFailure::DiskStalled));
        assert_eq!(probe("u", |local| local.has_second_cluster = true), Some(ProbeFailure::TwoClusters));
        assert_eq!(
            probe("u", |local| local.raft.committed = Some(257)),
            Some(NotReady::CatchingUp { behind: 257 }.into())
        );
    }

    #[test]
    fn readiness_holds_a_rollout_back_until_the_cluster_can_tolerate_the_loss_of_a_voter() {
        for (nodes, is_held) in [("uu", false), ("uud", true), ("uuxu", true), ("uuxuu", false), ("uxxuu", true)] {
            let mut rollout = Rollout::new(true);
            assert_eq!(rollout.probe(&cluster(nodes)).is_err(), is_held, "{nodes}");
            assert_eq!(rollout.probe(&cluster("uux")).is_err(), is_held, "after {nodes}");
        }
    }

    #[test]
    fn a_link_that_breaks_after_a_node_was_ready_does_not_fail_its_probes() {
        let mut cluster = cluster("uuu");
        for id in [2, 3] {
            report(&mut cluster, id).ready_voters = [2, 3].into();
        }
        let mut rollout = Rollout::new(false);
        rollout.record_caller(NodeId::new(2));
        assert_eq!(rollout.probe(&cluster), Err(ProbeFailure::NotLinked { voters: vec![NodeId::new(3)] }));
        assert_eq!(rollout.ready_voters(&cluster), [2, 3].into());

        rollout.record_caller(NodeId::new(3));
        assert_eq!(rollout.ready_voters(&cluster), [1, 2, 3].into());
        cluster.members[2].state = NodeState::Down;
        assert_eq!(rollout.probe(&cluster), Ok(()));
    }
}
