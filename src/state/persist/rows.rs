//! The rows of a checkpoint: keys and values of an ordered store.
//!
//! A key is a byte for the kind, then big-endian numbers, so that rows are sorted by number:
//!
//! | kind      | key                           | value, in postcard                                             |
//! |-----------|-------------------------------|----------------------------------------------------------------|
//! | meta      | `01`                          | format version (one byte), `MetaRow`, `MetaRowExtensions`          |
//! | topic     | `02` topic id                 | `TopicRow`, `TopicLifetime`, `TopicRowExtensions`                  |
//! | messages  | `03` topic id, position of the first | for each: seq, time, value, headers, type               |
//! | keys      | `04` topic id, number of the first   | for each: key, fingerprint, position, seq, time         |
//! | tombstone | `05` number                   | name, last message, last position at its deletion, is gone     |
//! | ticket    | `06` number                   | stream ticket id, token identity, patterns, expiry             |
//! | revocation | `07` number                  | revoked token or subject, time, expiry                         |
//! | member    | `08` number                   | presence: topic id, user, times, data, nodes                   |
//! | policy    | `09` number                   | pattern, `Format7Policy`, `Format9Settings`                    |
//! | –         | [`RESERVED_CONSENSUS`] …      | reserved for consensus; opaque here                            |
//!
//! Fields are written in the order of the structs and functions below. Format versions 7, 9, 11 and 12 added fields at the
//! end of some rows. These trailing fields are omitted if they have their default values. Messages and idempotency keys
//! are [packed](super::packing) several to a row, and a row may begin with records that have been evicted.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use super::digest::Digest;
use super::packing;
use crate::domain::{
    Epoch, EventTypeAndEndOfTopic, Expiry, LogIndex, Message, NodeId, Pattern, Position, Retention, Seq, Timestamp,
    TopicName, TopicPolicy, WriterSeq,
};
use crate::state::jumps::Jumps;
use crate::state::log::codec::{self, CodecError, ExtendedRow};
use crate::state::log::encoding::{Format7Policy, Format9Settings};
use crate::state::topics::dropped_tombstones::TombstoneSummary;
use crate::state::topics::keys::IdempotencyRecord;
use crate::state::topics::tombstones::DeletedTopicPositions;
use crate::state::topics::topic::{LastEvictedMessage, MessageMeta, TopicId};
use crate::state::{FormatVersion, Limits, OutboxBatch, PolicyRow};

/// The format version before [`FormatVersion::FIRST`]. It decodes the same way, with one record per row.
const UNPACKED_FORMAT: u8 = 5;

/// The key prefix for Raft's rows: its last applied id and membership, which must change atomically with the
/// state. A [`crate::state::MachineBuilder`] ignores these rows.
pub(crate) const RESERVED_CONSENSUS: u8 = 0x10;

const META: u8 = 0x01;
const TOPIC: u8 = 0x02;
const MESSAGES: u8 = 0x03;
const KEYS: u8 = 0x04;
const TOMBSTONE: u8 = 0x05;
const TICKET: u8 = 0x06;
const REVOCATION: u8 = 0x07;
const MEMBER: u8 = 0x08;
const POLICY: u8 = 0x09;

/// The keys of all rows of topics.
pub(crate) const TOPIC_ROWS: Range<[u8; 1]> = [TOPIC]..[MESSAGES];

/// The keys of all rows of messages.
pub(crate) const MESSAGE_ROWS: Range<[u8; 1]> = [MESSAGES]..[KEYS];

/// The key of a row of messages or idempotency keys.
pub(crate) type PackedKey = [u8; 17];

/// The key length of a [metadata row](is_metadata).
pub(crate) const METADATA_KEY_BYTES: usize = 9;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RowChange {
    /// Writes or replaces a row.
    Put { key: Vec<u8>, value: Vec<u8> },
    /// Deletes a row, if it exists.
    Delete { key: Vec<u8> },
    /// Deletes the rows in a range. Only matches keys that existed before this commit.
    DeleteRange {
        keys: RangeInclusive<Vec<u8>>,
        /// Whether to keep the last row in the range.
        keep_last: bool,
    },
}

/// Which of a topic's packed rows a checkpoint deletes from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state) enum PackedRowDeletion {
    /// Deletes the rows before the one that holds the oldest retained message or idempotency key, which has this
    /// position or number.
    Before(u64),
    All,
}

impl PackedRowDeletion {
    pub(in crate::state) fn to_row_change(self, key: impl Fn(u64) -> RowKey) -> RowChange {
        let (last, keep_last) = match self {
            Self::Before(number) => (number, true),
            Self::All => (u64::MAX, false),
        };
        RowChange::DeleteRange { keys: key(0).encode()..=key(last).encode(), keep_last }
    }
}

/// The key that a row would have if it began with this message.
pub(crate) fn message_key(topic: TopicId, position: Position) -> PackedKey {
    packed_key(&RowKey::Messages(topic, position).encode()).expect("a row of messages is packed")
}

/// Converts the key of a packed row. Returns `None` for any other key.
pub(crate) fn packed_key(key: &[u8]) -> Option<PackedKey> {
    PackedKey::try_from(key).ok().filter(|[kind, ..]| matches!(*kind, MESSAGES | KEYS))
}

/// Whether rows of this kind are metadata rows, which are keyed by a single id. A running node has all of them in
/// memory.
pub(crate) fn is_metadata(kind: u8) -> bool {
    matches!(kind, TOPIC | TOMBSTONE..=POLICY)
}

/// Estimates the disk space of a metadata row. The store keeps two copies, each with the key and a checksum.
pub(in crate::state) fn metadata_disk_bytes(value_bytes: usize) -> u64 {
    2 * (METADATA_KEY_BYTES + value_bytes + 7) as u64
}

/// Encodes the index entries of a row's messages, which is all that a restart needs of the row. The result is empty for
/// other kinds of rows.
pub(crate) fn encode_message_index(key: &PackedKey, value: &[u8]) -> Vec<u8> {
    // Index entries don't include the topic's name, so any name will do.
    let messages = decode_messages(&TopicName::hub(), key, value).unwrap_or_default();
    messages.iter().fold(Vec::new(), |summary, message| codec::append(summary, &MessageMeta::of(message)))
}

/// # Errors
/// The row is damaged.
pub(crate) fn decode_messages(topic: &TopicName, key: &[u8], value: &[u8]) -> Result<Vec<Message>, CodecError> {
    match RowKey::parse(key) {
        Some(RowKey::Messages(_, first)) => unpack_messages(topic, first, value),
        _ => Err(CodecError::Malformed(None)),
    }
}

pub(super) fn unpack_messages(topic: &TopicName, first: Position, value: &[u8]) -> Result<Vec<Message>, CodecError> {
    let message = |(position, (seq, created_at, value, headers, type_and_flag))| {
        let (event_type, is_final) = EventTypeAndEndOfTopic::into(type_and_flag);
        let position = Position::new(position);
        Message { position, topic: topic.clone(), seq, created_at, value, headers, kind: event_type, end: is_final }
    };
    Ok(packing::unpack(first.get(), value)?.into_iter().map(message).collect())
}

/// Packs the messages of one topic into rows.
pub(in crate::state) fn pack_messages<'a>(
    id: TopicId,
    messages: impl Iterator<Item = &'a Message>,
) -> impl Iterator<Item = (RowKey, Vec<u8>)> {
    let records = messages.map(|message| {
        let Message { position, topic: _, seq, created_at, value, headers, kind: event_type, end: is_final } = message;
        (position.get(), (seq, created_at, value, headers, EventTypeAndEndOfTopic::new(event_type.as_ref(), *is_final)))
    });
    packing::pack(records).map(move |(first, row)| (RowKey::Messages(id, Position::new(first)), row))
}

/// Packs the idempotency keys of one topic into rows.
pub(in crate::state) fn pack_idempotency_keys<'a>(
    id: TopicId,
    records: impl Iterator<Item = &'a (u64, IdempotencyRecord)>,
) -> impl Iterator<Item = (RowKey, Vec<u8>)> {
    let records = records.map(|(number, record)| {
        let IdempotencyRecord { key, fingerprint, position, seq, created_at } = record;
        (*number, (key, fingerprint, position, seq, created_at))
    });
    packing::pack(records).map(move |(first, row)| (RowKey::IdempotencyKeys(id, first), row))
}

pub(in crate::state) fn unpack_idempotency_keys(
    first: u64,
    value: &[u8],
) -> Result<Vec<(u64, IdempotencyRecord)>, CodecError> {
    let record = |(number, (key, fingerprint, position, seq, created_at))| {
        (number, IdempotencyRecord { key, fingerprint, position, seq, created_at })
    };
    Ok(packing::unpack(first, value)?.into_iter().map(record).collect())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state) enum RowKey {
    Meta,
    Topic(TopicId),
    Messages(TopicId, Position),
    IdempotencyKeys(TopicId, u64),
    Tombstone(u64),
    Ticket(u64),
    Revocation(u64),
    Member(u64),
    Policy(u64),
    Consensus,
}

impl RowKey {
    pub(in crate::state) fn encode(self) -> Vec<u8> {
        let join = |kind: u8, numbers: &[u64]| {
            let mut key = Vec::with_capacity(1 + 8 * numbers.len());
            key.push(kind);
            for number in numbers {
                key.extend_from_slice(&number.to_be_bytes());
            }
            key
        };

        match self {
            Self::Meta => join(META, &[]),
            Self::Topic(id) => join(TOPIC, &[id.get()]),
            Self::Messages(id, first) => join(MESSAGES, &[id.get(), first.get()]),
            Self::IdempotencyKeys(id, first) => join(KEYS, &[id.get(), first]),
            Self::Tombstone(number) => join(TOMBSTONE, &[number]),
            Self::Ticket(number) => join(TICKET, &[number]),
            Self::Revocation(number) => join(REVOCATION, &[number]),
            Self::Member(number) => join(MEMBER, &[number]),
            Self::Policy(number) => join(POLICY, &[number]),
            Self::Consensus => join(RESERVED_CONSENSUS, &[]),
        }
    }

    /// Parses a key. Returns `None` if its kind is unknown or its length is wrong.
    pub(in crate::state) fn parse(key: &[u8]) -> Option<Self> {
        let (kind, rest) = key.split_first()?;
        let (numbers, remainder) = rest.as_chunks::<8>();
        let mut numbers = numbers.iter().map(|bytes| u64::from_be_bytes(*bytes));
        let mut next = || numbers.next();

        let parsed = match *kind {
            RESERVED_CONSENSUS => return Some(Self::Consensus),
            META => Self::Meta,
            TOPIC => Self::Topic(TopicId::new(next()?)),
            MESSAGES => Self::Messages(TopicId::new(next()?), Position::new(next()?)),
            KEYS => Self::IdempotencyKeys(TopicId::new(next()?), next()?),
            TOMBSTONE => Self::Tombstone(next()?),
            TICKET => Self::Ticket(next()?),
            REVOCATION => Self::Revocation(next()?),
            MEMBER => Self::Member(next()?),
            POLICY => Self::Policy(next()?),
            _ => return None,
        };

        (remainder.is_empty() && next().is_none()).then_some(parsed)
    }
}

/// The first row of a checkpoint, which holds the state's counters.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::state) struct MetaRow {
    pub(in crate::state) applied: LogIndex,
    pub(in crate::state) time: Timestamp,
    /// The position of the newest message.
    pub(in crate::state) position: Position,
    pub(in crate::state) highest_node_id: NodeId,
    pub(super) next_topic: TopicId,
    pub(in crate::state) topics: u64,
    pub(in crate::state) tombstones: u64,
    pub(super) next_tombstone: u64,
    pub(super) tombstones_pruned_up_to: Position,
    pub(in crate::state) tickets: u64,
    pub(in crate::state) next_ticket: u64,
    pub(in crate::state) revocations: u64,
    pub(in crate::state) next_revocation: u64,
    pub(in crate::state) members: u64,
    pub(super) next_member: u64,
    pub(in crate::state) presence_version: u64,
}

/// The count of topic policies, and the row number of the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct PolicyCounters {
    pub(in crate::state) count: u64,
    pub(in crate::state) next: u64,
}

/// The fields that later formats append to the [`MetaRow`].
#[derive(Debug)]
pub(in crate::state) struct MetaRowExtensions {
    /// Format 7 added the policy counters.
    pub(in crate::state) policies: PolicyCounters,
    /// Format 9 added the summaries of deleted topics, as well as `outbox` and `webhook`.
    pub(in crate::state) summaries: Arc<Vec<TombstoneSummary>>,
    pub(in crate::state) outbox: Arc<OutboxBatch>,
    pub(in crate::state) webhook: Option<(Epoch, Position)>,
    /// Format 11 added the limits.
    pub(in crate::state) limits: Limits,
    /// Format 12 added the jumps, and the fields after them.
    pub(in crate::state) jumps: Jumps,
    pub(in crate::state) webhook_topics: BTreeSet<Pattern>,
    pub(in crate::state) user_keys_since: Option<Timestamp>,
}

pub(super) fn encode_meta(version: u8, row: &MetaRow, added: &MetaRowExtensions) -> Vec<u8> {
    let MetaRowExtensions { policies, summaries, outbox, webhook, limits, jumps, webhook_topics, user_keys_since } =
        added;
    ExtendedRow::new(codec::encode(version, row))
        .with(policies)
        .with(&(Cow::Borrowed(&**summaries), Cow::Borrowed(&**outbox), *webhook))
        .with(limits)
        .with(jumps)
        .with(webhook_topics)
        .with(user_keys_since)
        .finish()
}

pub(super) fn decode_meta(bytes: &[u8]) -> Result<(FormatVersion, MetaRow, MetaRowExtensions), CodecError> {
    let (format, rest) = match bytes.split_first() {
        Some((&UNPACKED_FORMAT, rest)) => (FormatVersion::FIRST, rest),
        _ => FormatVersion::take(bytes)?,
    };
    let (row, mut rest) = codec::take(rest)?;
    let policies = codec::take_extension(&mut rest)?;
    let (summaries, outbox, webhook) = codec::take_extension(&mut rest)?;
    let added = MetaRowExtensions {
        policies,
        summaries: Arc::new(summaries),
        outbox: Arc::new(outbox),
        webhook,
        limits: codec::take_extension(&mut rest)?,
        jumps: codec::take_extension(&mut rest)?,
        webhook_topics: codec::take_extension(&mut rest)?,
        user_keys_since: codec::take_extension(&mut rest)?,
    };
    codec::expect_end(rest)?;
    Ok((format, row, added))
}

/// A topic's row. What it says about messages includes those that are held for the webhook.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::state) struct TopicRow {
    pub(in crate::state) name: TopicName,
    pub(super) retention: Retention,
    pub(super) presence: bool,
    pub(in crate::state) created_at: Timestamp,
    /// The last positions of deleted topics with the same name, used to tell resuming clients what they missed.
    pub(in crate::state) predecessor_positions: DeletedTopicPositions,
    pub(in crate::state) evicted: LastEvictedMessage,
    pub(in crate::state) last_position: Position,
    pub(in crate::state) first_seq: Seq,
    pub(in crate::state) next_seq: Seq,
    pub(in crate::state) bytes: u64,
    pub(super) messages_digest: Digest,
    pub(in crate::state) first_key: u64,
    pub(super) next_key: u64,
    pub(super) keys_digest: Digest,
    pub(in crate::state) expiry_check_at: Option<Timestamp>,
}

/// When a topic expires, and whether it is closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::state) struct TopicLifetime {
    pub(in crate::state) expiry: Expiry,
    pub(in crate::state) expiry_set_at: Timestamp,
    /// Whether a final message has closed the topic.
    pub(in crate::state) closed: bool,
}

/// The fields that later formats append to a topic's row.
#[derive(Clone, Debug)]
pub(in crate::state) struct TopicRowExtensions {
    /// Format 9 added these settings, and the next two fields.
    pub(in crate::state) settings: Format9Settings,
    pub(in crate::state) end_set_at: Timestamp,
    /// The publish time of the newest idempotency key that the cluster-wide limit has evicted from this topic.
    pub(in crate::state) keys_evicted_early_up_to: Timestamp,
    /// Format 11 added the writer seq.
    pub(in crate::state) writer_seq: WriterSeq,
    /// Format 12 added the default age, and the field after it.
    pub(in crate::state) default_age_seconds: Option<u64>,
    /// How many of the row's oldest messages are held for the webhook.
    pub(in crate::state) held_messages: u64,
}

pub(super) fn encode_topic(row: &TopicRow, lifetime: &TopicLifetime, added: &TopicRowExtensions) -> Vec<u8> {
    ExtendedRow::new(codec::encode_unversioned(row))
        .with(lifetime)
        .with(&(Cow::Borrowed(&added.settings), added.end_set_at, added.keys_evicted_early_up_to))
        .with(&added.writer_seq)
        .with(&added.default_age_seconds)
        .with(&added.held_messages)
        .finish()
}

pub(in crate::state) fn decode_topic(
    bytes: &[u8],
) -> Result<(TopicRow, TopicLifetime, TopicRowExtensions), CodecError> {
    let (row, mut rest) = codec::take(bytes)?;
    let lifetime = codec::take_extension(&mut rest)?;
    let (settings, end_set_at, keys_evicted_early_up_to) = codec::take_extension(&mut rest)?;
    let added = TopicRowExtensions {
        settings,
        end_set_at,
        keys_evicted_early_up_to,
        writer_seq: codec::take_extension(&mut rest)?,
        default_age_seconds: codec::take_extension(&mut rest)?,
        held_messages: codec::take_extension(&mut rest)?,
    };
    codec::expect_end(rest)?;
    Ok((row, lifetime, added))
}

pub(crate) fn topic_created_at(row: &[u8]) -> Result<Timestamp, CodecError> {
    decode_topic(row).map(|(topic, ..)| topic.created_at)
}

impl Serialize for PolicyRow {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let first = (&self.pattern, Format7Policy::of(&self.policy));
        match Format9Settings::from_change(&self.policy.settings) {
            rest if rest == Format9Settings::default() => first.serialize(to),
            rest => (first, rest).serialize(to),
        }
    }
}

pub(super) fn decode_policy(bytes: &[u8]) -> Result<PolicyRow, CodecError> {
    let ((pattern, policy), rest): ((_, Format7Policy), Format9Settings) = codec::decode_extended(bytes)?;
    let mut policy = TopicPolicy::from(policy);
    let (end, presence_log) = rest.into_change().unwrap_or_default();
    policy.settings.end = end;
    policy.settings.presence_log = presence_log;
    Ok(PolicyRow { pattern, policy })
}
