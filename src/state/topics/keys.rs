//! The idempotency keys that a topic retains for deduplication.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use super::expiry::{expires_at, is_expired};
use super::queue::Queue;
use crate::domain::{Fingerprint, IdempotencyKey, Message, Position, Seq, Timestamp, lookup_hash};
use crate::state::DedupWindow;
use crate::state::log::Published;
use crate::state::persist::digest::Digest;
use crate::state::persist::rows::PackedRowDeletion;

/// A topic with fewer keys than this is searched linearly, because an index would take more memory than the keys.
const INDEXED_KEYS_MIN: u64 = 32;

/// A key, and the first message that was published with it.
#[derive(Clone, Debug)]
pub(in crate::state) struct IdempotencyRecord {
    pub(in crate::state) key: IdempotencyKey,
    /// A hash of the message's content.
    pub(in crate::state) fingerprint: Fingerprint,
    pub(in crate::state) position: Position,
    pub(in crate::state) seq: Seq,
    pub(in crate::state) created_at: Timestamp,
}

impl IdempotencyRecord {
    pub(in crate::state) fn of(message: &Message, key: IdempotencyKey, fingerprint: Fingerprint) -> Self {
        let Message { position, seq, created_at, .. } = *message;
        Self { key, fingerprint, position, seq, created_at }
    }

    /// A placeholder for a [lost](crate::state::persist::salvage) key. It matches no publish.
    pub(in crate::state) fn placeholder(created_at: Timestamp) -> Self {
        let (key, fingerprint) = IdempotencyKey::unmatchable();
        Self { key, fingerprint, position: Position::ZERO, seq: Seq::new(0), created_at }
    }

    pub(in crate::state) fn digest(&self) -> Digest {
        let Self { key, fingerprint, position, seq, created_at } = self;
        let checksum = crc32c::crc32c_append(crc32c::crc32c(key.as_str().as_bytes()), fingerprint.as_bytes());
        Digest::of([checksum.into(), position.get(), seq.get(), created_at.as_millis()])
    }

    /// The entry under which [`KeyRecords::index`] lists this idempotency key: the low 32 bits of its hash and of its
    /// number.
    fn index_entry(&self, number: u64) -> (u32, u32) {
        (low_bits(lookup_hash(&self.key)), low_bits(number))
    }

    pub(in crate::state) fn duplicate_reply(&self) -> Published {
        let Self { position, seq, created_at, .. } = *self;
        Published { position, seq, created_at, repeated: true }
    }
}

/// The keys of one topic, numbered in the order of arrival, and pruned in that order.
#[derive(Debug)]
pub(in crate::state) struct IdempotencyKeys {
    /// The records are allocated only while the topic has keys in memory or in the store. Idle topics have none.
    records: Option<Box<KeyRecords>>,
    /// The number of the next key.
    next_key_number: u64,
    /// The publish time of the newest idempotency key that the cluster-wide limit has evicted from this topic.
    pub(in crate::state) evicted_early_up_to: Timestamp,
}

#[derive(Debug)]
struct KeyRecords {
    queue: Queue<IdempotencyRecord>,
    /// A lookup index that holds the low 32 bits of each key's hash and number. It is empty with fewer than
    /// [`INDEXED_KEYS_MIN`] keys.
    index: BTreeSet<(u32, u32)>,
    digest: Digest,
    /// The numbers of the keys that are in the store or in the checkpoint in progress.
    stored: Range<u64>,
}

/// The idempotency keys of one topic that the next checkpoint deletes and writes.
#[derive(Debug)]
pub(in crate::state) struct KeyChanges {
    pub(in crate::state) pruned: Option<PackedRowDeletion>,
    pub(in crate::state) new: Vec<(u64, IdempotencyRecord)>,
}

impl IdempotencyKeys {
    pub(in crate::state) fn starting_at(first: u64) -> Self {
        Self { records: None, next_key_number: first, evicted_early_up_to: Timestamp::default() }
    }

    /// The numbers of the retained keys.
    pub(in crate::state) fn retained(&self) -> Range<u64> {
        self.next_key_number - self.len()..self.next_key_number
    }

    pub(in crate::state) fn len(&self) -> u64 {
        self.records.as_ref().map_or(0, |records| records.queue.len())
    }

    pub(in crate::state) fn digest(&self) -> Digest {
        self.records.as_ref().map(|records| records.digest).unwrap_or_default()
    }

    /// The effective deduplication window: shorter than the maximum age while a limit on their number evicts keys
    /// early.
    pub(in crate::state) fn effective_window(&self, window: DedupWindow, now: Timestamp) -> Duration {
        if self.len() < window.max_keys {
            let has_forgotten = self.evicted_early_up_to > Timestamp::default();
            return window.max_age().min(if has_forgotten {
                now.since(self.evicted_early_up_to)
            } else {
                Duration::MAX
            });
        }
        let kept = self.oldest().map_or(Duration::ZERO, |oldest| now.since(oldest.created_at));
        kept.min(window.max_age())
    }

    /// The record of a key, unless it has expired. Expired records may still exist, since the work per log entry is
    /// bounded; whether a publish counts as a duplicate must not depend on that.
    pub(in crate::state) fn get(
        &self,
        key: &IdempotencyKey,
        window: DedupWindow,
        now: Timestamp,
    ) -> Option<&IdempotencyRecord> {
        let record = self.find(key)?;
        (!is_expired(record.created_at, window.max_age(), now)).then_some(record)
    }

    /// The newest record of a key, even if it has expired. A key can have several records, because it may be reused
    /// after it expires.
    pub(in crate::state) fn find(&self, key: &IdempotencyKey) -> Option<&IdempotencyRecord> {
        self.records.as_ref()?.find(key)
    }

    pub(in crate::state) fn insert(&mut self, record: IdempotencyRecord) {
        self.records.get_or_insert_with(|| Box::new(KeyRecords::starting_at(self.next_key_number))).push(record);
        self.next_key_number += 1;
    }

    fn oldest(&self) -> Option<&IdempotencyRecord> {
        self.records.as_ref()?.queue.oldest()
    }

    pub(super) fn evict_oldest_early(&mut self) {
        self.evicted_early_up_to = self.oldest().map_or(self.evicted_early_up_to, |oldest| oldest.created_at);
        self.prune_oldest();
    }

    /// Prunes the oldest keys beyond [`DedupWindow::max_keys`].
    pub(in crate::state) fn prune_excess(&mut self, window: DedupWindow) {
        while self.len() > window.max_keys {
            self.prune_oldest();
        }
    }

    /// Prunes expired keys, at most `steps_max`. Returns how many.
    pub(super) fn prune_expired(&mut self, window: DedupWindow, now: Timestamp, steps_max: usize) -> usize {
        let is_expired = |record: &IdempotencyRecord| is_expired(record.created_at, window.max_age(), now);
        let mut steps = 0;
        while steps < steps_max && self.oldest().is_some_and(is_expired) {
            self.prune_oldest();
            steps += 1;
        }
        steps
    }

    fn prune_oldest(&mut self) {
        if let Some(records) = &mut self.records {
            records.pop();
        }
    }

    /// When the oldest key expires.
    pub(in crate::state) fn next_expiry(&self, window: DedupWindow) -> Option<Timestamp> {
        expires_at(self.oldest()?.created_at, window.max_age())
    }

    /// The changes since the last call, or since the state machine was restored.
    pub(in crate::state) fn take_changes(&mut self) -> KeyChanges {
        let retained = self.retained();
        let stored = self.stored_numbers();

        let has_pruned = stored.start < stored.end.min(retained.start);
        let deletion = if retained.start < stored.end {
            PackedRowDeletion::Before(retained.start)
        } else {
            PackedRowDeletion::All
        };
        let pruned = has_pruned.then_some(deletion);
        let new = self.records_in(stored.end.max(retained.start)..retained.end);

        self.mark_retained_keys_stored();
        KeyChanges { pruned, new }
    }

    /// The retained records with these numbers that are in the store.
    pub(in crate::state) fn stored(&self, numbers: Range<u64>) -> Vec<(u64, IdempotencyRecord)> {
        self.records_in(numbers.start.max(self.retained().start)..numbers.end.min(self.stored_numbers().end))
    }

    fn stored_numbers(&self) -> Range<u64> {
        self.records.as_ref().map_or(self.next_key_number..self.next_key_number, |records| records.stored.clone())
    }

    /// Notes that the store has the retained keys, and no others.
    fn mark_retained_keys_stored(&mut self) {
        self.records.take_if(|records| records.queue.len() == 0);
        if let Some(records) = &mut self.records {
            records.stored = records.queue.numbers();
        }
    }

    fn records_in(&self, numbers: Range<u64>) -> Vec<(u64, IdempotencyRecord)> {
        let Some(records) = &self.records else { return Vec::new() };
        numbers.clone().zip(records.queue.range(numbers).cloned()).collect()
    }

    /// Adds a record from the store.
    pub(in crate::state) fn restore(&mut self, record: IdempotencyRecord) {
        self.insert(record);
        self.mark_retained_keys_stored();
    }
}

impl KeyRecords {
    fn starting_at(first: u64) -> Self {
        Self {
            queue: Queue::starting_at(first),
            index: BTreeSet::new(),
            digest: Digest::default(),
            stored: first..first,
        }
    }

    fn find(&self, key: &IdempotencyKey) -> Option<&IdempotencyRecord> {
        if self.index.is_empty() {
            return self.queue.range(self.queue.numbers()).rfind(|record| record.key == *key);
        }

        // The index holds only the low bits of each number, which is enough to compute the offset from the first
        // record.
        let hash = low_bits(lookup_hash(key));
        let first = self.queue.numbers().start;
        let offsets = self.index.range((hash, 0)..=(hash, u32::MAX)).map(|(_, low)| low.wrapping_sub(low_bits(first)));
        let records = offsets.filter_map(|offset| self.queue.get(first + u64::from(offset)));

        records.filter(|record| record.key == *key).max_by_key(|record| record.position)
    }

    fn push(&mut self, record: IdempotencyRecord) {
        self.digest.add(record.digest());
        self.queue.push(record);

        // On reaching the threshold, this indexes all records. After that, it indexes only the new record.
        if self.queue.len() >= INDEXED_KEYS_MIN {
            let new = self.queue.numbers().start + self.index.len() as u64..self.queue.numbers().end;
            self.index
                .extend(new.clone().zip(self.queue.range(new)).map(|(number, record)| record.index_entry(number)));
        }
    }

    fn pop(&mut self) {
        let number = self.queue.numbers().start;
        let Some(record) = self.queue.pop() else { return };
        self.digest.remove(record.digest());
        if self.queue.len() < INDEXED_KEYS_MIN {
            self.index = BTreeSet::new();
        } else {
            self.index.remove(&record.index_entry(number));
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "that is its purpose")]
fn low_bits(number: u64) -> u32 {
    number as u32
}
