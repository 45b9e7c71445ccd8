//! One topic: its settings, the index of its retained messages, and its idempotency keys.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::expiry::{ExpiryCheck, expires_at, is_expired};
use super::keys::{IdempotencyKeys, IdempotencyRecord};
use super::payloads::Payloads;
use super::retained::RetainedMessages;
use super::tombstones::DeletedTopicPositions;
use crate::domain::{
    Expiry, Headers, JsonText, Message, NewMessage, Position, Retention, Seq, Timestamp, TopicName, TopicSettings,
    WriterSeq,
};
use crate::state::DedupWindow;
use crate::state::log::encoding::{Format9Settings, settings_in_outcome};
use crate::state::persist::digest::{self, Digest};
use crate::state::persist::rows::{TopicLifetime, TopicRowExtensions};

/// Identifies a topic in the store. Never reused, so leftovers of a deleted topic can't appear in a new one of its
/// name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TopicId(u64);

impl TopicId {
    pub(in crate::state) const fn new(value: u64) -> Self {
        Self(value)
    }

    pub(in crate::state) const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The settings and statistics of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicInfo {
    pub(crate) name: TopicName,
    #[serde(with = "settings_in_outcome")]
    pub(crate) settings: TopicSettings,
    /// Whether a final message has closed the topic. Outcomes that are sent to other nodes omit this field.
    #[serde(skip)]
    pub(crate) ended: bool,
    pub(crate) created_at: Timestamp,
    /// The number of retained messages.
    pub(crate) messages: u64,
    /// The size of the retained messages, as [`Message::size_bytes`] counts them.
    pub(crate) bytes: u64,
    /// The sequence number of the oldest retained message, or [`Self::next_seq`] if there is none.
    pub(crate) first_seq: Seq,
    pub(crate) next_seq: Seq,
    /// The position of the newest message, even if it was evicted. Zero if there was none.
    pub(crate) last_position: Position,
}

/// The index entry of a retained message. Its number in the queue is its seq.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct MessageMeta {
    pub(in crate::state) position: Position,
    pub(in crate::state) created_at: Timestamp,
    size_bytes: u32,
    /// Payload checksum, so that eviction can update the topic's digest (a sum of hashes) without reading the message.
    checksum: u32,
}

impl MessageMeta {
    pub(in crate::state) fn of(message: &Message) -> Self {
        Self {
            position: message.position,
            created_at: message.created_at,
            size_bytes: u32::try_from(message.size_bytes()).expect("log records are far smaller than 4 GiB"),
            checksum: digest::checksum(message),
        }
    }

    /// A placeholder for a [lost](crate::state::persist::salvage) message.
    pub(in crate::state) fn placeholder(position: Position, created_at: Timestamp) -> Self {
        Self { position, created_at, size_bytes: 0, checksum: 0 }
    }

    /// Whether this entry stands in for a message lost to disk damage. Size zero marks that, because a real message has
    /// at least one byte.
    pub(in crate::state) fn is_placeholder(&self) -> bool {
        self.size_bytes == 0
    }

    #[cfg(test)]
    pub(super) fn of_size(position: Position, size_bytes: u32) -> Self {
        Self { position, created_at: Timestamp::default(), size_bytes, checksum: 0 }
    }

    /// The message's size, as [`Message::size_bytes`] counts it.
    pub(in crate::state) fn size_bytes(&self) -> u64 {
        self.size_bytes.into()
    }

    /// The message's digest. It omits the seq, which follows from the order of the messages.
    pub(in crate::state) fn digest(&self) -> Digest {
        let Self { position, created_at, size_bytes, checksum } = *self;
        let payload = u64::from(size_bytes) << 32 | u64::from(checksum);
        Digest::of([position.get(), created_at.as_millis(), payload])
    }
}

/// The newest evicted message of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct LastEvictedMessage {
    /// The message's position, or zero if no message was evicted.
    pub(in crate::state) position: Position,
    pub(in crate::state) created_at: Timestamp,
}

#[derive(Debug)]
pub(in crate::state) struct Topic {
    pub(in crate::state) id: TopicId,
    pub(in crate::state) name: TopicName,
    pub(in crate::state) settings: Arc<TopicSettings>,
    /// Whether a final message has closed the topic.
    pub(in crate::state) closed: bool,
    pub(in crate::state) created_at: Timestamp,
    /// An upper bound for the message positions of deleted topics with the same name, used to report gaps.
    pub(in crate::state) predecessor_position: Position,
    rare: Option<Box<RarelyUsedFields>>,
    pub(in crate::state) evicted: LastEvictedMessage,
    /// The count of all topics' evictions as of this topic's last eviction, which tells whether it has evicted since a
    /// given moment. It is not replicated.
    pub(in crate::state) eviction_count_at_last_eviction: u64,
    pub(in crate::state) retained: RetainedMessages,
    pub(in crate::state) keys: IdempotencyKeys,
    pub(in crate::state) expiry_check: ExpiryCheck,
    /// The digest of the topic's row, cached so that comparing nodes needn't encode all topics.
    /// [`super::topic_map::TopicMap`] maintains it.
    pub(in crate::state) row_digest: Digest,
}

/// Fields that are allocated only for a topic that was reconfigured or recreated, or that uses writer seqs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::state) struct RarelyUsedFields {
    /// When the expiry was set. Idle time counts from then at the earliest, so that setting an expiry doesn't delete an
    /// idle topic at once.
    pub(in crate::state) expiry_set_at: Timestamp,
    /// When [`crate::domain::Ending::after_seconds`] was set. Idle time counts from then at the earliest.
    pub(in crate::state) end_set_at: Timestamp,
    predecessor_deletion_position: Option<Position>,
    /// The highest writer seq that the topic has accepted, or zero if there was none.
    pub(in crate::state) writer_seq: WriterSeq,
}

impl Topic {
    const SEQ_FIRST: u64 = 1;

    pub(in crate::state) fn new(
        id: TopicId,
        name: TopicName,
        settings: Arc<TopicSettings>,
        created_at: Timestamp,
        predecessor_positions: DeletedTopicPositions,
    ) -> Self {
        let mut topic = Self {
            id,
            name,
            settings,
            closed: false,
            created_at,
            predecessor_position: predecessor_positions.last_position,
            rare: None,
            evicted: LastEvictedMessage::default(),
            eviction_count_at_last_eviction: 0,
            retained: RetainedMessages::starting_at(Self::SEQ_FIRST),
            keys: IdempotencyKeys::starting_at(0),
            expiry_check: ExpiryCheck::NEVER,
            row_digest: Digest::default(),
        };
        topic.update_rare_fields(|rare| rare.predecessor_deletion_position = predecessor_positions.deletion_position);
        topic
    }

    /// The last positions of deleted topics with the same name, used to tell resuming clients what they missed.
    pub(in crate::state) fn predecessor_positions(&self) -> DeletedTopicPositions {
        DeletedTopicPositions {
            last_position: self.predecessor_position,
            deletion_position: self.rare_fields().predecessor_deletion_position,
        }
    }

    pub(in crate::state) fn update_rare_fields(&mut self, change: impl FnOnce(&mut RarelyUsedFields)) {
        let mut rare = self.rare_fields();
        change(&mut rare);
        if rare != self.rare_fields() {
            self.rare = Some(Box::new(rare));
        }
    }

    fn rare_fields(&self) -> RarelyUsedFields {
        let usual = RarelyUsedFields {
            expiry_set_at: self.created_at,
            end_set_at: self.created_at,
            predecessor_deletion_position: None,
            writer_seq: WriterSeq::default(),
        };
        self.rare.as_deref().copied().unwrap_or(usual)
    }

    /// The highest writer seq that the topic has accepted, even if its message was evicted, or zero if there was none.
    pub(in crate::state) fn writer_seq(&self) -> WriterSeq {
        self.rare_fields().writer_seq
    }

    /// The position of the topic's newest message, even if it was evicted, or zero if there was none.
    pub(in crate::state) fn last_position(&self) -> Position {
        self.retained.newest().map_or(self.evicted.position, |meta| meta.position)
    }

    /// The lowest cursor after which the topic has neither a message nor a gap.
    pub(in crate::state) fn caught_up_position(&self) -> Position {
        self.last_position().max(self.predecessor_positions().caught_up_position())
    }

    /// The total size of the retained messages.
    pub(in crate::state) fn bytes(&self) -> u64 {
        self.retained.sums().bytes
    }

    pub(in crate::state) fn info(&self) -> TopicInfo {
        let seqs = self.retained.numbers();
        TopicInfo {
            name: self.name.clone(),
            settings: TopicSettings::clone(&self.settings),
            ended: self.closed,
            created_at: self.created_at,
            messages: self.retained.len(),
            bytes: self.bytes(),
            first_seq: Seq::new(seqs.start),
            next_seq: Seq::new(seqs.end),
            last_position: self.last_position(),
        }
    }

    /// Whether the topic retains the idempotency key of a message, even if it has expired.
    pub(in crate::state) fn has_key_of(&self, message: &NewMessage) -> bool {
        message.key.as_ref().is_some_and(|(key, _)| self.keys.find(key).is_some())
    }

    pub(in crate::state) fn lifetime(&self) -> TopicLifetime {
        let expiry = self.settings.expiry;
        let expiry_set_at =
            if expiry == Expiry::Never { Timestamp::default() } else { self.rare_fields().expiry_set_at };
        TopicLifetime { expiry, expiry_set_at, closed: self.closed }
    }

    pub(in crate::state) fn row_extensions(&self) -> TopicRowExtensions {
        let ends_when_idle = self.settings.end.after_seconds.is_some();
        let end_set_at = if ends_when_idle { self.rare_fields().end_set_at } else { Timestamp::default() };
        let settings = Format9Settings { end: self.settings.end, presence_log: self.settings.presence_log.clone() };
        TopicRowExtensions {
            settings,
            end_set_at,
            keys_evicted_early_up_to: self.keys.evicted_early_up_to,
            writer_seq: self.writer_seq(),
        }
    }

    /// The seq that the next message will get.
    pub(in crate::state) fn next_seq(&self) -> Seq {
        Seq::new(self.retained.numbers().end)
    }

    /// Appends a message, then evicts what exceeds the limits.
    pub(in crate::state) fn append(
        &mut self,
        message: NewMessage,
        position: Position,
        created_at: Timestamp,
        payloads: &mut Payloads,
    ) -> Arc<Message> {
        let NewMessage { value, headers, kind, end: is_final, key } = message;
        let topic = self.name.clone();
        let seq = self.next_seq();
        let message = Arc::new(Message { position, topic, seq, created_at, value, headers, kind, end: is_final });

        self.closed |= is_final;
        if let Some((key, fingerprint)) = key {
            self.keys.insert(IdempotencyRecord::of(&message, key, fingerprint));
        }

        self.retained.push(MessageMeta::of(&message));
        payloads.push(self.id, Arc::clone(&message));
        self.evict_excess(payloads);
        self.retained.update_block_sums();
        message
    }

    /// Evicts the messages of a topic that is deleted.
    pub(in crate::state) fn evict_all(mut self, payloads: &mut Payloads) {
        self.evict_until(|_, _| false, payloads);
    }

    /// Evicts all messages that exceed the retention limits. It works in bulk, because a lowered limit may evict
    /// millions.
    pub(in crate::state) fn enforce_retention(&mut self, now: Timestamp, payloads: &mut Payloads) {
        let Retention { max_messages, max_bytes, .. } = self.settings.retention;
        let max_age = self.max_age();

        let first_unexpired = self.retained.partition_point(|meta| is_expired(meta.created_at, max_age, now));
        let first_allowed = first_unexpired.max(self.retained.numbers().end.saturating_sub(max_messages));
        let excess_bytes = self.bytes().saturating_sub(max_bytes);
        self.evict_until(|first, evicted_bytes| first >= first_allowed && evicted_bytes >= excess_bytes, payloads);
    }

    /// Evicts the oldest messages in bulk until `is_enough` returns true. `is_enough` gets the first seq that would
    /// remain, and the number of bytes that would be evicted.
    fn evict_until(&mut self, is_enough: impl Fn(u64, u64) -> bool, payloads: &mut Payloads) {
        let start = self.retained.numbers().start;
        let (end, evicted) = self.retained.shortest_prefix(is_enough);
        let Some(last) = self.retained.range(start..end).next_back().copied() else { return };

        // The older of the evicted messages may be in the store, and the newer ones in the current memtable.
        let unstored = self.retained.partition_point(|meta| meta.position < payloads.first_unstored()).min(end);
        let (_, stored) = self.retained.shortest_prefix(|first, _| first >= unstored);
        payloads.evict_stored(self.id, unstored - start, stored.bytes);
        payloads.evict_unstored(self.id, last.position, end - unstored, evicted.bytes - stored.bytes);

        self.evicted = LastEvictedMessage { position: last.position, created_at: last.created_at };
        self.eviction_count_at_last_eviction = payloads.evictions();
        self.retained.remove_before(end, evicted);
        self.retained.update_block_sums();
    }

    /// Evicts the oldest messages until number and bytes are within their limits.
    fn evict_excess(&mut self, payloads: &mut Payloads) {
        while self.retained.len() > self.settings.retention.max_messages
            || self.bytes() > self.settings.retention.max_bytes
        {
            self.evict_oldest(payloads);
        }
    }

    /// The size that the topic would retain after appending messages of these sizes.
    pub(in crate::state) fn bytes_after_append(&self, sizes: &[u64]) -> u64 {
        let new = || sizes.iter().copied();
        let mut count = self.retained.len() + sizes.len() as u64;
        let mut bytes = self.bytes() + new().sum::<u64>();

        for oldest in self.retained.range(self.retained.numbers()).map(MessageMeta::size_bytes).chain(new()) {
            if count <= self.settings.retention.max_messages && bytes <= self.settings.retention.max_bytes {
                break;
            }
            count -= 1;
            bytes -= oldest;
        }
        bytes
    }

    /// Removes expired messages and keys, at most `steps_max`. Returns how many.
    pub(in crate::state) fn expire(
        &mut self,
        now: Timestamp,
        window: DedupWindow,
        steps_max: usize,
        payloads: &mut Payloads,
    ) -> usize {
        let evicted = self.evict_expired(now, steps_max, payloads);
        evicted + self.keys.prune_expired(window, now, steps_max - evicted)
    }

    /// Evicts expired messages, at most `steps_max`. Returns how many.
    fn evict_expired(&mut self, now: Timestamp, steps_max: usize, payloads: &mut Payloads) -> usize {
        let max_age = self.max_age();
        let is_expired = |meta: &MessageMeta| is_expired(meta.created_at, max_age, now);
        let mut steps = 0;
        while steps < steps_max && self.retained.oldest().is_some_and(is_expired) {
            self.evict_oldest(payloads);
            steps += 1;
        }
        steps
    }

    fn evict_oldest(&mut self, payloads: &mut Payloads) {
        let Some(meta) = self.retained.pop() else { return };
        self.evicted = LastEvictedMessage { position: meta.position, created_at: meta.created_at };
        payloads.evict(self.id, &meta);
        self.eviction_count_at_last_eviction = payloads.evictions();
    }

    /// The earliest time at which a message, an idempotency key or the topic itself expires, or at which the idle topic
    /// ends.
    pub(in crate::state) fn next_expiry(&self, window: DedupWindow) -> Option<Timestamp> {
        let message = self.retained.oldest().and_then(|meta| expires_at(meta.created_at, self.max_age()));
        let key = self.keys.next_expiry(window);
        message.into_iter().chain(key).chain(self.expires_at()).chain(self.ends_at()).min()
    }

    /// When the topic expires, unless something is published first.
    ///
    /// Returns `None` while the topic holds idempotency keys, because a retried publish would be stored again. It also
    /// returns `None` while the topic has yet to end automatically, because its readers wouldn't learn why it stopped.
    pub(in crate::state) fn expires_at(&self) -> Option<Timestamp> {
        let Expiry::AfterSeconds(after) = self.settings.expiry else { return None };
        if !self.keys.retained().is_empty() || self.ends_at().is_some() {
            return None;
        }
        expires_at(self.published_at().max(self.rare_fields().expiry_set_at), Duration::from_secs(after))
    }

    /// When the topic ends automatically, unless something is published first.
    pub(super) fn ends_at(&self) -> Option<Timestamp> {
        if self.closed {
            return None;
        }
        let after = self.settings.end.after_seconds?;
        expires_at(self.published_at().max(self.rare_fields().end_set_at), Duration::from_secs(after.into()))
    }

    /// Ends a topic that has been idle for too long, by appending a final message.
    pub(in crate::state) fn end_idle(
        &mut self,
        position: Position,
        now: Timestamp,
        payloads: &mut Payloads,
    ) -> Arc<Message> {
        let message = NewMessage::new(JsonText::parse("null").expect("JSON"), Headers::for_cut("idle"), None, None);
        self.append(message.closing_topic(), position, now, payloads)
    }

    pub(in crate::state) fn published_at(&self) -> Timestamp {
        self.retained.newest().map_or(self.evicted.created_at, |meta| meta.created_at)
    }

    fn max_age(&self) -> Duration {
        Duration::from_secs(self.settings.retention.max_age_seconds)
    }

    /// The position of the first retained message published at `time` or later. If the newest evicted message is also
    /// that recent, its position is returned instead.
    pub(in crate::state) fn first_since(&self, time: Timestamp) -> Option<Position> {
        if self.evicted.position > Position::ZERO && self.evicted.created_at >= time {
            return Some(self.evicted.position);
        }
        let seq = self.retained.partition_point(|meta| meta.created_at < time);
        Some(self.retained.get(seq)?.position)
    }

    /// The highest position that this topic's timestamps prove to be older than `time`, or zero.
    pub(in crate::state) fn last_before(&self, time: Timestamp) -> Position {
        let since = self.retained.partition_point(|meta| meta.created_at < time);
        let retained = self.retained.range(self.retained.numbers().start..since).next_back().map(|meta| meta.position);
        let evicted = (self.evicted.created_at < time).then_some(self.evicted.position);
        let deleted = (self.created_at < time).then_some(self.predecessor_position);
        retained.max(evicted).max(deleted).unwrap_or_default()
    }

    /// Whether an evicted message that was published at `created_at` made room for newer messages. Otherwise it has
    /// expired, or the topic was emptied.
    pub(in crate::state) fn was_evicted_by_newer_messages(&self, created_at: Timestamp, now: Timestamp) -> bool {
        self.retained.oldest().is_some() && !is_expired(created_at, self.max_age(), now)
    }

    /// The number and the bytes of the retained messages after a position.
    pub(in crate::state) fn size_after(&self, position: Position) -> (u64, u64) {
        let seq = self.seq_after(position);
        let (_, before) = self.retained.shortest_prefix(|first, _| first >= seq);
        (self.retained.numbers().end - seq, self.bytes() - before.bytes)
    }

    /// The seq of the first retained message after a position.
    pub(in crate::state) fn seq_after(&self, position: Position) -> u64 {
        self.retained.partition_point(|meta| meta.position <= position)
    }
}
