//! The messages between nodes that have nothing to do with consensus, encoded with postcard. Their type codes are in
//! [`kind`](crate::consensus::wire::kind).

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::consensus::types::Proposed;
use crate::consensus::wire::{CodecError, decode, decode_first, encode};
use crate::consensus::{ClusterNode, ProposeError};
use crate::domain::{LogIndex, NodeId, Position, TopicName, TraceContext};
use crate::state::{Digest, TopicDigest, TopicId};

/// Encoded commands that a follower forwards to the leader.
#[derive(Debug)]
pub(crate) struct Propose {
    pub(crate) commands: Vec<Bytes>,
    /// The trace contexts of the commands whose traces are sampled.
    pub(crate) traces: Vec<TraceContext>,
}

impl Propose {
    /// Traces come last, since older versions read only the commands. Without traces the encoding is identical.
    pub(crate) fn encode(&self) -> Bytes {
        let Self { commands, traces } = self;
        if traces.is_empty() { encode(commands) } else { encode(&(commands, traces)) }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (commands, rest) = decode_first(bytes)?;
        let traces = if rest.is_empty() { Vec::new() } else { decode(rest)? };
        Ok(Self { commands, traces })
    }
}

/// The leader's response to [`Propose`].
pub(crate) type ProposeReply = Result<Proposed, ProposeError>;

/// Asks a node for a checksum (*digest*) of its state at a marker entry, a
/// [`Command::Mark`](crate::state::log::Command::Mark), once it has applied that.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct DigestRequest {
    /// The log index of the marker.
    pub(crate) entry: LogIndex,
    pub(crate) scope: DigestScope,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum DigestScope {
    /// The digest of everything.
    Whole,
    /// The digest of each topic.
    Topics,
    /// The digests of the messages of a topic.
    Messages { topic: TopicId },
}

/// The response to [`DigestRequest`]; there is none if the node no longer has the digests for that marker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DigestReply {
    Whole(Digest),
    Topics(Vec<(TopicId, Digest)>),
    Messages(TopicDigest),
}

/// Asks for messages that are damaged on the sender's disk. The response has them as rows of a store. Older versions
/// ignore it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadMessages {
    pub(crate) topic: TopicName,
    pub(crate) positions: Range<Position>,
}

/// A node is about to exit after a fatal error. Older versions ignore it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Failed {
    pub(crate) node: NodeId,
    pub(crate) error: String,
}

/// An empty node wants to join the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Join {
    pub(crate) member: ClusterNode,
}

/// Sent by a new node to find the nodes to bootstrap a cluster with.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Discover {
    pub(crate) sender: BootstrapPeer,
    /// Asks the receiver for a promise to take part in this bootstrap plan and no other.
    pub(crate) offer: Option<Plan>,
}

/// The response to [`Discover`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Discovered {
    BootstrapPeer(BootstrapPeer),
    /// A member of an existing cluster.
    Member {
        cluster: [u8; 16],
    },
}

/// An empty node that waits to bootstrap a cluster with others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootstrapPeer {
    pub(crate) member: ClusterNode,
    /// Random for each process.
    pub(crate) instance: [u8; 16],
    /// Number of nodes that bootstrap the cluster.
    pub(crate) expected: u64,
    /// The plan that it has promised, or collects promises for.
    pub(crate) plan: Option<Plan>,
}

/// A bootstrap plan: the id and initial voters of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Plan {
    pub(crate) cluster: [u8; 16],
    /// Sorted by peer address. Their ids are 1, 2, 3 …. The first one decides whether the plan is executed.
    pub(crate) voters: Vec<ClusterNode>,
}

impl Plan {
    /// The peer address of the first node.
    pub(crate) fn coordinator(&self) -> Option<&str> {
        self.voters.first().map(|member| member.peer.as_str())
    }

    /// The id of a node in this plan.
    pub(crate) fn node_id(&self, member: &ClusterNode) -> Option<NodeId> {
        self.nodes().find_map(|(node, voter)| (voter == *member).then_some(node))
    }

    /// Every voter with its id.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (NodeId, ClusterNode)> {
        (1..).map(NodeId::new).zip(self.voters.iter().cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trace() -> TraceContext {
        TraceContext::parse("00-0af7651916cd43dd8448eb211c80319c-00b7ad6b71692033-01").expect("one")
    }

    #[test]
    fn versions_that_know_no_traces_ignore_them() {
        let commands = vec![Bytes::from_static(b"one"), Bytes::from_static(b"two")];
        let traces = vec![trace(), trace()];
        let traced = Propose { commands: commands.clone(), traces: traces.clone() }.encode();
        assert_eq!(decode::<Vec<Bytes>>(&traced).expect("commands"), commands);
        assert_eq!(Propose::decode(&traced).expect("both").traces, traces);

        let untraced = Propose { commands: commands.clone(), traces: Vec::new() }.encode();
        assert_eq!(untraced, encode(&commands));
        let read = Propose::decode(&untraced).expect("commands");
        assert_eq!((read.commands, read.traces), (commands, Vec::new()));
    }

    #[test]
    fn propose_error_discriminants_are_stable() {
        let errors = [ProposeError::NotLeader, ProposeError::Unknown, ProposeError::Stopping];
        assert_eq!(errors.map(|error| encode(&ProposeReply::Err(error)).to_vec()), [[1, 0], [1, 1], [1, 2]]);
    }

    /// An authenticated node can be of another version, or broken.
    #[test]
    fn fuzz_requests_between_nodes() {
        let member = ClusterNode::new("a:7376".to_owned(), "http://a:7375".to_owned(), false);
        let plan = Plan { cluster: [7; 16], voters: vec![member.clone(); 3] };
        let sender = BootstrapPeer { member: member.clone(), instance: [8; 16], expected: 3, plan: Some(plan.clone()) };
        let command = crate::state::log::Command::Tick.encode().as_bytes().clone();
        let corpus = [
            Propose { commands: vec![command.clone(), command], traces: vec![trace()] }.encode(),
            encode(&DigestRequest { entry: LogIndex::new(7), scope: DigestScope::Topics }),
            encode(&Join { member }),
            encode(&ReadMessages { topic: TopicName::hub(), positions: Position::ZERO..Position::new(7) }),
            encode(&Discover { sender, offer: Some(plan) }),
            encode(&ProposeReply::Ok(Proposed { index: LogIndex::new(7), outcomes: Vec::new() })),
        ];
        let corpus = corpus.into_iter().map(|bytes| bytes.to_vec()).collect();
        crate::fuzz::Target::new("requests between nodes", corpus).run(|input| {
            let _ = (Propose::decode(input), decode::<DigestRequest>(input), decode::<Join>(input));
            let _ = decode::<ReadMessages>(input);
            let _ = (decode::<Discover>(input), decode::<Discovered>(input), decode::<ProposeReply>(input));
        });
    }
}
