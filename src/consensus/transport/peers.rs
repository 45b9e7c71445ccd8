//! The connections to the other nodes: one for each node and channel, shared by all callers.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::call::AskError;
use super::wire::Identify;
use crate::domain::NodeId;
use crate::rpc::{CallError, Channel, Endpoint, Peer, Target, Unanswered};

/// The number of cached connections above which the cache is cleared, to drop connections to stale addresses. It is far
/// more than a cluster needs.
const CONNECTIONS_MAX: usize = 256;

/// Long enough for the handshakes of TCP, TLS and the peer protocol between any two regions.
const PRECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies a cached connection by its address, the node that is expected there, and its traffic class.
type ConnectionKey = (String, Option<NodeId>, Channel);

/// The connections to the other nodes. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    local: Endpoint,
    connections: Arc<Mutex<HashMap<ConnectionKey, Peer>>>,
    addresses: Arc<Mutex<Addresses>>,
    next_append_session: Arc<AtomicU64>,
}

/// The peer addresses of the members.
#[derive(Debug, Default)]
struct Addresses {
    /// The addresses in the Raft membership.
    members: BTreeMap<NodeId, String>,
    /// New addresses that members have announced, but that the Raft membership doesn't have yet. They are used at once,
    /// since updating the membership may need these members' votes.
    announced: BTreeMap<NodeId, String>,
}

impl Peers {
    pub(crate) fn new(local: Endpoint) -> Self {
        Self { local, connections: Arc::default(), addresses: Arc::default(), next_append_session: Arc::default() }
    }

    /// This node's identity and credentials.
    pub(crate) fn local(&self) -> &Endpoint {
        &self.local
    }

    /// Returns the shared connection to `address`, where `node` is expected if it is given. If that node has announced
    /// a new address, the new address is used instead. The connection is opened on first use.
    pub(crate) fn connect(&self, address: &str, node: Option<NodeId>, channel: Channel) -> Peer {
        let announced = node.and_then(|node| self.addresses.lock().announced.get(&node).cloned());
        let address = announced.as_deref().unwrap_or(address);

        let mut connections = self.connections.lock();
        if connections.len() > CONNECTIONS_MAX {
            connections.clear();
        }
        let peer = connections
            .entry((address.to_owned(), node, channel))
            .or_insert_with(|| Peer::new(self.local.clone(), Target::new(address.to_owned(), node, channel)));
        peer.clone()
    }

    /// Opens a shared connection before it is needed, by making one call on it.
    pub(crate) async fn preconnect(&self, address: &str, node: NodeId, channel: Channel) -> Result<(), AskError> {
        self.connect(address, Some(node), channel).ask(&Identify, PRECONNECT_TIMEOUT).await.map(drop)
    }

    /// Checks that a new connection to a node can be opened, by making one call on it. The shared connections are not
    /// affected.
    pub(crate) async fn check_new_connection(
        &self,
        address: &str,
        node: NodeId,
        timeout: Duration,
    ) -> Result<(), AskError> {
        let target = self.connect(address, Some(node), Channel::Control).target().clone();
        let peer = Peer::new(self.local.clone(), target);
        match peer.ask(&Identify, timeout).await {
            // A node that declines the call has still received it, which proves that the connection works.
            Ok(_) | Err(AskError::Call(CallError::Unanswered(Unanswered::Dropped))) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sets the peer addresses from the Raft membership.
    pub(in crate::consensus) fn set_addresses(&self, members: BTreeMap<NodeId, String>) {
        let addresses = &mut *self.addresses.lock();
        addresses.announced.retain(|node, _| members.get(node) == addresses.members.get(node));
        addresses.members = members;
    }

    /// Records the address that a member has announced. It is used until the membership gives the member another one.
    pub(in crate::consensus) fn record_announced_address(&self, node: NodeId, address: &str) {
        self.addresses.lock().announced.insert(node, address.to_owned());
    }

    /// Forgets the announced addresses. They aren't needed while a leader keeps the membership up to date.
    pub(in crate::consensus) fn forget_announced_addresses(&self) {
        self.addresses.lock().announced.clear();
    }

    /// The current peer address of a member, if known.
    pub(in crate::consensus) fn address(&self, node: NodeId) -> Option<String> {
        let addresses = self.addresses.lock();
        addresses.announced.get(&node).or_else(|| addresses.members.get(&node)).cloned()
    }

    /// An id for a run of pipelined appends, unique since this node started.
    pub(super) fn next_append_session_id(&self) -> u64 {
        self.next_append_session.fetch_add(1, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_moved_node_is_called_at_its_announced_address_until_its_membership_address_changes() {
        let (peers, node) = (Peers::new(Endpoint::default()), NodeId::new(2));
        let called = || peers.connect("a:1", Some(node), Channel::Control).target().address.clone();
        let listed = |address: &str| peers.set_addresses([(node, address.to_owned())].into());
        listed("a:1");
        assert_eq!(called(), "a:1");
        peers.record_announced_address(node, "b:1");
        listed("a:1");
        assert_eq!((called(), peers.address(node).as_deref()), ("b:1".to_owned(), Some("b:1")));
        assert_eq!(peers.connect("a:1", None, Channel::Control).target().address, "a:1", "no id: as asked");
        listed("c:1");
        assert_eq!(peers.address(node).as_deref(), Some("c:1"));
        peers.record_announced_address(node, "d:1");
        peers.forget_announced_addresses();
        assert_eq!(peers.address(node).as_deref(), Some("c:1"));
    }
}
