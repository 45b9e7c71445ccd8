//! Restoring the state machine from a store that lacks some rows, when no other node has them.
//!
//! A topic's row says which messages and idempotency keys the topic retains. Each missing record gets a *placeholder*
//! in the index, so that the topic keeps its seqs, and a reader gets an error instead of the lost message. A
//! placeholder is as new and as small as the lost record can have been, so nothing is evicted early, and no cursor
//! skips an unread message. Placeholders are never stored, so a later restart finds any rows that have become readable
//! again.
//!
//! Placeholders hold guessed values, which would differ from the state of other nodes. Salvaging is therefore only for
//! a single-node cluster, and the node provides no snapshot until its placeholders are evicted.
//!
//! A metadata row is lost only if both of its copies are damaged. It is then discarded permanently, because it can't be
//! merged into a state that has advanced without it: its topic counts as deleted, its member has left, or its ticket is
//! invalid. Losing a revocation or a policy would allow what was forbidden, so the salvage fails in that case, unless
//! an operator [forces](Salvage::forced) it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::restore::{MachineBuilder, RestoreError};
use super::rows::{self, RowKey, TopicRow};
use crate::domain::{Position, Timestamp, TopicName};
use crate::state::jumps::Jumps;
use crate::state::log::codec;
use crate::state::presence::{MemberRow, TopicRef};
use crate::state::topics::keys::IdempotencyRecord;
use crate::state::topics::topic::{MessageMeta, Topic, TopicId};
use crate::state::{Inconsistency, Machine, UnindexedTopics};

/// Builds a state machine from the intact rows of a damaged store.
#[derive(Debug)]
pub(crate) struct Salvage {
    builder: MachineBuilder,
    topics: Vec<(TopicId, TopicRow)>,
    intact_records: BTreeMap<TopicId, IntactRecords>,
    /// The keys of the discarded metadata rows.
    discarded_rows: Vec<Vec<u8>>,
    /// The topics whose rows are discarded, sorted by id.
    lost_topics: Vec<LostTopic>,
    is_forced: bool,
}

/// A topic whose row was found damaged at startup. This record is not replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LostTopic {
    pub(crate) id: TopicId,
    /// The names that could be decoded from the damaged copies of the topic's row.
    pub(crate) names: BTreeSet<TopicName>,
}

/// The intact records of a topic: messages sorted by seq, and idempotency keys sorted by number.
#[derive(Debug, Default)]
struct IntactRecords {
    messages: Vec<(u64, MessageMeta)>,
    keys: Vec<(u64, IdempotencyRecord)>,
}

/// Identifies a topic's newest message and newest idempotency key that were lost to damage and replaced with
/// placeholders. This is not replicated.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::state) struct Placeholders {
    seq: Option<u64>,
    /// The number and the estimated publish time of the newest lost idempotency key.
    key: Option<(u64, Timestamp)>,
}

impl Placeholders {
    /// Drops the placeholders for lost messages and idempotency keys that the topic has evicted since.
    fn retained_by(self, topic: &Topic) -> Self {
        let seq = self.seq.filter(|seq| topic.kept.numbers().contains(seq));
        Self { seq, key: self.key.filter(|(number, _)| topic.keys.retained().contains(number)) }
    }

    fn has_any(self) -> bool {
        self.seq.is_some() || self.key.is_some()
    }
}

impl Salvage {
    pub(crate) fn new() -> Self {
        let builder = MachineBuilder::reusing(UnindexedTopics::default());
        Self {
            builder,
            topics: Vec::new(),
            intact_records: BTreeMap::new(),
            discarded_rows: Vec::new(),
            lost_topics: Vec::new(),
            is_forced: false,
        }
    }

    /// Creates a salvage that discards damaged metadata rows of any kind, and also tolerates rows that are missing
    /// entirely.
    pub(crate) fn forced() -> Self {
        Self { is_forced: true, ..Self::new() }
    }

    /// Adds an intact row. Intact and [damaged](Self::add_damaged) rows must be added in one sequence, sorted by key.
    pub(crate) fn add<E>(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError<E>> {
        let undecodable = |source| RestoreError::Row { key: key.to_vec(), source };
        match RowKey::parse(key) {
            Some(RowKey::Messages(id, first)) => {
                let messages = rows::unpack_messages(&TopicName::hub(), first, value).map_err(undecodable)?;
                let metas = messages.iter().map(|message| (message.seq.get(), MessageMeta::of(message)));
                self.intact_records.entry(id).or_default().messages.extend(metas);
            }
            Some(RowKey::IdempotencyKeys(id, first)) => {
                let records = rows::unpack_idempotency_keys(first, value).map_err(undecodable)?;
                self.intact_records.entry(id).or_default().keys.extend(records);
            }
            Some(RowKey::Topic(id)) => {
                self.topics.push((id, rows::decode_topic(value).map_err(undecodable)?.0));
                self.builder.add_row(key, value)?;
            }
            Some(RowKey::Member(_)) if MemberRow::decode(value).is_ok_and(|row| self.is_topic_lost(&row.topic)) => {
                self.discard(key);
            }
            _ => self.builder.add_row(key, value)?,
        }
        Ok(())
    }

    /// Records a damaged row. `copies` holds the damaged copies that could be read.
    ///
    /// Returns `false` if the row can't be discarded. Unless the salvage is forced, that includes a metadata row of
    /// which no copy could be read, because a read error may be temporary.
    pub(crate) fn add_damaged(&mut self, key: &[u8], copies: &[Vec<u8>]) -> bool {
        match RowKey::parse(key) {
            Some(RowKey::Messages(..) | RowKey::IdempotencyKeys(..)) => true,
            _ if copies.is_empty() && !self.is_forced => false,
            Some(RowKey::Topic(id)) => {
                let names = copies.iter().filter_map(|row| Some(codec::take(row).ok()?.0)).collect();
                self.lost_topics.push(LostTopic { id, names });
                self.discard(key)
            }
            _ => self.discard(key),
        }
    }

    /// The number of discarded metadata rows.
    pub(crate) fn discarded_rows(&self) -> usize {
        self.discarded_rows.len()
    }

    /// Builds the state machine. The caller must take a checkpoint before anything else uses the store. That checkpoint
    /// deletes the discarded rows, and corrects topic rows that were written with placeholders for messages that are
    /// readable again.
    pub(crate) fn finish(mut self) -> Result<Machine, Inconsistency> {
        let mut builder = self.builder;
        if self.is_forced {
            builder.accept_current_row_counts(self.topics.len());
        }

        let used_positions = UsedPositions::of(
            self.intact_records.values().flat_map(|found| &found.messages).map(|(_, meta)| meta.position),
            &builder.jumps,
        );
        let mut placeholders = BTreeMap::new();
        let mut changed = Vec::new();
        for (id, row) in self.topics {
            let topic = builder.topics.get(id)?;
            let IntactRecords { messages, keys } = self.intact_records.remove(&id).unwrap_or_default();
            let end = (row.last_position.next(), builder.meta.time);
            let seq = restore_messages_with_placeholders(
                topic,
                row.first_seq.get()..row.next_seq.get(),
                messages,
                end,
                &used_positions,
            );
            let lost =
                Placeholders { seq, key: restore_keys_with_placeholders(topic, row.first_key..row.next_key, keys) };
            if lost.has_any() {
                placeholders.insert(id, lost);
            }

            let sums = (topic.dropped, topic.kept.sums().bytes, topic.kept.sums().digest, topic.keys.digest());
            if sums != (row.evicted, row.bytes, row.messages_digest, row.keys_digest) {
                changed.push(id);
            }
        }

        builder.topics.accept_current_messages_and_keys();
        let mut machine = builder.finish()?;

        // Have the next checkpoint rewrite the changed topics' rows, and delete the leftover messages and keys of
        // topics that no longer exist.
        for id in changed.into_iter().chain(self.intact_records.into_keys()) {
            machine.topics.mark_changed(id);
        }

        for key in &self.discarded_rows {
            machine.mark_row_changed(key);
            if matches!(RowKey::parse(key), Some(RowKey::Topic(_) | RowKey::Tombstone(_))) {
                // The lost topic's name is uncertain, so assume that a topic of any name may have been deleted with
                // messages up to now. No gap then goes unreported.
                machine.tombstones.dropped.up_to = machine.position;
            }
        }
        Ok(Machine { placeholders, lost_topics: self.lost_topics, ..machine })
    }

    /// Discards a metadata row. Returns `false` if rows of its kind must not be discarded.
    fn discard(&mut self, key: &[u8]) -> bool {
        let meta = &mut self.builder.meta;
        let count = match RowKey::parse(key) {
            Some(RowKey::Topic(_)) => &mut meta.topics,
            Some(RowKey::Tombstone(_)) => &mut meta.tombstones,
            Some(RowKey::Ticket(_)) => &mut meta.tickets,
            Some(RowKey::Member(_)) => &mut meta.members,
            Some(RowKey::Revocation(_)) if self.is_forced => &mut meta.revocations,
            Some(RowKey::Policy(_)) if self.is_forced => &mut self.builder.policy_count,
            _ => return false,
        };

        *count = count.saturating_sub(1);
        self.discarded_rows.push(key.to_vec());
        true
    }

    /// Whether the row of a member's topic is lost. All topic rows have been read by now, because they precede the
    /// member rows.
    fn is_topic_lost(&self, topic: &TopicRef) -> bool {
        matches!(topic, TopicRef::Existing(id) if self.topics.binary_search_by_key(id, |(id, _)| *id).is_err())
    }
}

impl Machine {
    /// The topics that retain placeholders for data lost to damage, each with the seq of its newest lost message, if
    /// any.
    pub(super) fn topics_with_placeholders(&self) -> impl Iterator<Item = (&Topic, Option<u64>)> {
        self.placeholders.iter().filter_map(|(id, placeholders)| {
            let topic = self.topics.by_id(*id)?;
            let retained = placeholders.retained_by(topic);
            retained.has_any().then_some((topic, retained.seq))
        })
    }

    /// The topics that were discarded at startup because their rows were damaged.
    pub(crate) fn lost_topics(&self) -> &[LostTopic] {
        &self.lost_topics
    }

    /// Whether any topic retains placeholders for lost messages or idempotency keys.
    pub(crate) fn has_placeholders(&self) -> bool {
        self.topics_with_placeholders().next().is_some()
    }

    /// The number and the time of the newest idempotency key that a topic should remember, and has lost.
    pub(in crate::state) fn newest_lost_key(&self, topic: &Topic) -> Option<(u64, Timestamp)> {
        self.placeholders.get(&topic.id)?.retained_by(topic).key
    }
}

/// Fills a topic's index for `seqs` with the messages in `found`, and with placeholders for the others. `end` holds an
/// exclusive upper bound for their positions and an inclusive one for their times. Returns the seq of the newest
/// placeholder.
fn restore_messages_with_placeholders(
    topic: &mut Topic,
    seqs: Range<u64>,
    mut found: Vec<(u64, MessageMeta)>,
    mut end: (Position, Timestamp),
    used_positions: &UsedPositions,
) -> Option<u64> {
    let mut newest_first = Vec::new();
    let mut newest_lost = None;

    // Go backwards, because a placeholder derives its position and time from the message after it.
    for seq in seqs.rev() {
        let meta = found.pop_if(|(found, _)| *found == seq).map(|(_, meta)| meta).unwrap_or_else(|| {
            newest_lost.get_or_insert(seq);
            MessageMeta::placeholder(used_positions.unused_position_before(end.0), end.1)
        });
        end = (meta.position, meta.created_at);
        newest_first.push(meta);
    }

    for meta in newest_first.into_iter().rev() {
        topic.kept.push(meta);
    }
    topic.dropped.position = topic.dropped.position.min(Position::new(end.0.get().saturating_sub(1)));
    newest_lost
}

/// Restores a topic's idempotency keys for `numbers` from `found`, with placeholders for the missing keys. Returns the
/// number and time of the newest placeholder.
fn restore_keys_with_placeholders(
    topic: &mut Topic,
    numbers: Range<u64>,
    mut found: Vec<(u64, IdempotencyRecord)>,
) -> Option<(u64, Timestamp)> {
    let mut newest_first = Vec::new();
    let mut newest_lost = None;
    let mut time = topic.published_at();

    for number in numbers.rev() {
        let record = found.pop_if(|(found, _)| *found == number).map(|(_, record)| record).unwrap_or_else(|| {
            newest_lost.get_or_insert((number, time));
            IdempotencyRecord::placeholder(time)
        });
        time = record.created_at;
        newest_first.push(record);
    }

    for record in newest_first.into_iter().rev() {
        topic.keys.restore(record);
    }
    newest_lost
}

/// The positions of intact messages and the skipped positions, as sorted ranges. A placeholder must not use any of them,
/// because caches identify messages by position alone, and a cursor at a skipped position is invalid.
struct UsedPositions(Vec<Range<u64>>);

impl UsedPositions {
    fn of(positions: impl Iterator<Item = Position>, jumps: &Jumps) -> Self {
        let mut ranges: Vec<_> =
            positions.map(|position| position.get()..position.get() + 1).chain(jumps.skipped()).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        let runs = ranges.chunk_by(|one, next| one.end == next.start);
        Self(runs.filter_map(|run| Some(run.first()?.start..run.last()?.end)).collect())
    }

    /// The last position before `end` that is not in these ranges.
    fn unused_position_before(&self, end: Position) -> Position {
        let last = end.get().saturating_sub(1);
        let run = self.0.get(self.0.partition_point(|run| run.end <= last)).filter(|run| run.contains(&last));
        Position::new(run.map_or(last, |run| run.start.saturating_sub(1)))
    }
}
