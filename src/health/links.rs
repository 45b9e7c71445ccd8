//! The findings about peer addresses that are unreachable or belong to another cluster.

use uuid::Uuid;

use super::{Finding, FindingCode};
use crate::domain::NodeId;

pub(super) const CHECK_PEER_ADDRESS: &str = "If its address has just changed, wait for DNS caches to expire. Otherwise \
     check its `--advertise-peer` and `--peer-listen`, and the firewalls between the nodes.";

impl Finding {
    /// Reports that `node` can't reach the running node `peer`. The peer address appears only in `cause`, which only
    /// admins can see.
    pub(crate) fn peer_unreachable(node: NodeId, peer: NodeId, cause: String) -> Self {
        let text = format!("Node {peer} is running, but node {node} can't reach its peer address.");
        Self { cause: Some(cause), ..Self::new(FindingCode::PeerUnreachable, Some(node), text, CHECK_PEER_ADDRESS) }
    }

    /// Reports that `caller` can't open new connections to `peer`. The finding is attributed to `blamed`, whichever of
    /// the two nodes is more likely at fault.
    pub(crate) fn new_connections_fail(blamed: NodeId, caller: NodeId, peer: NodeId, cause: &str) -> Self {
        let text =
            format!("Node {caller} can't open new connections to node {peer}, although an older one still works.");
        let advice = "Before you stop any node, check the peer certificates and CAs of both, and the firewalls.";
        Self { cause: Some(cause.to_owned()), ..Self::new(FindingCode::PeerUnreachable, Some(blamed), text, advice) }
    }

    /// Reports that `node` can't resolve the host names of running `peers`. The names appear only in `cause`.
    pub(crate) fn names_unresolved(node: NodeId, peers: impl Iterator<Item = NodeId>, cause: String) -> Self {
        let peers = peers.map(|peer| format!("node {peer}")).collect::<Vec<_>>().join(" and ");
        let text = format!("Node {node} can't resolve the host name of {peers}.");
        let advice =
            "Repair DNS before you restart or move any node. Until then, nodes use the last addresses that they know.";
        Self { cause: Some(cause), ..Self::new(FindingCode::NameUnresolved, Some(node), text, advice) }
    }

    pub(super) fn leader_unreachable(node: NodeId, leader: NodeId, cause: String) -> Self {
        let text = format!("Node {leader} is the leader, but node {node} can't reach its peer address.");
        Self { cause: Some(cause), ..Self::new(FindingCode::NoLeader, None, text, CHECK_PEER_ADDRESS) }
    }

    pub(crate) fn called_by_other_cluster(
        node: NodeId,
        [own, other]: [Uuid; 2],
        callers: impl Iterator<Item = NodeId>,
    ) -> Self {
        let callers = callers.map(|caller| format!("node {caller}")).collect::<Vec<_>>().join(" and ");
        let text = format!(
            "Node {node} is a cluster of its own ({own}), but cluster {other} calls it as a member. The calls come from {callers} \
             of that cluster."
        );
        let advice = "If it was restored or recovered, stop that cluster's nodes. \
                      If it has lost its data, start it with an empty data directory and `--join`, not `--bootstrap`.";
        Self::new(FindingCode::TwoClusters, Some(node), text, advice)
    }

    pub(crate) fn seed_in_other_cluster(node: NodeId, clusters: [Uuid; 2], address: &str) -> Self {
        let advice = "To merge them, keep the data of one cluster: stop the nodes of the other, move their data directories aside, \
                      and start them with `--join`. To keep both, remove `--join` from this node.";
        Self::foreign_seed(FindingCode::TwoClusters, node, clusters, address, advice)
    }

    pub(crate) fn join_address_reused(node: NodeId, clusters: [Uuid; 2], address: &str) -> Self {
        let advice = "If that cluster only reuses the address of a former member, remove the address from `--join`. Until then, \
                      this node refuses to restart.";
        Self::foreign_seed(FindingCode::JoinAddressReused, node, clusters, address, advice)
    }

    fn foreign_seed(code: FindingCode, node: NodeId, [own, other]: [Uuid; 2], address: &str, advice: &str) -> Self {
        let text = format!("Node {node} is a cluster of its own ({own}), but its `--join` leads to cluster {other}.");
        Self { cause: Some(format!("that cluster answers at {address}")), ..Self::new(code, Some(node), text, advice) }
    }
}
