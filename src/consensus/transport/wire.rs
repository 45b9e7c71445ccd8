//! The [calls](super::call) of consensus, and the type codes of all requests between nodes.
//!
//! Bodies are encoded with postcard, except appends, whose own format saves a copy of the entries.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::raft::{
    AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::call::{Body, Call, calls};
pub(crate) use crate::consensus::codec::{CodecError, decode, decode_first, default_if_absent, encode};
use crate::consensus::types::{LogId, RaftNode, SnapshotMeta, TypeConfig, Vote};
use crate::domain::{NodeId, Timestamp};

/// Request type codes. Never reused.
pub(crate) mod kind {
    pub(crate) const APPEND: u8 = 1;
    pub(crate) const VOTE: u8 = 2;
    pub(crate) const PRE_VOTE: u8 = 3;
    pub(crate) const TRANSFER_LEADER: u8 = 4;
    pub(crate) const INSTALL_SNAPSHOT: u8 = 5;
    pub(crate) const OPEN_SNAPSHOT: u8 = 6;
    pub(crate) const READ_SNAPSHOT: u8 = 7;
    pub(crate) const PROPOSE: u8 = 8;
    pub(crate) const JOIN: u8 = 9;
    pub(crate) const ANNOUNCE: u8 = 10;
    pub(crate) const STATUS: u8 = 11;
    pub(crate) const READ_INDEX: u8 = 12;
    pub(crate) const IDENTIFY: u8 = 13;
    pub(crate) const ADMIN_COMMAND: u8 = 14;
    pub(crate) const STATE_DIGEST: u8 = 15; // For `repl cluster verify`.
    pub(crate) const SUBSCRIBER_COUNT: u8 = 16;
    pub(crate) const DISCOVER: u8 = 17;
    pub(crate) const FAILED: u8 = 18; // Reports the sender's fatal error.
    pub(crate) const READ_MESSAGES: u8 = 19; // To repair a damaged store.
    pub(crate) const STOPPING: u8 = 20;
    pub(crate) const WEBHOOK: u8 = 21;
    pub(crate) const USER: u8 = 22;
    pub(crate) const STREAMS: u8 = 23;
    pub(crate) const STREAM_COUNTS: u8 = 24;
    pub(crate) const JOIN_EPHEMERAL: u8 = 25;
    pub(crate) const LEAVE: u8 = 26;
    pub(crate) const REBALANCE: u8 = 27;
    pub(crate) const PROFILES: u8 = 28;
    pub(crate) const DESCRIBE_STORE: u8 = 29;
    pub(crate) const DIVERGED: u8 = 30;
    pub(crate) const POLL_HANDOVER: u8 = 31;
    pub(crate) const KEEP_DATA: u8 = 32;
}

calls! {
    /// The calls that consensus handles.
    pub(in crate::consensus) enum RaftCall {
        kind::APPEND => Append -> AppendReply,
        kind::VOTE => RequestVote -> Timestamped<VoteResponse<TypeConfig>>,
        kind::PRE_VOTE => RequestPreVote -> Timestamped<VoteResponse<TypeConfig>>,
        kind::TRANSFER_LEADER => TransferLeader -> Timestamped<TransferLeaderResponse<TypeConfig>>,
        kind::INSTALL_SNAPSHOT => InstallSnapshot -> Result<Vote, String>,
        kind::OPEN_SNAPSHOT => OpenSnapshot -> Result<SnapshotOffer, String>,
        kind::READ_SNAPSHOT => ReadSnapshot -> SnapshotChunk,
        kind::IDENTIFY => Identify -> String,
        kind::DESCRIBE_STORE => DescribeStore -> Option<StoreDescription>,
    }
}

/// Asks what a node has stored. A node whose disk is full, stalled or damaged describes nothing.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct DescribeStore;

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct StoreDescription {
    pub(in crate::consensus) node: NodeId,
    pub(in crate::consensus) applied: LogId,
    /// The voters as of the node's last applied entry. There are two sets during a membership change.
    pub(in crate::consensus) voters: Vec<BTreeSet<NodeId>>,
    /// The disk space of the node's live rows, including the rows that the next checkpoint adds.
    pub(in crate::consensus) bytes: u64,
}

/// Entries for a follower, or a heartbeat.
#[derive(Debug)]
pub(crate) struct Append {
    /// The id of the run of pipelined appends to which this append belongs. After a conflict, the follower drops the
    /// rest of that run.
    pub(in crate::consensus) session: u64,
    pub(in crate::consensus) request: AppendEntriesRequest<TypeConfig>,
}

/// An append request without its entries.
#[derive(Debug, Serialize, Deserialize)]
struct AppendHeader {
    session: u64,
    vote: Vote,
    prev_log_id: Option<LogId>,
    leader_commit: Option<LogId>,
}

impl Body for Append {
    fn encode(&self) -> Bytes {
        let Self { session, ref request } = *self;
        let AppendEntriesRequest { vote, prev_log_id, leader_commit, .. } = *request;
        let head = encode(&AppendHeader { session, vote, prev_log_id, leader_commit });
        let entries: Vec<Bytes> = request.entries.iter().map(crate::consensus::codec::encode_entry).collect();

        let len = entries.iter().map(|entry| 4 + entry.len()).sum::<usize>();
        let mut out = BytesMut::with_capacity(4 + head.len() + len);
        put_framed(&mut out, &head);
        for entry in &entries {
            put_framed(&mut out, entry);
        }
        out.freeze()
    }

    fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let mut bytes = bytes.clone();
        let AppendHeader { session, vote, prev_log_id, leader_commit } = decode(&get_framed(&mut bytes)?)?;

        let mut index = prev_log_id.map_or(0, |prev| prev.index + 1);
        let mut entries = Vec::new();
        while bytes.has_remaining() {
            let entry = get_framed(&mut bytes)?;
            entries.push(crate::consensus::codec::decode_entry(index, &entry).map_err(|_| CodecError(None))?);
            index += 1;
        }
        Ok(Self { session, request: AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } })
    }
}

fn put_framed(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32(u32::try_from(bytes.len()).expect("a frame is far below 4 GiB"));
    out.put_slice(bytes);
}

fn get_framed(bytes: &mut Bytes) -> Result<Bytes, CodecError> {
    let len = bytes.try_get_u32().map_err(|_| CodecError(None))?;
    let len = usize::try_from(len).map_err(|_| CodecError(None))?;
    if len > bytes.len() {
        return Err(CodecError(None));
    }
    Ok(bytes.split_to(len))
}

/// A follower's reply to an append: the id of the last entry that it has flushed, or why it has rejected the append.
pub(in crate::consensus) type AppendReply = StreamAppendResult<TypeConfig>;

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct RequestVote(pub(in crate::consensus) WireVoteRequest);

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct RequestPreVote(pub(in crate::consensus) WireVoteRequest);

/// The wire format of a [`VoteRequest`]. It says whether the election is a leadership transfer, but not from which
/// leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct WireVoteRequest {
    pub(in crate::consensus) vote: Vote,
    last_log_id: Option<LogId>,
    is_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for WireVoteRequest {
    fn from(VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest<TypeConfig>) -> Self {
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl WireVoteRequest {
    /// Rebuilds openraft's vote request for a voter whose current vote is `own`.
    ///
    /// A voter normally rejects candidates while its leader is alive, unless that leader is transferring its
    /// leadership. The wire format doesn't name the leader, but it must be the one of the term before the candidate's.
    pub(super) fn to_vote_request(self, own: Vote) -> VoteRequest<TypeConfig> {
        let Self { vote, last_log_id, is_transfer } = self;
        let follows_own = own.committed && vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term);
        VoteRequest { vote, last_log_id, leadership_transfer_from: (is_transfer && follows_own).then_some(own) }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct TransferLeader(pub(in crate::consensus) TransferLeaderRequest<TypeConfig>);

/// A response, and the time of its sender's clock: a new leader needs it to timestamp entries.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct Timestamped<T> {
    pub(super) response: T,
    /// The sender's wall-clock time.
    pub(super) time: Timestamp,
}

impl<T> Timestamped<T> {
    pub(in crate::consensus) fn now(response: T) -> Self {
        Self { response, time: Timestamp::now() }
    }
}

/// Asks a node for the peer address that it advertises.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct Identify;

/// Checks that a node responds. It has no type code of its own: the receiver treats it as a request for its status,
/// which the caller ignores.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Ping;

impl Call for Ping {
    const KIND: u8 = kind::STATUS;
    type Response = ();
}

/// The response to an empty node that wants to join.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum JoinReply {
    /// The new node's identity, which it must save before it does anything else.
    Accepted { cluster: [u8; 16], node: NodeId },
    /// This node is not the leader. Contains the leader's peer address, if known.
    NotLeader { leader: Option<String> },
}

/// A node announces its addresses, and becomes a learner if it isn't a member yet.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Announce {
    pub(crate) node: NodeId,
    pub(crate) member: RaftNode,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AnnounceReply {
    /// The request needs no further change to the membership.
    Done,
    /// This node is not the leader. Contains the leader's peer address, if known.
    NotLeader {
        leader: Option<String>,
    },
    Expelled(Expelled),
}

/// Why the cluster rejects a node, which must then stop.
#[derive(Clone, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Expelled {
    /// An operator has removed the node, or another node has replaced it. Its id is never reused.
    #[error(
        "this node was removed from its cluster. All writes it acknowledged are on the remaining nodes; to add it \
         again, start it with an empty data directory, so that it joins under a new id. In Kubernetes, delete the \
         pod's PersistentVolumeClaim and the pod"
    )]
    Removed,
    /// Duplicate node id: another process runs under it.
    #[error(
        "another process runs as this node, at {address}. Was its data directory copied? Stop that one, or start this one \
         with an empty data directory, so that it joins under a new id"
    )]
    DuplicateId { address: String },
    /// The node can't read the cluster's data format.
    #[error("this node is too old to join a cluster with data format {format}: upgrade it to repl {release} or later")]
    TooOld { format: u8, release: String },
}

/// A snapshot that other nodes can read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotOffer {
    pub(crate) meta: SnapshotMeta,
    pub(crate) bytes: u64,
    /// Identifies the file: its SHA-256, or random bytes if it was first offered before it was read. Receivers
    /// treat this as opaque, and verify the SHA-256 at the end of the file.
    pub(crate) digest: [u8; 32],
}

impl SnapshotOffer {
    /// The digest of a snapshot that doesn't exist. A leader offers it to find out whether a follower has room.
    pub(crate) const PROBE_DIGEST: [u8; 32] = [0; 32];

    pub(crate) fn is_probe(&self) -> bool {
        self.digest == Self::PROBE_DIGEST
    }
}

/// The leader tells a follower that lags behind to fetch and install a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct InstallSnapshot {
    pub(in crate::consensus) vote: Vote,
    pub(in crate::consensus) offer: SnapshotOffer,
    /// The peer address of the node from which to fetch the snapshot.
    pub(in crate::consensus) source: String,
    /// The first entries of recent terms, which let the follower [compare](crate::consensus::divergence) its history
    /// with entries that the leader has purged.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "default_if_absent")]
    pub(in crate::consensus) term_starts: Vec<LogId>,
}

/// A node that has lost its store asks for a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct OpenSnapshot {
    /// The last entry that the requesting node has purged from its log. The snapshot must include this entry.
    pub(in crate::consensus) purged: Option<LogId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct ReadSnapshot {
    pub(in crate::consensus) digest: [u8; 32],
    pub(in crate::consensus) offset: u64,
}

/// A chunk of a snapshot; `None` if the node no longer has that snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::consensus) struct SnapshotChunk {
    pub(in crate::consensus) data: Option<Bytes>,
    pub(in crate::consensus) crc32c: u32,
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::entry::RaftEntry as _;
    use proptest::prelude::*;

    use super::*;
    use crate::consensus::call::check_encoding;
    use crate::consensus::types::{Proposal, RaftEntry};

    fn log_id(term: u64, index: u64) -> LogId {
        openraft::LogId { leader_id: term.into(), index }
    }

    #[test]
    fn an_append_survives_encoding() {
        let payloads = [
            EntryPayload::Blank,
            EntryPayload::Normal(Proposal(Bytes::from_static(b"payload"))),
            EntryPayload::Membership(openraft::Membership::new_with_defaults(
                vec![[NodeId::new(1)].into()],
                [NodeId::new(2)],
            )),
        ];
        let entries = (5..).zip(payloads).map(|(index, payload)| RaftEntry::new(log_id(3, index), payload)).collect();
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(3, NodeId::new(1)),
            prev_log_id: Some(log_id(2, 4)),
            entries,
            leader_commit: Some(log_id(2, 3)),
        };
        let append = Append { session: 7, request };
        let read = Append::decode(&append.encode()).expect("an append");
        assert_eq!(format!("{read:?}"), format!("{append:?}"));
    }

    #[test]
    fn the_encodings_of_calls_are_stable() {
        let (vote, last) = (Vote::new_committed(3, NodeId::new(1)), Some(log_id(2, 4)));
        let time = Timestamp::from_millis(1_000);
        let entries = vec![RaftEntry::new(log_id(3, 5), EntryPayload::Normal(Proposal(Bytes::from_static(b"entry"))))];
        let request = AppendEntriesRequest { vote, prev_log_id: last, entries, leader_commit: Some(log_id(2, 3)) };
        let candidacy = WireVoteRequest::from(VoteRequest::new(Vote::new(3, NodeId::new(1)), last));
        let granted = VoteResponse::new(candidacy.vote, last, true);
        let transfer = TransferLeaderRequest::new(vote, NodeId::new(2), last);
        let meta = SnapshotMeta { last_log_id: last, ..SnapshotMeta::default() };
        let offer = SnapshotOffer { meta, bytes: 300, digest: [b'd'; 32] };
        let install = InstallSnapshot { vote, offer: offer.clone(), source: "a:1".to_owned(), term_starts: Vec::new() };
        let chunk = SnapshotChunk { data: Some(Bytes::from_static(b"chunk")), crc32c: 5 };
        check_encoding(
            &Append { session: 7, request },
            &Ok(last),
            1,
            ["0000000b07030101010102040102030000000e010000000000000003656e747279", "00010204"],
        );
        check_encoding(
            &RequestVote(candidacy),
            &Timestamped { response: granted.clone(), time },
            2,
            ["0301010001020400", "0301010001010204e807"],
        );
        check_encoding(
            &RequestPreVote(candidacy),
            &Timestamped { response: granted, time },
            3,
            ["0301010001020400", "0301010001010204e807"],
        );
        check_encoding(
            &TransferLeader(transfer),
            &Timestamped { response: Ok(()), time },
            4,
            ["0301010102010204", "00e807"],
        );
        check_encoding(
            &install,
            &Ok(vote),
            5,
            [
                "0301010101020400000000ac02646464646464646464646464646464646464646464646464646464646464646403613a31",
                "0003010101",
            ],
        );
        check_encoding(
            &OpenSnapshot { purged: last },
            &Ok(offer),
            6,
            ["010204", "0001020400000000ac026464646464646464646464646464646464646464646464646464646464646464"],
        );
        check_encoding(
            &ReadSnapshot { digest: [b'd'; 32], offset: 9 },
            &chunk,
            7,
            ["646464646464646464646464646464646464646464646464646464646464646409", "01056368756e6b05"],
        );
        check_encoding(&Identify, &"a:1".to_owned(), 13, ["", "03613a31"]);
        check_encoding(&Ping, &(), 11, ["", ""]);
    }

    #[test]
    fn a_vote_request_for_a_leadership_transfer_has_one_more_byte_and_overrides_only_the_old_leader_lease() {
        let leader = |term| Vote::new_committed(term, NodeId::new(2));
        let ordinary = VoteRequest::new(Vote::new(3, NodeId::new(1)), Some(log_id(2, 4)));
        let transfer = VoteRequest { leadership_transfer_from: Some(leader(2)), ..ordinary };
        let sent = RequestVote(transfer.clone().into()).encode();
        assert_eq!(*sent, [3, 1, 1, 0, 1, 2, 4, 1]);
        let RequestVote(received) = RequestVote::decode(&sent).expect("a request");
        assert_eq!(received.to_vote_request(leader(2)), transfer);
        for own in [leader(1), leader(3), Vote::new(2, NodeId::new(2))] {
            assert_eq!(received.to_vote_request(own), ordinary, "{own}");
        }
        assert_eq!(WireVoteRequest::from(ordinary.clone()).to_vote_request(leader(2)), ordinary);
    }

    proptest! {
        #[test]
        fn any_bytes_decode_as_a_message_or_fail_with_an_error(bytes: Vec<u8>) {
            let _ = Append::decode(&Bytes::from(bytes.clone()));
            let _ = decode::<AppendReply>(&bytes);
            let _ = decode::<RequestVote>(&bytes);
            let _ = decode::<JoinReply>(&bytes);
            let _ = decode::<InstallSnapshot>(&bytes);
        }
    }

    /// An authenticated node can be of another version, or broken.
    #[test]
    fn fuzz_consensus_requests() {
        let corpus = [
            encode(&Announce { node: NodeId::new(2), member: RaftNode::default() }),
            encode(&ReadSnapshot { digest: [7; 32], offset: 9 }),
            encode(&SnapshotChunk { data: Some(Bytes::from_static(b"a chunk")), crc32c: 5 }),
        ];
        let corpus = corpus.into_iter().map(|bytes| bytes.to_vec()).collect();
        crate::fuzz::Target::new("requests of consensus", corpus).run(|input| {
            let body = Bytes::copy_from_slice(input);
            (0..32).for_each(|kind| drop(RaftCall::decode(kind, &body)));
            let _ = (decode::<SnapshotChunk>(input), decode::<SnapshotOffer>(input));
        });
    }
}
