//! The two ends of a connection, and its channel.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use uuid::Uuid;

use super::last_contact::LastContact;
use super::secret::Secret;
use crate::domain::NodeId;
use crate::tls::MutualTls;

/// This node's identity and credentials, and the state that its connections share. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Endpoint {
    /// The id of this node's cluster, or `None` until it has joined one.
    pub cluster: Option<Uuid>,
    /// This node's id, or `None` until it has joined a cluster.
    pub node: Option<NodeId>,
    /// With a secret, both sides of every connection prove that they know it, and every frame is encrypted. Without it
    /// and without TLS, anyone who reaches the peer port is a peer.
    pub secret: Option<Secret>,
    /// With certificates, connections are encrypted, and both sides prove who they are. Can be combined with a secret.
    pub tls: Option<MutualTls>,
    /// Number of connections that this side closed because the other was silent, stalled or sent invalid frames.
    pub broken_connections: Arc<AtomicU64>,
    /// When something was last received from each node.
    pub last_contact: LastContact,
    /// Runs every task of a connection, so that stopping can wait for them.
    pub tasks: TaskTracker,
    /// Closes all connections.
    pub stop: CancellationToken,
}

impl Endpoint {
    /// Whether the handshake has to start TLS. With certificates, a connection is already encrypted by then.
    pub(super) fn wants_encryption(&self) -> bool {
        self.secret.is_some() && self.tls.is_none()
    }
}

/// Which node to call, and what for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// `HOST:PORT` of the peer port. A name is resolved for each connection.
    pub address: String,
    /// The node that is expected at the address, if known. The handshake fails if another node has taken over the
    /// address.
    pub node: Option<NodeId>,
    pub channel: Channel,
}

impl Target {
    #[must_use]
    pub fn new(address: String, node: Option<NodeId>, channel: Channel) -> Self {
        Self { address, node, channel }
    }
}

/// What a connection is for. Each channel has its own connection, so that a snapshot never delays a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Channel {
    /// Log entries: many in flight, processed in order.
    Append,
    /// Votes and Raft's heartbeats: small and urgent.
    Control,
    Snapshot,
    /// Writes that a follower forwards to the leader.
    Forward,
    /// Queries of a node's status, and admin commands.
    Status,
    /// Requests to join. The only channel open to a caller that has no cluster yet.
    Join,
}

impl Channel {
    /// The number that identifies the channel in the handshake. A number must never be reused for another channel.
    pub(super) const fn code(self) -> u8 {
        match self {
            Self::Append => 1,
            Self::Control => 2,
            Self::Snapshot => 3,
            Self::Forward => 4,
            Self::Status => 5,
            Self::Join => 6,
        }
    }

    pub(super) const fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Append),
            2 => Some(Self::Control),
            3 => Some(Self::Snapshot),
            4 => Some(Self::Forward),
            5 => Some(Self::Status),
            6 => Some(Self::Join),
            _ => None,
        }
    }
}

/// The host of `HOST:PORT`, without brackets.
pub(super) fn host(address: &str) -> &str {
    let (host, _) = address.rsplit_once(':').unwrap_or((address, ""));
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}
