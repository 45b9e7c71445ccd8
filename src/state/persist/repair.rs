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

/// The retained content of a row.
#[derive(Debug)]
pub(crate) enum RowContent {
    /// Idempotency keys are in memory. Empty if nothing in the row is retained.
    Known(PackedRows),
    /// Messages have to come from another node.
    Missing(MissingMessages),
    /// Idempotency keys that were damaged before the start.
    Lost,
}

/// What a topic has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Hurt {
    /// Messages, up to the position `last`. This many newer ones are intact.
    Messages { intact: u64, last: Position },
    /// Only idempotency keys.
    Keys,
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
        let content = match RowKey::parse(key) {
            Some(RowKey::Messages(id, first)) => self.topics.by_id(id).and_then(|topic| {
                let expected: Vec<_> = topic.retained.range(self.seqs_in_row(topic, first, next)).copied().collect();
                let positions = expected.first()?.position..expected.last()?.position.next();
                Some(RowContent::Missing(MissingMessages { id, topic: topic.name.clone(), positions, expected }))
            }),
            Some(RowKey::IdempotencyKeys(id, first)) => self.topics.by_id(id).map(|topic| {
                if self.newest_lost_key(topic).is_some_and(|(lost, _)| lost >= first) {
                    return RowContent::Lost;
                }
                let end = match next.and_then(|next| RowKey::parse(next)) {
                    Some(RowKey::IdempotencyKeys(other, next)) if other == id => next,
                    _ => u64::MAX,
                };
                RowContent::Known(encode(rows::pack_idempotency_keys(id, topic.keys.stored(first..end).iter())))
            }),
            _ => None,
        };
        content.unwrap_or(RowContent::Known(Vec::new()))
    }

    /// The topics with stand-ins, or with messages in these damaged rows, each with the key of the row after it.
    pub(crate) fn hurt_topics(
        &self,
        damaged: impl Iterator<Item = (PackedKey, Option<PackedKey>)>,
    ) -> BTreeMap<TopicName, Hurt> {
        let in_rows = damaged.filter_map(|(key, next)| {
            let Some(RowKey::Messages(id, first)) = RowKey::parse(&key) else { return None };
            let topic = self.topics.by_id(id)?;
            Some((topic, Some(self.seqs_in_row(topic, first, next.as_ref()).next_back()?)))
        });
        let mut topics = BTreeMap::new();
        for (topic, lost) in in_rows.chain(self.topics_with_stand_ins()) {
            let last = lost.and_then(|seq| Some((topic.next_seq().get() - seq - 1, topic.retained.get(seq)?.position)));
            let hurt = last.map_or(Hurt::Keys, |(intact, last)| Hurt::Messages { intact, last });
            topics.entry(topic.name.clone()).and_modify(|worst| *worst = hurt.min(*worst)).or_insert(hurt);
        }
        topics
    }

    /// The retained messages of the stored row that begins at `first`, and ends before the row `next`.
    fn seqs_in_row(&self, topic: &Topic, first: Position, next: Option<&PackedKey>) -> Range<u64> {
        let end = match next.and_then(|next| RowKey::parse(next)) {
            Some(RowKey::Messages(other, next)) if other == topic.id => next,
            _ => self.payloads.first_unstored(),
        };
        let seq = |position| topic.retained.partition_point(|meta| meta.position < position);
        seq(first)..seq(end)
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
