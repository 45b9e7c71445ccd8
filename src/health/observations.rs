//! One node's observations of the cluster.

use std::fmt;

use super::{AccessSettings, Finding, FindingCode, StreamConnections};
use crate::domain::{ClockOffset, NodeId, majority};

/// The input from which [`Health`](super::Health) is computed.
#[derive(Clone, Debug)]
pub(crate) struct Observations {
    /// The observing node.
    pub(crate) node: NodeId,
    /// The leader, if this node is in contact with it.
    pub(crate) leader: Option<NodeId>,
    /// Whether the leader reports that it can commit writes.
    pub(crate) writable: bool,
    /// Whether this node is starting in a cluster that is known to work. Its lack of a leader is then no outage.
    pub(crate) is_starting_in_working_cluster: bool,
    pub(crate) nodes: Vec<ObservedNode>,
}

impl Observations {
    pub(super) fn voters(&self) -> impl Iterator<Item = &ObservedNode> {
        self.nodes.iter().filter(|node| node.is_voter)
    }

    pub(super) fn majority(&self) -> usize {
        majority(self.voters().count())
    }
}

/// A member of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct ObservedNode {
    pub(crate) id: NodeId,
    /// The URL at which clients reach the node.
    pub(crate) url: String,
    pub(crate) is_voter: bool,
    /// An ephemeral node may disappear without causing a finding.
    pub(crate) is_ephemeral: bool,
    pub(crate) is_draining: bool,
    /// Why the node doesn't respond, or `None` if it does.
    pub(crate) down_reason: Option<DownReason>,
    pub(crate) has_leader_contact: bool,
    /// Whether the node's free disk space is above the watermark. Publishes need a majority of such nodes.
    pub(crate) has_room: bool,
    /// How many messages the node lags behind. Set only if it lacks messages that are several seconds old.
    pub(crate) lag: Option<u64>,
    pub(crate) clock_offset: Option<ClockOffset>,
    /// `None` while the node is starting.
    pub(crate) stream_connections: Option<StreamConnections>,
    /// `None` while the node is starting.
    pub(crate) access: Option<AccessSettings>,
    /// The problems that the node itself reports.
    pub(crate) findings: Vec<Finding>,
}

impl ObservedNode {
    /// A voter with nothing wrong.
    #[cfg(test)]
    pub(crate) fn healthy(id: NodeId, url: String) -> Self {
        Self {
            id,
            url,
            is_voter: true,
            is_ephemeral: false,
            is_draining: false,
            down_reason: None,
            has_leader_contact: true,
            has_room: true,
            lag: None,
            clock_offset: None,
            stream_connections: None,
            access: None,
            findings: Vec::new(),
        }
    }

    /// Whether writes can rely on this node if another one fails.
    pub(super) fn is_in_sync(&self) -> bool {
        self.is_intact() && self.has_leader_contact && self.lag.is_none() && !self.is_draining
    }

    /// Whether the node can store publishes, and reach the other voters.
    pub(super) fn is_intact(&self) -> bool {
        self.is_available() && self.has_room && !self.has(FindingCode::PeerUnreachable)
    }

    /// Whether the node is up and can store log entries.
    pub(super) fn is_available(&self) -> bool {
        self.down_reason.is_none() && !self.has(FindingCode::DiskFull) && !self.has(FindingCode::DiskStalled)
    }

    /// Whether the node's disk is full, or too full for the node to start.
    pub(super) fn lacks_space(&self) -> bool {
        self.has(FindingCode::DiskFull) || self.down_reason == Some(DownReason::Starting(StartPhase::WaitingForSpace))
    }

    /// Whether the node itself reports a finding with this code.
    pub(super) fn has(&self, code: FindingCode) -> bool {
        self.findings.iter().any(|finding| finding.code == code)
    }
}

/// Formats the node's id and URL, such as `2 (http://node2:7375)`.
impl fmt::Display for ObservedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.id, self.url)
    }
}

/// Why a node doesn't respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DownReason {
    /// The connection is refused: nothing listens on the node's port.
    Down,
    /// The node has reported this fatal error, and exited.
    Failed(String),
    /// The node has reported that the leader contradicts its history, and exited.
    Diverged,
    /// The node has been restarted, and takes no part in Raft yet.
    Starting(StartPhase),
    /// The node has lost its data: the process at its address belongs to no cluster.
    Empty,
    /// Another member, with this id, now runs at the node's address.
    Replaced(NodeId),
    /// A node of another cluster runs at its address, and refuses calls with this error.
    OtherCluster(String),
    /// Something listens at the node's address, but the handshake fails with this error.
    Rejected(String),
    /// Calls from the node arrive, but its peer address can't be reached. Holds that address and the error.
    OneWay(String),
    /// The node still sends traffic, but doesn't respond in time.
    Slow,
    /// No response at all. Holds the error, once there is one.
    Unreachable(Option<String>),
}

/// What a starting node is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartPhase {
    /// The node is reading its data, or fetching a replacement from another node.
    Loading,
    WaitingForSpace,
}
