//! Finds from a topic's row where the retained records in its packed rows begin, so that the store can omit evicted
//! records when it copies rows.

use std::ops::Range;

use super::digest::Digest;
use super::rows::{self, PackedKey, RowKey, TopicRow};
use crate::domain::{Position, TopicName};
use crate::state::topics::topic::{LastEvictedMessage, MessageMeta, TopicId};

/// How many of a topic's records a backup of a damaged store omits. It omits all records up to the newest lost one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OmittedRecords {
    pub(crate) topic: TopicName,
    pub(crate) messages: u64,
    pub(crate) keys: u64,
}

/// The key of the topic that a packed row belongs to.
pub(crate) fn topic_key(&[_, a, b, c, d, e, f, g, h, ..]: &PackedKey) -> Vec<u8> {
    RowKey::Topic(TopicId::new(u64::from_be_bytes([a, b, c, d, e, f, g, h]))).encode()
}

/// Whether two rows have the same kind and topic.
pub(crate) fn same_kind_and_topic(one: &PackedKey, other: &PackedKey) -> bool {
    one.first_chunk::<9>() == other.first_chunk::<9>()
}

/// Returns a topic's eviction boundaries for messages and for idempotency keys, or `None` if the row is not a valid
/// topic row. A packed row whose key is at or after the boundary contains no evicted record.
pub(crate) fn boundaries(key: &[u8], value: &[u8]) -> Option<[PackedKey; 2]> {
    let RowKey::Topic(id) = RowKey::parse(key)? else { return None };
    let (row, ..) = rows::decode_topic(value).ok()?;
    let keys = rows::packed_key(&RowKey::IdempotencyKeys(id, row.first_key).encode())?;
    Some([rows::message_key(id, row.evicted.position.next()), keys])
}

/// The key just before `key` that has the same kind and topic.
pub(crate) fn key_before(key: &PackedKey) -> Option<PackedKey> {
    let mut before = *key;
    let number = before.last_chunk_mut()?;
    *number = u64::from_be_bytes(*number).checked_sub(1)?.to_be_bytes();
    Some(before)
}

/// Removes the evicted messages or idempotency keys, which lie before the [boundary](boundaries), from a packed row.
/// Returns `None` if nothing is left. A row that can't be decoded is returned unchanged.
pub(crate) fn trim(key: PackedKey, value: Vec<u8>, boundary: &PackedKey) -> Option<(PackedKey, Vec<u8>)> {
    let packed: Option<Vec<_>> = match (RowKey::parse(&key), RowKey::parse(boundary)) {
        (Some(RowKey::Messages(id, first)), Some(RowKey::Messages(_, from))) => {
            let messages = rows::unpack_messages(&TopicName::hub(), first, &value).ok();
            messages.map(|all| rows::pack_messages(id, all.iter().filter(|message| message.position >= from)).collect())
        }
        (Some(RowKey::IdempotencyKeys(id, first)), Some(RowKey::IdempotencyKeys(_, from))) => {
            let records = rows::unpack_idempotency_keys(first, &value).ok();
            records
                .map(|all| rows::pack_idempotency_keys(id, all.iter().filter(|(number, _)| *number >= from)).collect())
        }
        _ => None,
    };

    // The remaining records came from one row, so they should fit into one row again.
    let Some(mut packed) = packed.filter(|rows| rows.len() <= 1) else { return Some((key, value)) };
    packed.pop().map(|(key, value)| (rows::packed_key(&key.encode()).expect("it is packed"), value))
}

/// Rewrites a topic's row so that it retains only the messages and idempotency keys after the newest lost one, because
/// a topic's history can't have holes. Other rows are left unchanged. `newest_first` must return the packed rows in a
/// key range, and stop at the first damaged row.
///
/// # Errors
/// Passes on any error from `newest_first`.
pub(crate) fn evict_up_to_lost_records<E, Rows: Iterator<Item = Result<(PackedKey, Vec<u8>), E>>>(
    key: &[u8],
    value: &mut Vec<u8>,
    newest_first: impl Fn(Range<Vec<u8>>) -> Rows,
) -> Result<Option<OmittedRecords>, E> {
    let Some(RowKey::Topic(id)) = RowKey::parse(key) else { return Ok(None) };
    let Ok((mut row, lifetime, mut added)) = rows::decode_topic(value) else { return Ok(None) };

    let all = |key: fn(TopicId, u64) -> RowKey| newest_first(key(id, 0).encode()..key(id, u64::MAX).encode());
    let messages = keep_intact_messages(&mut row, all(|id, first| RowKey::Messages(id, Position::new(first))))?;
    let keys = keep_intact_keys(&mut row, all(RowKey::IdempotencyKeys))?;
    added.held_messages = added.held_messages.saturating_sub(messages);

    *value = rows::encode_topic(&row, &lifetime, &added);
    Ok((messages > 0 || keys > 0).then_some(OmittedRecords { topic: row.name, messages, keys }))
}

/// Evicts from `row` all messages up to the newest lost one. Returns how many were evicted.
fn keep_intact_messages<E>(
    row: &mut TopicRow,
    newest_first: impl Iterator<Item = Result<(PackedKey, Vec<u8>), E>>,
) -> Result<u64, E> {
    let mut first = row.next_seq;
    let mut oldest = None;
    row.bytes = 0;
    row.messages_digest = Digest::default();

    'rows: for stored in newest_first {
        let (key, value) = stored?;
        for message in rows::decode_messages(&row.name, &key, &value).unwrap_or_default().iter().rev() {
            if first == row.first_seq || message.seq.next() != first {
                break 'rows;
            }

            let meta = MessageMeta::of(message);
            row.bytes += meta.size_bytes();
            row.messages_digest.add(meta.digest());
            first = message.seq;
            oldest = Some(meta);
        }
    }

    let lost = first.get() - row.first_seq.get();
    let before = oldest.map_or(row.last_position, |meta| Position::new(meta.position.get() - 1));
    if lost > 0 || before < row.evicted.position {
        let created_at = oldest.map_or(row.evicted.created_at, |meta| meta.created_at);
        row.evicted = LastEvictedMessage { position: before, created_at };
    }
    row.first_seq = first;
    Ok(lost)
}

/// Evicts from `row` all idempotency keys up to the newest lost one. Returns how many were evicted.
fn keep_intact_keys<E>(
    row: &mut TopicRow,
    newest_first: impl Iterator<Item = Result<(PackedKey, Vec<u8>), E>>,
) -> Result<u64, E> {
    let mut first = row.next_key;
    row.keys_digest = Digest::default();
    'rows: for stored in newest_first {
        let (key, value) = stored?;
        let Some(RowKey::IdempotencyKeys(_, start)) = RowKey::parse(&key) else { break };
        for (number, record) in rows::unpack_idempotency_keys(start, &value).unwrap_or_default().iter().rev() {
            if first == row.first_key || number + 1 != first {
                break 'rows;
            }
            row.keys_digest.add(record.digest());
            first = *number;
        }
    }

    let lost = first - row.first_key;
    row.first_key = first;
    Ok(lost)
}
