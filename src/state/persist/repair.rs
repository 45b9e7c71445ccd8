//! What a packed row of the store must contain, so that a damaged one can be written again.

use std::ops::Range;
use std::sync::Arc;

use super::rows::{self, PackedKey, RowKey};
use crate::domain::{Message, Position, TopicName};
use crate::state::Machine;
use crate::state::topics::topic::{MessageMeta, TopicId};

/// Rows, as keys and values.
pub(crate) type PackedRows = Vec<(Vec<u8>, Vec<u8>)>;

/// The retained content of a row.
#[derive(Debug)]
pub(crate) enum RowContent {
    /// Idempotency keys are in memory. Empty if nothing in the row is retained.
    Known(PackedRows),
    /// Messages have to come from another node.
    Missing(MissingMessages),
}

/// Consecutive messages of one topic, at least one.
#[derive(Debug)]
pub(crate) struct MissingMessages {
    id: TopicId,
    pub(crate) topic: TopicName,
    /// From the position of the first one to that after the last one.
    pub(crate) positions: Range<Position>,
    expected: Vec<MessageMeta>,
}

impl Machine {
    /// The content of the stored row with this key, which ends before the row `next`. No checkpoint may be in progress.
    pub(crate) fn row_content(&self, key: &PackedKey, next: Option<&PackedKey>) -> RowContent {
        let next = next.and_then(|next| RowKey::parse(next));
        let content = match RowKey::parse(key) {
            Some(RowKey::Messages(id, first)) => self.topics.by_id(id).and_then(|topic| {
                let end = match next {
                    Some(RowKey::Messages(other, next)) if other == id => next,
                    _ => self.payloads.first_unstored(),
                };
                let seq = |position| topic.retained.partition_point(|meta| meta.position < position);
                let expected: Vec<_> = topic.retained.range(seq(first)..seq(end)).copied().collect();
                let positions = expected.first()?.position..expected.last()?.position.next();
                Some(RowContent::Missing(MissingMessages { id, topic: topic.name.clone(), positions, expected }))
            }),
            Some(RowKey::IdempotencyKeys(id, first)) => self.topics.by_id(id).map(|topic| {
                let end = match next {
                    Some(RowKey::IdempotencyKeys(other, next)) if other == id => next,
                    _ => u64::MAX,
                };
                RowContent::Known(encode(rows::pack_idempotency_keys(id, topic.keys.stored(first..end).iter())))
            }),
            _ => None,
        };
        content.unwrap_or(RowContent::Known(Vec::new()))
    }
}

impl MissingMessages {
    /// The rows for these messages, from what [`pack_for_repair`] has returned on another node. `None` unless it has all of
    /// them, with the checksums that this node remembers.
    pub(crate) fn rows(&self, offered: &PackedRows) -> Option<PackedRows> {
        let decoded = offered.iter().map(|(key, value)| rows::decode_messages(&self.topic, key, value).ok());
        let messages: Vec<Message> = decoded.collect::<Option<Vec<_>>>()?.concat();
        let matches = messages.iter().map(MessageMeta::of).eq(self.expected.iter().copied());
        matches.then(|| encode(rows::pack_messages(self.id, messages.iter())))
    }
}

/// Encodes messages of one topic for a node that has lost them.
pub(crate) fn pack_for_repair(messages: &[Arc<Message>]) -> PackedRows {
    encode(rows::pack_messages(TopicId::default(), messages.iter().map(Arc::as_ref)))
}

fn encode(rows: impl Iterator<Item = (RowKey, Vec<u8>)>) -> PackedRows {
    rows.map(|(key, value)| (key.encode(), value)).collect()
}
