//! What a packed row of the store must contain, so that a damaged one can be written again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::rows::{self, PackedKey, RowKey};
use crate::domain::{Message, Position, TopicName};
use crate::state::Machine;
use crate::state::topics::topic::{MessageMeta, Topic, TopicId};

/// Rows, as keys and values.
pub(crate) type PackedRows = Vec<(Vec<u8>, Vec<u8>)>;

/// What a damaged packed row must contain, and where a repair can get that content.
#[derive(Debug)]
pub(crate) enum DamagedRowContent {
    /// The rows to write, rebuilt from the idempotency keys in memory. The list is empty if nothing in the row is
    /// retained.
    Known(PackedRows),
    /// The row holds messages, which have to be fetched from another node.
    Missing(MissingMessages),
    /// The row holds idempotency keys that were already damaged at startup, so they are not in memory.
    Lost,
}

/// What a topic has lost through damage to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TopicLoss {
    /// The topic has lost messages, the newest of them at position `last`. It has `intact` messages after that.
    Messages { intact: u64, last: Position },
    /// The topic has lost only idempotency keys.
    Keys,
}

/// The messages of a damaged row, to be fetched from another node. They are consecutive messages of one topic, at least
/// one.
#[derive(Debug)]
pub(crate) struct MissingMessages {
    id: TopicId,
    pub(crate) topic: TopicName,
    /// The range of positions that the messages span.
    pub(crate) positions: Range<Position>,
    expected: Vec<MessageMeta>,
}

impl Machine {
    /// The content of the stored row with this key, which ends before the row `next`. No checkpoint may be in progress.
    pub(crate) fn damaged_row_content(&self, key: &PackedKey, next: Option<&PackedKey>) -> DamagedRowContent {
        let content = match RowKey::parse(key) {
            Some(RowKey::Messages(id, first)) => self.topics.by_id(id).and_then(|topic| {
                let expected: Vec<_> =
                    topic.kept.range(self.retained_seqs_in_row(topic, first, next)).copied().collect();
                let positions = expected.first()?.position..expected.last()?.position.next();
                Some(DamagedRowContent::Missing(MissingMessages { id, topic: topic.name.clone(), positions, expected }))
            }),
            Some(RowKey::IdempotencyKeys(id, first)) => self.topics.by_id(id).map(|topic| {
                if self.newest_lost_key(topic).is_some_and(|(lost, _)| lost >= first) {
                    return DamagedRowContent::Lost;
                }

                let end = match next.and_then(|next| RowKey::parse(next)) {
                    Some(RowKey::IdempotencyKeys(other, next)) if other == id => next,
                    _ => u64::MAX,
                };
                DamagedRowContent::Known(encode(rows::pack_idempotency_keys(id, topic.keys.stored(first..end).iter())))
            }),
            _ => None,
        };
        content.unwrap_or(DamagedRowContent::Known(Vec::new()))
    }

    /// The topics that have lost data, either at startup or in the given damaged rows. `damaged` yields the key of each
    /// damaged row, and the key of the row after it.
    pub(crate) fn damaged_topics(
        &self,
        damaged: impl Iterator<Item = (PackedKey, Option<PackedKey>)>,
    ) -> BTreeMap<TopicName, TopicLoss> {
        let in_rows = damaged.filter_map(|(key, next)| {
            let Some(RowKey::Messages(id, first)) = RowKey::parse(&key) else { return None };
            let topic = self.topics.by_id(id)?;
            Some((topic, Some(self.retained_seqs_in_row(topic, first, next.as_ref()).next_back()?)))
        });

        let mut topics = BTreeMap::new();
        for (topic, lost) in in_rows.chain(self.topics_with_placeholders()) {
            let lost_messages = lost.and_then(|seq| {
                let intact = topic.next_seq().get() - seq - 1;
                Some(TopicLoss::Messages { intact, last: topic.kept.get(seq)?.position })
            });
            let loss = lost_messages.unwrap_or(TopicLoss::Keys);

            // Keep each topic's worst loss. That is the minimum, because losses are ordered by the number of intact
            // messages.
            topics.entry(topic.name.clone()).and_modify(|worst| *worst = loss.min(*worst)).or_insert(loss);
        }
        topics
    }

    /// The retained messages of the stored row that begins at `first`, and ends before the row `next`.
    fn retained_seqs_in_row(&self, topic: &Topic, first: Position, next: Option<&PackedKey>) -> Range<u64> {
        let end = match next.and_then(|next| RowKey::parse(next)) {
            Some(RowKey::Messages(other, next)) if other == topic.id => next,
            _ => self.payloads.first_unstored(),
        };
        let seq = |position| topic.kept.partition_point(|meta| meta.position < position);
        seq(first)..seq(end)
    }
}

impl MissingMessages {
    /// Builds the rows for these messages from the result of [`pack_for_repair`] on another node. Returns `None` unless
    /// `offered` has exactly these messages, with the checksums in this node's index.
    pub(crate) fn rows(&self, offered: &PackedRows) -> Option<PackedRows> {
        let decoded = offered.iter().map(|(key, value)| rows::decode_messages(&self.topic, key, value).ok());
        let messages: Vec<Message> = decoded.collect::<Option<Vec<_>>>()?.concat();
        let matches = messages.iter().map(MessageMeta::of).eq(self.expected.iter().copied());
        if matches { Some(encode(rows::pack_messages(self.id, messages.iter()))) } else { None }
    }
}

/// Encodes messages of one topic for a node that has lost them.
pub(crate) fn pack_for_repair(messages: &[Arc<Message>]) -> PackedRows {
    encode(rows::pack_messages(TopicId::default(), messages.iter().map(Arc::as_ref)))
}

fn encode(rows: impl Iterator<Item = (RowKey, Vec<u8>)>) -> PackedRows {
    rows.map(|(key, value)| (key.encode(), value)).collect()
}
