//! openraft's type configuration, and aliases for its generic types.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::domain::{LogIndex, NodeId};
use crate::state::{Outcome, serialize_outcomes};

openraft::declare_raft_types!(
    /// One leader per term, as in the Raft paper, so that a log id is a term and an index.
    pub(crate) TypeConfig:
        D = Proposal,
        R = Proposed,
        NodeId = NodeId,
        Node = RaftNode,
        AsyncRuntime = super::timing::runtime::RaftRuntime,
        LeaderId = openraft::impls::leader_id_std::LeaderId<Self::Term, Self::NodeId>,
);

pub(super) type Raft = openraft::Raft<TypeConfig, super::disk::state_machine::StateMachine>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type RaftEntry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<NodeId, RaftNode>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// An encoded [`crate::state::Entry`], which consensus never decodes before it is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal(pub(crate) Bytes);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The result of a proposal: the outcomes of commands that the leader has applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposed {
    /// The entry that holds the commands. A node that forwarded them must apply it before it answers its own client.
    pub(crate) index: LogIndex,
    /// One outcome for each command, in the order of the commands.
    #[serde(serialize_with = "serialize_outcomes")]
    pub(crate) outcomes: Vec<Outcome>,
}

/// Why a proposal failed, and whether a retry can apply it twice. Sent to followers: don't reorder the variants.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProposeError {
    /// This node can't act as the leader. Nothing was proposed, so a retry is safe.
    #[error("this node is not the leader, or has lost its quorum")]
    NotLeader,
    /// The entry was appended. It may be committed, now or later.
    #[error("leadership changed after the entry was appended")]
    Unknown,
    /// Consensus is shutting down. Nothing was proposed, so a retry is safe.
    #[error("consensus has stopped")]
    Stopping,
}

/// A member of the cluster, as stored in the membership entries of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftNode {
    /// The `host:port` of the node's peer listener.
    pub(crate) peer: String,
    /// The URL of the node's client listener.
    pub(crate) client: String,
    pub(crate) kind: NodeKind,
}

/// The kind of member that a node has joined as. Don't reorder the variants: released versions decode the first two as
/// `false` and `true`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NodeKind {
    /// The node is a voter, or becomes one once it has caught up and the cluster has room for another voter.
    #[default]
    Voter,
    /// The node stays a learner unless an operator promotes it.
    Learner,
    /// The node never votes, and [leaves the cluster automatically](super::ephemeral).
    Ephemeral,
}

impl NodeKind {
    pub(crate) fn of(node: &ClusterNode) -> Self {
        if node.is_permanent_learner { Self::Learner } else { Self::Voter }
    }
}

impl From<ClusterNode> for RaftNode {
    fn from(node: ClusterNode) -> Self {
        Self { kind: NodeKind::of(&node), peer: node.peer, client: node.client }
    }
}

impl From<&RaftNode> for ClusterNode {
    fn from(RaftNode { peer, client, kind }: &RaftNode) -> Self {
        Self::new(peer.clone(), client.clone(), *kind != NodeKind::Voter)
    }
}

/// The addresses of a member of the cluster, and whether it is to vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterNode {
    /// The `host:port` of the node's peer listener.
    pub peer: String,
    /// The URL of the node's client listener.
    pub client: String,
    /// Whether the node has joined as a permanent learner, which only an operator can promote to voter.
    #[serde(rename = "reads_along")]
    pub is_permanent_learner: bool,
}

impl ClusterNode {
    #[must_use]
    pub fn new(peer: String, client: String, is_permanent_learner: bool) -> Self {
        Self { peer, client, is_permanent_learner }
    }

    pub(crate) fn has_same_addresses(&self, other: &Self) -> bool {
        (&self.peer, &self.client) == (&other.peer, &other.client)
    }
}
