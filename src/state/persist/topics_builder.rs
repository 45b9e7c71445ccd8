//! Builds the topics of a state machine from the rows of a checkpoint.

use super::checkpoint;
use super::digest::Digest;
use super::restore::{Inconsistency, check};
use super::rows::{MetaRow, TopicLifetime, TopicRow, TopicRowExtensions};
use crate::domain::{Expiry, Message, TopicSettings};
use crate::state::log::encoding::Format9Settings;
use crate::state::topics::backlog::Held;
use crate::state::topics::expiry::ExpiryCheck;
use crate::state::topics::keys::{IdempotencyKeys, IdempotencyRecord};
use crate::state::topics::retained::RetainedMessages;
use crate::state::topics::settings_cache::SettingsCache;
use crate::state::topics::topic::{MessageMeta, Topic, TopicId};
use crate::state::topics::topic_map::TopicMap;
use crate::state::topics::unindexed::UnindexedTopics;

#[derive(Debug, Default)]
pub(super) struct TopicsBuilder {
    topics: UnindexedTopics,
    /// The id after the last restored topic. Topics from this id on are left over from an earlier state.
    first_unrestored_id: TopicId,
    /// The expected contents of each restored topic, in the order of their ids.
    expected: Vec<Checksums>,
    settings: SettingsCache,
}

/// Checksums of what the row of a topic says about its messages and keys.
#[derive(Debug)]
struct Checksums {
    messages: u32,
    keys: u32,
}

impl Checksums {
    fn of(row: &TopicRow) -> Self {
        let high_bits = |digest: Digest| (digest.get() >> u32::BITS) as u32;
        Self {
            messages: high_bits(Digest::of([
                row.next_seq.get(),
                row.bytes,
                row.last_position.get(),
                row.messages_digest.get(),
            ])),
            keys: high_bits(Digest::of([row.next_key, row.keys_digest.get()])),
        }
    }
}

impl TopicsBuilder {
    pub(super) fn reusing(topics: UnindexedTopics) -> Self {
        // Reserve generously: reallocating would leave the old buffer with the allocator, and untouched capacity takes
        // no physical memory.
        Self { expected: Vec::with_capacity(2 * topics.by_id.len()), topics, ..Self::default() }
    }

    /// Adds a topic. Topics must be added in the order of their ids. `digest` is the digest of the stored row.
    pub(super) fn add_topic(
        &mut self,
        id: TopicId,
        row: TopicRow,
        lifetime: TopicLifetime,
        added: TopicRowExtensions,
        digest: Digest,
    ) -> Result<(), Inconsistency> {
        check(id >= self.first_unrestored_id, Inconsistency::Topic(id))?;
        self.expected.push(Checksums::of(&row));

        let Format9Settings { end, presence_log } = added.settings;
        let settings = self.settings.share(TopicSettings {
            retention: row.retention,
            presence: row.presence,
            presence_log,
            expiry: lifetime.expiry,
            end,
            default_age_seconds: added.default_age_seconds,
        });
        let mut topic = Topic::new(id, row.name, settings, row.created_at, row.predecessor_positions);

        if lifetime.expiry != Expiry::Never {
            topic.update_rare_fields(|rare| rare.expiry_set_at = lifetime.expiry_set_at);
        }
        if end.after_seconds.is_some() {
            topic.update_rare_fields(|rare| rare.end_set_at = added.end_set_at);
        }
        topic.update_rare_fields(|rare| rare.writer_seq = added.writer_seq);
        topic.set_held(Held { messages: added.held_messages, bytes: 0 });
        topic.row_digest = digest;
        topic.closed = lifetime.closed;
        topic.dropped = row.evicted;
        topic.kept = RetainedMessages::starting_at(row.first_seq.get());
        topic.keys = IdempotencyKeys::starting_at(row.first_key);
        topic.keys.evicted_early_up_to = added.keys_evicted_early_up_to;
        topic.expiry_check = ExpiryCheck::new(row.expiry_check_at);

        // The restore overwrites the previous state's topics in the order of their ids. Remove those that the
        // checkpoint skips, since they no longer exist.
        self.topics.remove_range(&(self.first_unrestored_id..id));
        self.topics.overwrite(topic);
        self.first_unrestored_id = TopicId::new(id.get().saturating_add(1));
        Ok(())
    }

    pub(super) fn get(&mut self, id: TopicId) -> Result<&mut Topic, Inconsistency> {
        if id >= self.first_unrestored_id {
            return Err(Inconsistency::Orphan(id));
        }
        self.topics.by_id.get_mut(id).ok_or(Inconsistency::Orphan(id))
    }

    pub(super) fn add_message(&mut self, id: TopicId, message: &Message) -> Result<(), Inconsistency> {
        let topic = self.get(id)?;
        if message.position > topic.dropped.position {
            let is_next = message.seq == topic.next_seq() && message.position > topic.last_position();
            check(is_next, Inconsistency::Messages(id))?;
            topic.kept.push(MessageMeta::of(message));
        }
        Ok(())
    }

    pub(super) fn add_idempotency_key(
        &mut self,
        id: TopicId,
        number: u64,
        record: IdempotencyRecord,
    ) -> Result<(), Inconsistency> {
        let keys = &mut self.get(id)?.keys;
        if number >= keys.retained().start {
            check(number == keys.retained().end, Inconsistency::Keys(id))?;
            keys.restore(record);
        }
        Ok(())
    }

    /// Makes the final consistency check accept the messages and keys that the topics have now, so that a damaged store
    /// can be restored.
    pub(super) fn accept_current_messages_and_keys(&mut self) {
        self.expected = self.topics.by_id.all().map(|topic| Checksums::of(&checkpoint::row(topic))).collect();
    }

    /// Checks each topic's messages and keys against its row. Returns the topics and the total size of their messages.
    pub(super) fn finish(mut self, meta: &MetaRow) -> Result<(TopicMap, u64), Inconsistency> {
        self.topics.remove_range(&(self.first_unrestored_id..TopicId::new(u64::MAX)));

        let mut bytes = 0;
        for (topic, expected) in self.topics.by_id.all_mut().zip(self.expected) {
            topic.kept.sort();
            topic.measure_held();
            bytes += topic.kept.sums().bytes;
            let found = Checksums::of(&checkpoint::row(topic));
            let messages_match = found.messages == expected.messages && topic.last_position() <= meta.position;
            check(topic.id < meta.next_topic, Inconsistency::Topic(topic.id))?;
            check(messages_match, Inconsistency::Messages(topic.id))?;
            check(found.keys == expected.keys, Inconsistency::Keys(topic.id))?;
        }

        let topics = TopicMap::restore(meta.next_topic, self.topics).map_err(Inconsistency::Topic)?;
        Ok((topics, bytes))
    }
}
