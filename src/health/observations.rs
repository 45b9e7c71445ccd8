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
    /// Whether that leader can commit, by its own report.
    pub(crate) writable: bool,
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
    /// Its client URL.
    pub(crate) url: String,
    pub(crate) is_voter: bool,
    /// Its absence is no problem.
    pub(crate) is_ephemeral: bool,
    pub(crate) is_draining: bool,
    /// Why it doesn't respond. `None` if it does.
    pub(crate) down_reason: Option<DownReason>,
    pub(crate) has_leader_contact: bool,
    /// Its disk is above the watermark, so it counts for the majority that publishes need.
    pub(crate) has_room: bool,
    /// How many messages it lags behind, if some of them are seconds old.
    pub(crate) lag: Option<u64>,
    pub(crate) clock_offset: Option<ClockOffset>,
    /// `None` while it starts, or if its version doesn't report its limit.
    pub(crate) stream_connections: Option<StreamConnections>,
    /// `None` while it starts, or if its version doesn't report them.
    pub(crate) access: Option<AccessSettings>,
    /// Problems that it reports itself.
    pub(crate) findings: Vec<Finding>,
}

impl ObservedNode {
    /// A voter with nothing wrong.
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

    /// Whether writes can rely on it if another node fails.
    pub(super) fn is_in_sync(&self) -> bool {
        self.is_intact() && self.has_leader_contact && self.lag.is_none() && !self.is_draining
    }

    /// Whether it can store publishes, and call the other voters.
    pub(super) fn is_intact(&self) -> bool {
        self.is_available() && self.has_room && !self.has(FindingCode::PeerUnreachable)
    }

    /// Whether it can store entries.
    pub(super) fn is_available(&self) -> bool {
        self.down_reason.is_none() && !self.has(FindingCode::DiskFull) && !self.has(FindingCode::DiskStalled)
    }

    /// Whether its disk is full, be it running or starting.
    pub(super) fn lacks_space(&self) -> bool {
        self.has(FindingCode::DiskFull) || self.down_reason == Some(DownReason::Starting(StartPhase::WaitingForSpace))
    }

    /// Whether it reports such a problem itself.
    pub(super) fn has(&self, code: FindingCode) -> bool {
        self.findings.iter().any(|finding| finding.code == code)
    }
}

/// Its id and address: `2 (http://node2:7375)`.
impl fmt::Display for ObservedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.id, self.url)
    }
}

/// Why a node doesn't respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DownReason {
    /// Connection refused: nothing listens on its port.
    Down,
    /// It has reported this fatal error, and exited.
    Failed(String),
    /// It has reported that the leader contradicts its history, and exited.
    Diverged,
    /// It has been restarted, and takes no part in Raft yet.
    Starting(StartPhase),
    /// A node without a cluster runs at its address: it has lost its data.
    Empty,
    /// This other member runs at its address.
    Replaced(NodeId),
    /// A node of another cluster runs at its address, and refuses calls with this error.
    OtherCluster(String),
    /// Something listens there, but the handshake fails with this error.
    Rejected(String),
    /// Its calls arrive, but no connection to its peer address can be opened. Holds that address and the error.
    OneWay(String),
    /// It still sends traffic, but doesn't respond in time.
    Slow,
    /// No response at all. Holds the error, once there is one.
    Unreachable(Option<String>),
}

/// What a starting node is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartPhase {
    /// It reads its data, or fetches a replacement from another node.
    Loading,
    WaitingForSpace,
}
