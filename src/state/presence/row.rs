//! The row of a member.

use std::collections::BTreeSet;
use std::slice;

use serde::{Serialize, Serializer};

use super::{PresentUser, TopicRef};
use crate::domain::{MemberData, NodeId, Timestamp, UserId};
use crate::state::log::codec::{self, CodecError};

/// A member of a topic, as stored in its row (key-value record) of a checkpoint.
#[derive(Clone, Debug, Serialize)]
pub(in crate::state) struct MemberRow {
    pub(in crate::state) topic: TopicRef,
    pub(in crate::state) user: UserId,
    pub(super) since: Timestamp,
    /// When the user came online, in any topic.
    pub(super) online_since: Timestamp,
    pub(super) data: Option<MemberData>,
    pub(in crate::state) nodes: Nodes,
}

/// The nodes that a member reads through, sorted. The usual case of a single node needs no allocation.
#[derive(Clone, Debug)]
pub(in crate::state) enum Nodes {
    One(NodeId),
    Several(Box<[NodeId]>),
}

impl MemberRow {
    pub(in crate::state) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (topic, rest) = TopicRef::take(bytes)?;
        let (user, since, online_since, data, nodes): (_, _, _, _, BTreeSet<_>) = codec::decode_unversioned(rest)?;
        Ok(Self { topic, user, since, online_since, data, nodes: Nodes::of(nodes.into_iter().collect()) })
    }

    pub(super) fn member(&self) -> PresentUser {
        PresentUser { user: self.user.clone(), since: self.since, data: self.data.clone() }
    }
}

impl Nodes {
    pub(in crate::state) fn as_slice(&self) -> &[NodeId] {
        match self {
            Self::One(node) => slice::from_ref(node),
            Self::Several(nodes) => nodes,
        }
    }

    pub(super) fn insert(&mut self, node: NodeId) {
        if let Err(at) = self.as_slice().binary_search(&node) {
            let (before, after) = self.as_slice().split_at(at);
            *self = Self::of([before, &[node], after].concat());
        }
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        *self = Self::of(self.as_slice().iter().copied().filter(|other| *other != node).collect());
    }

    fn of(sorted: Vec<NodeId>) -> Self {
        if let [node] = *sorted { Self::One(node) } else { Self::Several(sorted.into()) }
    }
}

impl Serialize for Nodes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.as_slice().serialize(to)
    }
}
