//! One topic: its settings, the index of its messages, and its idempotency keys.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::backlog::{BacklogShare, Held};
use super::expiry::{ExpiryCheck, expires_at};
use super::keys::{IdempotencyKeys, IdempotencyRecord};
use super::payloads::Payloads;
use super::retained::RetainedMessages;
use super::tombstones::DeletedTopicPositions;
use crate::domain::{Expiry, Message, NewMessage, Position, Seq, Timestamp, TopicName, TopicSettings, WriterSeq};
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

impl LastEvictedMessage {
    pub(super) fn of(meta: &MessageMeta) -> Self {
        Self { position: meta.position, created_at: meta.created_at }
    }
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
    /// The newest message before [`Self::kept`].
    pub(in crate::state) dropped: LastEvictedMessage,
    /// The count of all topics' evictions as of this topic's last eviction, which tells whether it has evicted since a
    /// given moment. It is not replicated.
    pub(in crate::state) eviction_count_at_last_eviction: u64,
    /// The messages that are held for the webhook, followed by the retained ones. Readers use a [view](Self::view).
    pub(in crate::state) kept: RetainedMessages,
    pub(in crate::state) keys: IdempotencyKeys,
    pub(in crate::state) expiry_check: ExpiryCheck,
    /// The digest of the topic's row, cached so that comparing nodes needn't encode all topics.
    /// [`super::topic_map::TopicMap`] maintains it.
    pub(in crate::state) row_digest: Digest,
}

/// Fields that are allocated only for a topic that was reconfigured or recreated, uses writer seqs, or holds
/// messages for the webhook.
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
    held: Held,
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
            dropped: LastEvictedMessage::default(),
            eviction_count_at_last_eviction: 0,
            kept: RetainedMessages::starting_at(Self::SEQ_FIRST),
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
        if rare == self.usual_fields() {
            self.rare = None;
        } else {
            **self.rare.get_or_insert_with(|| Box::new(rare)) = rare;
        }
    }

    fn rare_fields(&self) -> RarelyUsedFields {
        self.rare.as_deref().copied().unwrap_or_else(|| self.usual_fields())
    }

    fn usual_fields(&self) -> RarelyUsedFields {
        RarelyUsedFields {
            expiry_set_at: self.created_at,
            end_set_at: self.created_at,
            predecessor_deletion_position: None,
            writer_seq: WriterSeq::default(),
            held: Held::default(),
        }
    }

    /// How many of the kept messages are evicted, and held only for the webhook.
    pub(in crate::state) fn held(&self) -> Held {
        self.rare.as_ref().map(|rare| rare.held).unwrap_or_default()
    }

    pub(in crate::state) fn set_held(&mut self, held: Held) {
        if held != self.held() {
            self.update_rare_fields(|rare| rare.held = held);
        }
    }

    pub(super) fn backlog_share(&self) -> BacklogShare {
        let held = self.held();
        if held.messages == 0 { None } else { Some((self.kept.oldest()?.position, held)) }
    }

    /// The highest writer seq that the topic has accepted, even if its message was evicted, or zero if there was none.
    pub(in crate::state) fn writer_seq(&self) -> WriterSeq {
        self.rare_fields().writer_seq
    }

    /// The position of the topic's newest message, even if it was evicted, or zero if there was none.
    pub(in crate::state) fn last_position(&self) -> Position {
        self.kept.newest().map_or(self.dropped.position, |meta| meta.position)
    }

    /// The lowest cursor after which the topic has neither a message nor a gap.
    pub(in crate::state) fn caught_up_position(&self) -> Position {
        self.last_position().max(self.predecessor_positions().caught_up_position())
    }

    /// The total size of the retained messages.
    pub(in crate::state) fn bytes(&self) -> u64 {
        self.kept.sums().bytes - self.held().bytes
    }

    pub(in crate::state) fn info(&self) -> TopicInfo {
        let seqs = self.retained().seqs();
        TopicInfo {
            name: self.name.clone(),
            settings: TopicSettings::clone(&self.settings),
            ended: self.closed,
            created_at: self.created_at,
            messages: seqs.end - seqs.start,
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
            default_age_seconds: self.settings.default_age_seconds,
            held_messages: self.held().messages,
        }
    }

    /// The seq that the next message will get.
    pub(in crate::state) fn next_seq(&self) -> Seq {
        Seq::new(self.kept.numbers().end)
    }

    /// Appends a message, then evicts what exceeds the limits. Evicted messages after `held_after` are held.
    pub(in crate::state) fn append(
        &mut self,
        message: NewMessage,
        position: Position,
        created_at: Timestamp,
        held_after: Option<Position>,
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

        self.kept.push(MessageMeta::of(&message));
        payloads.push(self.id, Arc::clone(&message));
        self.evict_excess(held_after, payloads);
        self.kept.update_block_sums();
        message
    }

    /// Removes expired messages and keys, at most `steps_max`. Returns how many.
    pub(in crate::state) fn expire(
        &mut self,
        now: Timestamp,
        window: DedupWindow,
        steps_max: usize,
        payloads: &mut Payloads,
    ) -> usize {
        let dropped = self.drop_expired(now, steps_max, payloads);
        dropped + self.keys.prune_expired(window, now, steps_max - dropped)
    }

    /// The earliest time at which a message, an idempotency key or the topic itself expires, or at which the idle topic
    /// ends.
    pub(in crate::state) fn next_expiry(&self, window: DedupWindow) -> Option<Timestamp> {
        let message = self.kept.oldest().and_then(|meta| expires_at(meta.created_at, self.max_age()));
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

    pub(in crate::state) fn published_at(&self) -> Timestamp {
        self.kept.newest().map_or(self.dropped.created_at, |meta| meta.created_at)
    }

    pub(super) fn max_age(&self) -> Duration {
        Duration::from_secs(self.settings.retention.max_age_seconds)
    }

    /// The highest position that this topic's timestamps prove to be older than `time`, or zero.
    pub(in crate::state) fn last_before(&self, time: Timestamp) -> Position {
        let since = self.kept.partition_point(|meta| meta.created_at < time);
        let kept = self.kept.range(self.kept.numbers().start..since).next_back().map(|meta| meta.position);
        let dropped = (self.dropped.created_at < time).then_some(self.dropped.position);
        let deleted = (self.created_at < time).then_some(self.predecessor_position);
        kept.max(dropped).max(deleted).unwrap_or_default()
    }
}
