//! What a node knows about its cluster at one moment.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::capacity::DiskReading;
use super::report::{HealthReport, Status};
use super::timing::DOWN_AFTER;
use crate::consensus::types::NodeKind;
use crate::consensus::{ClusterNode, Leadership, Role};
use crate::domain::{NodeId, majority};
use crate::health::DownReason;

/// An immutable snapshot of the cluster, as this node sees it. All controllers decide from it, so they agree with each other.
#[derive(Clone, Debug)]
pub(crate) struct ClusterState {
    /// When the snapshot was taken. Controllers use no other clock.
    pub(crate) now: Instant,
    /// The id of this node.
    pub(crate) node: NodeId,
    /// The nodes of the cluster. They include this node, unless it is still joining.
    pub(crate) members: Vec<Member>,
    pub(crate) local: LocalState,
}

/// What a node knows only about itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocalState {
    pub(crate) raft: Leadership,
    /// The index of the last log entry applied.
    pub(crate) applied: u64,
    /// How many bytes the log has written since the start.
    pub(crate) written_bytes: u64,
    /// The node has applied everything that was committed before it started.
    pub(crate) has_started_serving: bool,
    pub(crate) is_stopping: bool,
    /// The node is loading a snapshot, and its state can't be read.
    pub(crate) is_loading: bool,
    pub(crate) is_disk_full: bool,
    pub(crate) is_disk_stalled: bool,
    /// The node is alone in its cluster and takes no writes, because it has found a second cluster.
    pub(crate) has_second_cluster: bool,
    /// The node is to become a voter, and that change is not complete.
    pub(crate) awaits_vote: bool,
    /// The node has had no contact with a leader for longer than an election takes.
    pub(crate) is_leaderless: bool,
    /// How long the node has been without a leader, apart from the time in which its process was paused.
    pub(crate) leaderless_for: Duration,
    /// The node leads, and has had uncommitted entries for so long that their writes have timed out.
    pub(crate) are_commits_stalled: bool,
    /// The node lacks messages that its leader has, and has applied nothing for much longer than a slow node would need.
    pub(crate) is_replication_stalled: bool,
    /// The total time for which the process was suspended or got no CPU.
    pub(crate) paused: Duration,
}

/// A node of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) addresses: ClusterNode,
    pub(crate) kind: NodeKind,
    /// The member's Raft role. It is `Leader` only while the local node is in contact with that leader.
    pub(crate) role: Role,
    pub(crate) state: NodeState,
    /// The time since the node last sent any traffic.
    pub(crate) silence: Duration,
    /// The time since the node last responded to a status request.
    pub(crate) status_age: Duration,
    /// Why the node doesn't respond. `None` if it does.
    pub(crate) down_reason: Option<DownReason>,
    /// The member's last status, or `None` if it has not responded since the local node started.
    pub(crate) status: Option<Arc<Status>>,
    /// The member's last health report, if it has sent one. In the local node's own entry, only the
    /// fields about waiting clients are set.
    pub(crate) report: Option<Arc<HealthReport>>,
    /// How many messages the node was behind the most advanced one when it responded.
    pub(crate) lag: u64,
    /// The number of open streams, or of connections while the node replays its log.
    pub(crate) streams: u64,
    pub(crate) disk: Option<DiskReading>,
}

/// Whether a node responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeState {
    Up,
    /// The node has missed two status requests, or has not responded yet.
    Suspect,
    /// The node has been silent for three seconds, or has missed two status requests after it began to shut down.
    Down,
    /// The node responds, but is about to stop.
    Draining,
}

impl NodeState {
    /// Whether the last status of a node in this state still holds.
    pub(crate) fn is_reachable(self) -> bool {
        match self {
            Self::Up | Self::Draining => true,
            Self::Suspect | Self::Down => false,
        }
    }
}

impl ClusterState {
    pub(crate) fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// All members except this node.
    pub(crate) fn others(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| member.id != self.node)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| member.is_voter())
    }

    /// The ids of the voters that match.
    pub(super) fn voter_ids(&self, matches: impl Fn(&Member) -> bool) -> Vec<NodeId> {
        self.voters().filter(|voter| matches(voter)).map(|voter| voter.id).collect()
    }

    /// Whether the voters that match are a majority.
    pub(crate) fn has_majority(&self, matches: impl Fn(&Member) -> bool) -> bool {
        self.voters().filter(|voter| matches(voter)).count() >= majority(self.voters().count())
    }

    /// The leader, if this node is in contact with it.
    pub(crate) fn leader(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.role == Role::Leader)
    }

    /// Whether this node considers itself the leader, even if it has lost its majority.
    pub(crate) fn is_leader(&self) -> bool {
        self.local.raft.leader == Some(self.node)
    }

    /// Whether this node can call a leader, and that leader can commit. Heartbeats alone show neither: a leader without a
    /// majority still sends them, and so does one that advertises a wrong address.
    pub(crate) fn is_writable(&self) -> bool {
        let is_one_way = self.leader().is_some_and(|leader| matches!(leader.down_reason, Some(DownReason::OneWay(_))));
        self.has_committing_leader() && !is_one_way && !self.local.has_second_cluster
    }

    /// Whether this node hears from a leader that can commit, or is that leader.
    pub(super) fn has_committing_leader(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        if leader.id == self.node {
            return self.stalled_term().is_none();
        }

        match &leader.report {
            Some(report) => report.stalled_term != Some(self.local.raft.term),
            None => self.has_majority(Member::responds),
        }
    }

    /// The current term, if this node is its leader and can't commit.
    pub(crate) fn stalled_term(&self) -> Option<u64> {
        let local = &self.local;
        // Check for silent voters too, because with a long election timeout Raft is slow to notice a lost majority.
        let has_quorum = !local.is_leaderless && self.has_majority(|voter| !voter.is_lost());
        let can_commit = has_quorum && local.can_store() && !local.are_commits_stalled;
        if self.is_leader() && !can_commit { Some(local.raft.term) } else { None }
    }
}

impl LocalState {
    pub(super) fn can_store(&self) -> bool {
        !self.is_disk_full && !self.is_disk_stalled
    }
}

impl Member {
    /// Creates a member that has not been asked for its status yet, and so counts as suspect.
    pub(crate) fn new(id: NodeId, addresses: ClusterNode, kind: NodeKind, role: Role) -> Self {
        Self {
            id,
            addresses,
            kind,
            role,
            state: NodeState::Suspect,
            silence: Duration::ZERO,
            status_age: Duration::ZERO,
            down_reason: Some(DownReason::Slow),
            status: None,
            report: None,
            lag: 0,
            streams: 0,
            disk: None,
        }
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.role != Role::Learner
    }

    /// Whether the node responds, and is not about to stop.
    pub(crate) fn is_up(&self) -> bool {
        self.state == NodeState::Up
    }

    pub(crate) fn responds(&self) -> bool {
        self.state.is_reachable()
    }

    /// Whether the node has sent nothing at all for [`DOWN_AFTER`].
    pub(crate) fn is_lost(&self) -> bool {
        self.silence >= DOWN_AFTER
    }

    /// Whether the node's process is known to have ended, unlike one that just doesn't respond.
    pub(super) fn has_exited(&self) -> bool {
        self.down_reason.as_ref().is_some_and(|reason| match reason {
            DownReason::Down
            | DownReason::Failed(_)
            | DownReason::Diverged
            | DownReason::Starting(_)
            | DownReason::Empty
            | DownReason::Replaced(_)
            | DownReason::OtherCluster(_) => true,
            DownReason::Rejected(_) | DownReason::Slow | DownReason::Unreachable(_) | DownReason::OneWay(_) => false,
        })
    }

    /// Whether the node has sent a health report, and its last one satisfies `matches`.
    pub(crate) fn reports(&self, matches: impl FnOnce(&HealthReport) -> bool) -> bool {
        self.report.as_deref().is_some_and(matches)
    }
}
