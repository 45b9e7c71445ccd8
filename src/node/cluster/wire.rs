//! The [calls](crate::consensus::call) that `node` handles. Their type codes are in [`kind`].

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::consensus::call::{Body, Call, calls};
use crate::consensus::types::Proposed;
use crate::consensus::wire::{
    Announce, AnnounceReply, CodecError, JoinReply, decode, decode_first, default_if_absent, encode, kind,
};
use crate::consensus::{AdminCommand, AdminCommandRefused, ClusterNode, Progress, ProposeError};
use crate::control::comparison::KeepData;
use crate::control::report::{Asker, Readings, Status};
use crate::domain::{LogIndex, NodeId, Position, Timestamp, TopicName, TraceContext};
use crate::node::WebhookStatus;
use crate::node::handovers::TakeHandover;
use crate::node::presence::profile::{AskProfiles, Profile};
use crate::node::stream::{ListStreams, StreamSummary};
use crate::node::users::{AskUser, UserReply};
use crate::state::{Digest, PackedRows, TopicDigest, TopicId};

calls! {
    /// The calls that a node handles.
    pub(crate) enum NodeCall {
        kind::PROPOSE => Propose -> ProposeReply,
        kind::JOIN => Join -> JoinReply,
        kind::ANNOUNCE => Announce -> AnnounceReply,
        kind::STATUS => GetStatus -> StatusReply,
        kind::READ_INDEX => ReadIndex -> Option<Progress>,
        kind::ADMIN_COMMAND => AdminCommand -> Result<(), AdminCommandRefused>,
        kind::STATE_DIGEST => DigestRequest -> Option<DigestReply>,
        kind::SUBSCRIBER_COUNT => CountSubscribers -> u64,
        kind::DISCOVER => Discover -> Discovered,
        kind::FAILED => Failed -> (),
        kind::READ_MESSAGES => ReadMessages -> PackedRows,
        kind::STOPPING => Stopping -> (),
        kind::WEBHOOK => AskWebhook -> WebhookStatus,
        kind::USER => AskUser -> UserReply,
        kind::STREAMS => ListStreams -> Vec<StreamSummary>,
        kind::STREAM_COUNTS => CountStreams -> Vec<u64>,
        kind::JOIN_EPHEMERAL => JoinEphemeral -> Result<JoinReply, NoError>,
        kind::LEAVE => Leave -> AnnounceReply,
        kind::REBALANCE => Rebalance -> u64,
        kind::PROFILES => AskProfiles -> Vec<Option<Profile>>,
        kind::DIVERGED => Diverged -> (),
        kind::POLL_HANDOVER => TakeHandover -> Option<String>,
        kind::KEEP_DATA => KeepData -> (),
    }
}

/// Encoded commands that a follower forwards to the leader.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Propose {
    pub(crate) commands: Vec<Bytes>,
    /// The trace contexts of the commands whose traces are sampled.
    pub(crate) traces: Vec<TraceContext>,
    /// The only term in which the leader may append the commands.
    pub(crate) term: u64,
}

/// The leader's response to [`Propose`].
pub(crate) type ProposeReply = Result<Proposed, ProposeError>;

/// Asks for the number of a node's streams of each topic.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CountStreams {
    pub(crate) topics: Vec<TopicName>,
}

/// Asks a node for its status. `asker` identifies the caller and the health report that it already has. A joining
/// node sends none.
#[derive(Debug, Default)]
pub(crate) struct GetStatus {
    pub(super) asker: Option<Asker>,
}

impl Body for GetStatus {
    fn encode(&self) -> Bytes {
        self.asker.as_ref().map(encode).unwrap_or_default()
    }

    fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        Ok(Self { asker: decode(bytes).ok() })
    }
}

/// The response to [`GetStatus`].
#[derive(Debug)]
pub(crate) struct StatusReply {
    pub(super) status: Status,
    /// The time of the node's clock.
    pub(super) time: Timestamp,
    /// The node's [health report](crate::control::report), as JSON.
    pub(in crate::node) report: String,
    /// Only for a caller that has identified itself.
    pub(super) readings: Option<Readings>,
}

impl Body for StatusReply {
    fn encode(&self) -> Bytes {
        let Self { status, time, report, readings } = self;
        let fields = (status, time, status.format, report);
        readings.as_ref().map_or_else(|| encode(&fields), |readings| encode(&(fields, readings)))
    }

    fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let ((status, time, format, report), rest) = decode_first(bytes)?;
        Ok(Self { status: Status { format, ..status }, time, report, readings: decode(rest).ok() })
    }
}

/// Asks the leader how far the log is committed. It responds `None` unless a majority confirms that it leads.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadIndex;

/// Asks a node how many of its streams read a topic.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CountSubscribers {
    pub(crate) topic: TopicName,
}

/// Asks a node for a checksum (*digest*) of its state at a marker entry, a
/// [`Command::RecordDigest`](crate::state::Command::RecordDigest), once it has applied that entry.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct DigestRequest {
    /// The index of the log entry at which every node has recorded its digest.
    pub(crate) entry: LogIndex,
    pub(crate) scope: DigestScope,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum DigestScope {
    /// One digest of the whole state.
    Whole,
    // Postcard numbers variants by their position.
    Reserved1,
    Reserved2,
    /// One page of topic digests, starting after the topic `after`. An empty page marks the end.
    TopicsAfter {
        after: TopicId,
    },
    /// One page of a topic's message digests, starting after the position `after`. An empty page marks the end.
    MessagesAfter {
        topic: TopicId,
        after: Position,
    },
}

/// The digests that a [`DigestRequest`] asked for. A node responds with `None` instead if it no longer has them for the
/// requested entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DigestReply {
    Whole(Digest),
    Topics(Vec<(TopicId, Digest)>),
    Messages(TopicDigest),
}

/// Asks for messages that are damaged on the sender's disk. The response has them as rows of a store.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadMessages {
    pub(crate) topic: TopicName,
    pub(crate) positions: Range<Position>,
}

/// A node is about to exit after a fatal error.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Failed {
    pub(crate) node: NodeId,
    pub(crate) error: String,
}

/// A node is about to exit because the leader contradicts its history.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Diverged {
    pub(crate) node: NodeId,
}

/// Announces that the sender is stopping and accepts no more writes. The receiver responds once the writes that it has
/// forwarded to the sender are complete.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Stopping {
    pub(crate) node: NodeId,
}

/// Asks the leader for the delivery status of its webhook.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct AskWebhook {
    /// The position of a message or gap that the webhook should skip if it is stuck there.
    pub(crate) skip: Option<Position>,
}

/// Asks the cluster to admit a node that has no data yet.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Join {
    pub(crate) member: ClusterNode,
}

/// Asks the cluster to admit a new node as an ephemeral node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JoinEphemeral {
    pub(crate) member: ClusterNode,
}

/// The error of a call whose response is encoded as a `Result`, although it can't fail.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NoError {}

/// An ephemeral node asks to be removed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Leave {
    pub(crate) node: NodeId,
}

/// Tells a node to move the streams beyond its fair share to other nodes. It responds with their number.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Rebalance;

/// Asks a node which cluster it belongs to. New nodes use it to find the nodes to bootstrap a cluster with.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Discover {
    pub(crate) sender: BootstrapPeer,
    /// Asks the receiver for a promise to take part in this bootstrap plan and no other.
    pub(crate) offer: Option<Plan>,
}

/// The response to [`Discover`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Discovered {
    NewNode {
        peer: BootstrapPeer,
        requires_credentials: bool,
    },
    /// A member of an existing cluster.
    Member {
        cluster: [u8; 16],
        /// The member's startup status, or `None` if it is already running.
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "default_if_absent")]
        starting: Option<StartingMember>,
    },
}

/// A node that knows its identity, but takes no part in Raft yet.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct StartingMember {
    pub(crate) node: NodeId,
    /// Whether the node's startup is held up by a lack of disk space.
    pub(crate) lacks_space: bool,
}

/// A node without data that waits to bootstrap a cluster with others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootstrapPeer {
    pub(crate) member: ClusterNode,
    /// A random id of the node's process.
    pub(crate) instance: [u8; 16],
    /// Number of nodes that bootstrap the cluster.
    pub(crate) expected: u64,
    /// The proposed cluster that the node has promised to join, or has itself proposed to the others.
    pub(crate) plan: Option<Plan>,
}

/// A bootstrap plan: the id and initial voters of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Plan {
    pub(crate) cluster: [u8; 16],
    /// The initial voters, sorted by peer address and numbered from 1. The first one coordinates the bootstrap.
    pub(crate) voters: Vec<ClusterNode>,
}

impl Plan {
    /// The peer address of the first voter, which coordinates the bootstrap.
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
    use crate::consensus::Expelled;
    use crate::consensus::call::check_encoding;

    fn trace() -> TraceContext {
        TraceContext::parse("00-0af7651916cd43dd8448eb211c80319c-00b7ad6b71692033-01").expect("one")
    }

    #[test]
    fn the_encodings_of_calls_are_stable() {
        let (node, index, position) = (NodeId::new(2), LogIndex::new(7), Position::new(9));
        let (cluster, topic) = ([b'c'; 16], TopicName::parse("news").expect("a name"));
        let member = ClusterNode::new("a:1".to_owned(), "http://a".to_owned(), true);
        let propose = Propose { commands: vec![Bytes::from_static(b"one")], traces: vec![trace()], term: 3 };
        let announce = Announce { node, member: member.clone().into() };
        let plan = Plan { cluster, voters: vec![member.clone()] };
        let sender = BootstrapPeer { member: member.clone(), instance: [b'i'; 16], expected: 3, plan: None };
        let digests = DigestRequest { entry: index, scope: DigestScope::TopicsAfter { after: TopicId::default() } };
        let read = ReadMessages { topic: topic.clone(), positions: Position::ZERO..position };
        check_encoding(
            &propose,
            &Ok(Proposed { index, outcomes: Vec::new() }),
            8,
            ["01036f6e65019ce380e491e4baa484bb8feaeca2c6b2f715b3c0a48bb7adeb5b0103", "000700"],
        );
        let ephemeral = JoinEphemeral { member: member.clone() };
        check_encoding(
            &ephemeral,
            &Ok(JoinReply::NotLeader { leader: None }),
            25,
            ["03613a3108687474703a2f2f6101", "000100"],
        );
        check_encoding(&Rebalance, &300, 27, ["", "ac02"]);
        check_encoding(&Leave { node }, &AnnounceReply::Done, 26, ["02", "00"]);
        check_encoding(
            &Join { member },
            &JoinReply::Accepted { cluster, node },
            9,
            ["03613a3108687474703a2f2f6101", "006363636363636363636363636363636302"],
        );
        check_encoding(
            &announce,
            &AnnounceReply::Expelled(Expelled::Removed),
            10,
            ["0203613a3108687474703a2f2f6101", "0200"],
        );
        check_encoding(&ReadIndex, &Some(Progress { index: Some(index), position, messages: 0 }), 12, ["", "01010709"]);
        check_encoding(
            &AdminCommand::Remove { node, force: true },
            &Err(AdminCommandRefused::LastVoter { node }),
            14,
            ["010201", "010202"],
        );
        check_encoding(
            &digests,
            &Some(DigestReply::Topics(vec![(TopicId::default(), Digest::default())])),
            15,
            ["070300", "0101010000"],
        );
        check_encoding(&CountSubscribers { topic }, &300, 16, ["046e657773", "ac02"]);
        check_encoding(
            &Discover { sender, offer: Some(plan) },
            &Discovered::Member { cluster, starting: None },
            17,
            [
                "03613a3108687474703a2f2f61016969696969696969696969696969696903000163636363636363636363636363\
                 6363630103613a3108687474703a2f2f6101",
                "0163636363636363636363636363636363",
            ],
        );
        check_encoding(&Failed { node, error: "full".to_owned() }, &(), 18, ["020466756c6c", ""]);
        check_encoding(&read, &vec![(b"key".to_vec(), b"row".to_vec())], 19, ["046e6577730009", "01036b657903726f77"]);
        check_encoding(&Diverged { node }, &(), 30, ["02", ""]);
        check_encoding(&KeepData { node, entry: index }, &(), 32, ["0207", ""]);
        check_encoding(&Stopping { node }, &(), 20, ["02", ""]);
        let status = WebhookStatus { is_on: true, gaps: 3, failure: Some("x".to_owned()), ..WebhookStatus::default() };
        check_encoding(&AskWebhook { skip: Some(position) }, &status, 21, ["0109", "0100000300010178000000"]);
    }

    #[test]
    fn the_encoding_of_a_status_is_stable() {
        let version = "1.0".to_owned();
        let status =
            Status { messages: 9, cpu: Some(0.5), cores: 2, connections: 3, version, draining: true, format: 4 };
        let (time, report) = (Timestamp::from_millis(1_000), "{}".to_owned());
        check_encoding(
            &GetStatus::default(),
            &StatusReply { status, time, report, readings: None },
            11,
            ["", "0901000000000000e03f020303312e3001e80704027b7d"],
        );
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
        let command = crate::state::Command::Tick.encode().as_bytes().clone();
        let corpus = [
            Propose { commands: vec![command.clone(), command], traces: vec![trace()], term: 3 }.encode(),
            encode(&DigestRequest { entry: LogIndex::new(7), scope: DigestScope::Whole }),
            encode(&Join { member }),
            encode(&ReadMessages { topic: TopicName::hub(), positions: Position::ZERO..Position::new(7) }),
            encode(&Discover { sender, offer: Some(plan) }),
            encode(&ProposeReply::Ok(Proposed { index: LogIndex::new(7), outcomes: Vec::new() })),
        ];
        let corpus = corpus.into_iter().map(|bytes| bytes.to_vec()).collect();
        crate::fuzz::Target::new("requests between nodes", corpus).run(|input| {
            let body = Bytes::copy_from_slice(input);
            (0..=kind::KEEP_DATA).for_each(|kind| drop(NodeCall::decode(kind, &body)));
            let _ = (StatusReply::decode(&body), decode::<Discovered>(input), decode::<ProposeReply>(input));
        });
    }
}
