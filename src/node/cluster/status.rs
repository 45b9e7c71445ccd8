//! The status of the cluster's nodes, as operators and clients see it.

use std::time::Duration;

use uuid::Uuid;

use crate::consensus::{Consensus, Role};
use crate::control::monitor::ClockOffsets;
use crate::control::{ClusterState, Member, NodeState};
use crate::domain::{ClockOffset, NodeId};
use crate::node::Node;

/// A member of the cluster, as this node sees it.
#[derive(Clone, Debug)]
pub(crate) struct NodeView {
    pub(crate) id: NodeId,
    pub(crate) role: Role,
    /// The URL at which clients reach the node.
    pub(crate) client_url: String,
    /// The `host:port` at which other nodes reach the node.
    pub(crate) peer_addr: String,
    pub(crate) state: NodeState,
    /// The number of all messages that the node has applied, as of its last response.
    pub(crate) applied: u64,
    /// For how long the member has been silent, counted at most from the local node's start. `None` if the member
    /// responds.
    pub(crate) silence: Option<Duration>,
    /// How many messages the node lags behind the most advanced node. `None` if it doesn't respond.
    pub(crate) lag: Option<u64>,
    /// The node's CPU usage over all cores, from 0 to 1. `None` if it is unknown, or the node doesn't respond.
    pub(crate) cpu: Option<f64>,
    /// The node's number of cores, or 0 if it has never responded.
    pub(crate) cores: u32,
    /// The number of the node's open client connections, or 0 if it doesn't respond.
    pub(crate) connections: u64,
    /// The version of the program that the node runs. It is empty if the node has never responded.
    pub(crate) version: String,
    /// How far the node's clock is from cluster time. `None` if the node doesn't respond or doesn't report its clock.
    pub(crate) clock_offset: Option<ClockOffset>,
}

/// The cluster, as this node sees it.
#[derive(Clone, Debug)]
pub(crate) struct ClusterView {
    pub(crate) cluster: Uuid,
    /// The id of the node whose view this is.
    pub(crate) node: NodeId,
    /// The leader, if this node is in contact with one.
    pub(crate) leader: Option<NodeId>,
    pub(crate) term: u64,
    pub(crate) nodes: Vec<NodeView>,
}

impl ClusterView {
    pub(crate) fn voters(&self) -> impl Iterator<Item = &NodeView> {
        self.nodes.iter().filter(|node| node.role != Role::Learner)
    }

    pub(super) fn new(id: Uuid, cluster: ClusterState, clocks: &ClockOffsets) -> Self {
        Self {
            cluster: id,
            node: cluster.node,
            leader: cluster.leader().map(|leader| leader.id),
            term: cluster.local.raft.term,
            nodes: cluster.members.into_iter().map(|member| NodeView::new(member, clocks)).collect(),
        }
    }
}

impl NodeView {
    fn new(member: Member, clocks: &ClockOffsets) -> Self {
        let responds = member.responds();
        let status = member.status.unwrap_or_default();
        Self {
            id: member.id,
            role: member.role,
            client_url: member.addresses.client,
            peer_addr: member.addresses.peer,
            state: member.state,
            applied: status.messages,
            silence: (!responds).then_some(member.status_age),
            lag: responds.then_some(member.lag),
            cpu: if responds { status.cpu } else { None },
            cores: status.cores,
            connections: if responds { status.connections } else { 0 },
            version: status.version.clone(),
            clock_offset: if responds { clocks.get(&member.id).copied() } else { None },
        }
    }
}

impl Node {
    /// The cluster, as this node sees it.
    pub(crate) fn cluster(&self) -> ClusterView {
        let consensus = &self.inner.consensus;
        ClusterView::new(consensus.cluster(), self.inner.observer.state(), &clock_offsets(consensus))
    }
}

pub(super) fn clock_offsets(consensus: &Consensus) -> ClockOffsets {
    let mut offsets = consensus.clock().peer_clock_offsets();
    offsets.insert(consensus.node(), consensus.clock().offset());
    offsets
}

#[cfg(test)]
pub(super) mod testing {
    use super::*;

    /// A node without connections, whose URL is its id.
    pub(in crate::node) fn node(id: u64, state: NodeState) -> NodeView {
        NodeView {
            id: NodeId::new(id),
            role: Role::Follower,
            client_url: id.to_string(),
            peer_addr: String::new(),
            state,
            applied: 0,
            silence: None,
            lag: None,
            cpu: None,
            cores: 2,
            connections: 0,
            version: String::new(),
            clock_offset: None,
        }
    }
}
