//! How a topic gives up its oldest messages.
//!
//! A message is *evicted* when it leaves the topic's retention, and *dropped* when the topic no longer keeps it. Both
//! happen at once, unless the topic [holds it for the webhook](crate::state::webhook) in between.

use super::backlog::Held;
use super::expiry::is_expired;
use super::payloads::Payloads;
use super::topic::{LastEvictedMessage, MessageMeta, Topic};
use crate::domain::{Position, Retention, Timestamp};

impl Topic {
    /// Evicts the oldest messages until number and bytes are within their limits. Holds those after `held_after`.
    pub(super) fn evict_excess(&mut self, held_after: Option<Position>, payloads: &mut Payloads) {
        let Retention { max_messages, max_bytes, .. } = self.settings.retention;
        while self.retained().len() > max_messages || self.bytes() > max_bytes {
            let needed = held_after.and_then(|after| {
                let retained = self.retained();
                retained.get(retained.seqs().start).filter(|oldest| oldest.position > after).copied()
            });
            match needed {
                Some(oldest) => self.hold(Held { messages: 1, bytes: oldest.size_bytes() }, payloads),
                None => self.drop_oldest(payloads),
            }
        }
    }

    /// Evicts all messages that exceed the retention limits, and holds those after `held_after` unless they have
    /// expired. It works in bulk, because a lowered limit may evict millions.
    pub(in crate::state) fn enforce_retention(
        &mut self,
        now: Timestamp,
        held_after: Option<Position>,
        payloads: &mut Payloads,
    ) {
        let Retention { max_messages, max_bytes, .. } = self.settings.retention;
        let max_age = self.max_age();
        let seqs = self.retained().seqs();

        let first_unexpired = self.kept.partition_point(|meta| is_expired(meta.created_at, max_age, now));
        let first_allowed = first_unexpired.max(seqs.start).max(seqs.end.saturating_sub(max_messages));
        let excess_bytes = self.kept.sums().bytes.saturating_sub(max_bytes);
        let (first_retained, before) =
            self.kept.shortest_prefix(|first, bytes| first >= first_allowed && bytes >= excess_bytes);
        self.hold(Held { messages: first_retained - seqs.start, bytes: before.bytes - self.held().bytes }, payloads);

        let first_needed = held_after.map_or(first_retained, |after| self.kept_seq_after(after).max(first_unexpired));
        self.drop_until(|first, _| first >= first_needed.min(first_retained), payloads);
    }

    /// Drops expired messages, at most `steps_max`. Returns how many.
    pub(super) fn drop_expired(&mut self, now: Timestamp, steps_max: usize, payloads: &mut Payloads) -> usize {
        let max_age = self.max_age();
        let is_expired = |meta: &MessageMeta| is_expired(meta.created_at, max_age, now);
        let mut steps = 0;
        while steps < steps_max && self.kept.oldest().is_some_and(is_expired) {
            self.drop_oldest(payloads);
            steps += 1;
        }
        steps
    }

    /// Drops the messages of a topic that is deleted.
    pub(in crate::state) fn drop_all(mut self, payloads: &mut Payloads) {
        self.drop_until(|_, _| false, payloads);
    }

    pub(in crate::state) fn drop_held_up_to(&mut self, position: Position, payloads: &mut Payloads) {
        let end = self.kept_seq_after(position).min(self.retained().seqs().start);
        self.drop_until(|first, _| first >= end, payloads);
    }

    /// Drops the oldest held messages until the backlog has shrunk by `size_bytes`, or the topic holds none.
    pub(in crate::state) fn drop_held_bytes(&mut self, size_bytes: u64, payloads: &mut Payloads) {
        let held = self.kept.numbers().start..self.retained().seqs().start;
        let is_enough =
            |first, bytes| first >= held.end || Held { messages: first - held.start, bytes }.size_bytes() >= size_bytes;
        self.drop_until(is_enough, payloads);
    }

    /// Computes the size of the held messages of a restored topic, whose row has only their number.
    pub(in crate::state) fn measure_held(&mut self) {
        let end = self.retained().seqs().start;
        let (end, sums) = self.kept.shortest_prefix(|first, _| first >= end);
        self.set_held(Held { messages: end - self.kept.numbers().start, bytes: sums.bytes });
    }

    /// The size that the topic would retain after appending messages of these sizes.
    pub(in crate::state) fn bytes_after_append(&self, sizes: &[u64]) -> u64 {
        let new = || sizes.iter().copied();
        let retained = self.retained();
        let mut count = retained.len() + sizes.len() as u64;
        let mut bytes = self.bytes() + new().sum::<u64>();

        for oldest in retained.range(retained.seqs()).map(MessageMeta::size_bytes).chain(new()) {
            if count <= self.settings.retention.max_messages && bytes <= self.settings.retention.max_bytes {
                break;
            }
            count -= 1;
            bytes -= oldest;
        }
        bytes
    }

    /// Whether a dropped message that was published at `created_at` made room for newer messages. Otherwise it has
    /// expired, or the topic was emptied.
    pub(in crate::state) fn was_dropped_for_newer_messages(&self, created_at: Timestamp, now: Timestamp) -> bool {
        !self.kept.is_empty() && !is_expired(created_at, self.max_age(), now)
    }

    /// Evicts the oldest retained messages, but keeps them.
    fn hold(&mut self, evicted: Held, payloads: &mut Payloads) {
        self.set_held(self.held().plus(evicted));
        self.count_evictions(evicted.messages, payloads);
    }

    fn drop_oldest(&mut self, payloads: &mut Payloads) {
        let Some(meta) = self.kept.pop() else { return };
        payloads.remove(self.id, &meta);
        self.record_dropped(&meta, Held { messages: 1, bytes: meta.size_bytes() }, payloads);
    }

    /// Drops the oldest messages in bulk until `is_enough` returns true. `is_enough` gets the first seq that would
    /// remain, and the number of bytes that would be dropped.
    fn drop_until(&mut self, is_enough: impl Fn(u64, u64) -> bool, payloads: &mut Payloads) {
        let start = self.kept.numbers().start;
        let (end, dropped) = self.kept.shortest_prefix(is_enough);
        let Some(last) = self.kept.range(start..end).next_back().copied() else { return };

        // The older of the dropped messages may be in the store, and the newer ones in the current memtable.
        let unstored = self.kept.partition_point(|meta| meta.position < payloads.first_unstored()).min(end);
        let (_, stored) = self.kept.shortest_prefix(|first, _| first >= unstored);
        payloads.remove_stored(self.id, unstored - start, stored.bytes);
        payloads.remove_unstored(self.id, last.position, end - unstored, dropped.bytes - stored.bytes);

        self.kept.remove_before(end, dropped);
        self.kept.update_block_sums();
        self.record_dropped(&last, Held { messages: end - start, bytes: dropped.bytes }, payloads);
    }

    /// Records that the oldest messages, up to `last`, were dropped. Those that weren't held are evicted only now.
    fn record_dropped(&mut self, last: &MessageMeta, dropped: Held, payloads: &mut Payloads) {
        let held = self.held();
        self.dropped = LastEvictedMessage::of(last);
        self.set_held(held.saturating_minus(dropped));
        self.count_evictions(dropped.saturating_minus(held).messages, payloads);
    }

    fn count_evictions(&mut self, messages: u64, payloads: &mut Payloads) {
        if messages > 0 {
            payloads.count_evictions(messages);
            self.eviction_count_at_last_eviction = payloads.evictions();
        }
    }

    fn kept_seq_after(&self, position: Position) -> u64 {
        self.kept.partition_point(|meta| meta.position <= position)
    }
}
