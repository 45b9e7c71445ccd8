//! Restoring the state machine from the rows (key-value records) of its last checkpoint.

use std::collections::BTreeMap;
use std::sync::Arc;

use thiserror::Error;

use super::digest::RecentDigests;
use super::rows::{
    self, MetaAdditions, MetaRow, PackedKey, PolicyCounters, RowKey, TopicAdditions, TopicLifetime, TopicRow,
};
use crate::domain::topic_settings::TopicSettings;
use crate::domain::{Epoch, Message, Position};
use crate::state::access::Access;
use crate::state::log::codec::{self, CodecError};
use crate::state::log::encoding::Settings9;
use crate::state::presence::{LostChanges, MemberRow, Presence, TopicRef};
use crate::state::topics::forgotten::Forgotten;
use crate::state::topics::keys::{IdempotencyKeys, IdempotencyRecord};
use crate::state::topics::lost_keys::LostKeys;
use crate::state::topics::payloads::Payloads;
use crate::state::topics::policies::Policies;
use crate::state::topics::queue::Queue;
use crate::state::topics::settings_cache::SettingsCache;
use crate::state::topics::tombstones::{Tombstone, Tombstones};
use crate::state::topics::topic::{MessageMeta, Topic, TopicId};
use crate::state::topics::topic_map::TopicMap;
use crate::state::{DedupWindow, FormatVersion, Machine, OutboxBatch, Quotas};

/// Why the state machine can't be restored. The store is damaged, or was written by another version.
#[derive(Debug, Error)]
pub enum RestoreError<E> {
    #[error("the rows can't be read")]
    Read(#[source] E),
    /// The row with the version is missing.
    #[error("the metadata row is missing")]
    MetaMissing,
    #[error("a row has an unknown key")]
    UnknownKey { key: Vec<u8> },
    #[error("a row can't be read")]
    Row { key: Vec<u8>, source: CodecError },
    #[error("the rows are inconsistent: {0}")]
    Contradiction(Inconsistency),
}

/// An inconsistency between rows.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Inconsistency {
    /// The metadata row isn't the first, or exists twice.
    #[error("there is more than one metadata row")]
    Meta,
    #[error("there are {found} topics instead of {expected}")]
    Topics { found: u64, expected: u64 },
    /// Its id or name is used twice, or its id was never assigned.
    #[error("topic {0} conflicts with another, or was never created")]
    Topic(TopicId),
    /// There are messages or idempotency keys, but no topic.
    #[error("the row of topic {0} is missing")]
    Orphan(TopicId),
    #[error("the messages of topic {0} don't match its row")]
    Messages(TopicId),
    #[error("the idempotency keys of topic {0} don't match its row")]
    Keys(TopicId),
    /// The count is wrong, or two conflict.
    #[error("the tombstones don't match the metadata row")]
    Tombstones,
    /// Tickets and revocations: the count is wrong, or two conflict.
    #[error("the tickets and revocations don't match the metadata row")]
    Access,
    /// Users present in topics: the count is wrong, two conflict, or one has no topic.
    #[error("the members of topics don't match the metadata row")]
    Presence,
    /// Policies: the count is wrong, or two conflict.
    #[error("the policies don't match the metadata row")]
    Policies,
}

impl<E> From<Inconsistency> for RestoreError<E> {
    fn from(inconsistency: Inconsistency) -> Self {
        Self::Contradiction(inconsistency)
    }
}

impl Machine {
    /// Restores the state machine from all rows of the store, in key order. Without rows it is a new state machine.
    /// Apply the log entries after [`Self::applied`] next.
    ///
    /// # Errors
    /// The rows can't be read, are damaged or inconsistent, or have another version.
    pub fn restore<E>(rows: impl IntoIterator<Item = Result<(Vec<u8>, Vec<u8>), E>>) -> Result<Self, RestoreError<E>> {
        Ok(MachineBuilder::read(rows)?.finish()?)
    }
}

/// A state machine while its rows are being read.
#[derive(Debug)]
pub(crate) struct MachineBuilder {
    format: FormatVersion,
    pub(super) meta: MetaRow,
    policy_count: u64,
    /// Sorted by id.
    pub(super) topics: Vec<(TopicId, TopicBuilder)>,
    settings: SettingsCache,
    tombstones: Tombstones,
    access: Access,
    presence: Presence,
    policies: Policies,
    outbox: Arc<OutboxBatch>,
    webhook: Option<(Epoch, Position)>,
}

/// A topic while its messages and keys are being read.
#[derive(Debug)]
pub(super) struct TopicBuilder {
    pub(super) topic: Box<Topic>,
    pub(super) row: TopicRow,
}

impl MachineBuilder {
    /// Reads rows in key order. Those of messages may be left out, and their [summaries](Self::summary) added instead.
    pub(crate) fn read<E>(
        rows: impl IntoIterator<Item = Result<(Vec<u8>, Vec<u8>), E>>,
    ) -> Result<Self, RestoreError<E>> {
        let mut builder: Option<Self> = None;
        for row in rows {
            let (key, value) = row.map_err(RestoreError::Read)?;
            let Some(parsed) = RowKey::parse(&key) else { return Err(RestoreError::UnknownKey { key }) };
            let damaged = |source| RestoreError::Row { key, source };
            match (parsed, &mut builder) {
                (RowKey::Consensus, _) => {}
                (RowKey::Meta, None) => {
                    let (format, meta, added) = rows::decode_meta(&value).map_err(damaged)?;
                    builder = Some(Self::new(format, meta, added));
                }
                (RowKey::Meta, Some(_)) => return Err(Inconsistency::Meta.into()),
                (_, None) => return Err(RestoreError::MetaMissing),
                (RowKey::Topic(id), Some(machine)) => {
                    let (row, lifetime, added) = rows::decode_topic(&value).map_err(damaged)?;
                    machine.topic(id, row, lifetime, added)?;
                }
                (RowKey::Messages(id, first), Some(machine)) => {
                    let name = &machine.topic_builder(id)?.row.name;
                    for message in rows::unpack_messages(name, first, &value).map_err(damaged)? {
                        machine.message(id, &message)?;
                    }
                }
                (RowKey::IdempotencyKeys(id, first), Some(machine)) => {
                    for (number, record) in rows::unpack_idempotency_keys(first, &value).map_err(damaged)? {
                        machine.key(id, number, record)?;
                    }
                }
                (RowKey::Tombstone(number), Some(machine)) => {
                    let row = Tombstone::decode(&value).map_err(damaged)?;
                    check(machine.tombstones.restore(number, row), Inconsistency::Tombstones)?;
                }
                (RowKey::Ticket(number), Some(machine)) => {
                    let row = codec::decode_unversioned(&value).map_err(damaged)?;
                    check(machine.access.tickets.restore(number, row), Inconsistency::Access)?;
                }
                (RowKey::Revocation(number), Some(machine)) => {
                    let row = codec::decode_unversioned(&value).map_err(damaged)?;
                    check(machine.access.revocations.restore(number, row), Inconsistency::Access)?;
                }
                (RowKey::Member(number), Some(machine)) => {
                    machine.member(number, MemberRow::decode(&value).map_err(damaged)?)?;
                }
                (RowKey::Policy(number), Some(machine)) => {
                    let row = rows::decode_policy(&value).map_err(damaged)?;
                    check(machine.policies.restore(number, row), Inconsistency::Policies)?;
                }
            }
        }
        Ok(builder.unwrap_or_else(|| {
            let empty = Machine::new();
            Self::new(empty.format, empty.meta(), empty.meta_additions())
        }))
    }

    /// Adds what [`rows::summarize`] has returned for a row. Summaries may come in any order.
    pub(crate) fn summary<E>(&mut self, key: &PackedKey, mut summary: &[u8]) -> Result<(), RestoreError<E>> {
        let Some(RowKey::Messages(id, _)) = RowKey::parse(key) else { return Ok(()) };
        let topic = &mut self.topic_builder(id)?.topic;
        while !summary.is_empty() {
            let meta: MessageMeta;
            (meta, summary) = codec::take(summary).map_err(|source| RestoreError::Row { key: key.to_vec(), source })?;
            if meta.position > topic.evicted.position {
                topic.retain(meta);
            }
        }
        Ok(())
    }

    fn new(format: FormatVersion, meta: MetaRow, added: MetaAdditions) -> Self {
        let MetaAdditions { policies, summaries, outbox, webhook } = added;
        let forgotten = Forgotten { up_to: meta.tombstones_pruned_up_to, summaries };
        let tombstones = Tombstones::new(meta.next_tombstone, forgotten);
        let access = Access::starting_at(meta.next_ticket, meta.next_revocation);
        let presence = Presence::starting_at(meta.next_member, meta.presence_version);
        let PolicyCounters { count: policy_count, next } = policies;
        let policies = Policies::starting_at(next);
        Self {
            format,
            meta,
            policy_count,
            topics: Vec::new(),
            settings: SettingsCache::default(),
            tombstones,
            access,
            presence,
            policies,
            outbox,
            webhook,
        }
    }

    fn topic(
        &mut self,
        id: TopicId,
        row: TopicRow,
        lifetime: TopicLifetime,
        added: TopicAdditions,
    ) -> Result<(), Inconsistency> {
        let Settings9 { end, presence_log } = added.settings;
        let settings = self.settings.share(TopicSettings {
            retention: row.retention,
            presence: row.presence,
            presence_log,
            expiry: lifetime.expiry,
            end,
        });
        // `predecessor_offsets` mark where deleted topics of the same name ended.
        let mut topic = Topic::new(id, row.name.clone(), settings, row.created_at, row.predecessor_offsets);
        topic.expiry_set_at = lifetime.expiry_set_at;
        topic.end_set_at = added.end_set_at;
        topic.closed = lifetime.closed;
        topic.evicted = row.evicted;
        topic.last_position = row.evicted.position;
        topic.retained = Queue::starting_at(row.first_seq.get());
        topic.keys = IdempotencyKeys::starting_at(row.first_key);
        topic.keys.forgotten_up_to = added.keys_forgotten_up_to;
        topic.expiry_check_at = row.expiry_check_at;
        let is_new = self.topics.last().is_none_or(|(last, _)| *last < id);
        self.topics.push((id, TopicBuilder { topic: Box::new(topic), row }));
        check(is_new && id < self.meta.next_topic, Inconsistency::Topic(id))
    }

    fn topic_builder(&mut self, id: TopicId) -> Result<&mut TopicBuilder, Inconsistency> {
        let index = self.topics.binary_search_by_key(&id, |(id, _)| *id).ok();
        index.and_then(|index| self.topics.get_mut(index)).map(|(_, builder)| builder).ok_or(Inconsistency::Orphan(id))
    }

    fn message(&mut self, id: TopicId, message: &Message) -> Result<(), Inconsistency> {
        let TopicBuilder { topic, row } = self.topic_builder(id)?;
        if message.position <= topic.evicted.position {
            return Ok(());
        }
        if message.seq != topic.next_seq() || message.seq >= row.next_seq || message.position <= topic.last_position {
            return Err(Inconsistency::Messages(id));
        }
        topic.retain(MessageMeta::of(message));
        Ok(())
    }

    fn key(&mut self, id: TopicId, number: u64, record: IdempotencyRecord) -> Result<(), Inconsistency> {
        let TopicBuilder { topic, row } = self.topic_builder(id)?;
        if number < row.first_key {
            return Ok(());
        }
        check(number == topic.keys.retained().end && number < row.next_key, Inconsistency::Keys(id))?;
        topic.keys.restore(record);
        Ok(())
    }

    fn member(&mut self, number: u64, row: MemberRow) -> Result<(), Inconsistency> {
        let has_topic = match &row.topic {
            TopicRef::Existing(id) => self.topic_builder(*id).is_ok_and(|rebuilt| rebuilt.row.presence),
            TopicRef::Missing(_) => self.format >= FormatVersion::MISSING_TOPICS,
        };
        check(self.presence.restore(number, row) && has_topic, Inconsistency::Presence)
    }

    /// Checks that no row is missing.
    pub(crate) fn finish(self) -> Result<Machine, Inconsistency> {
        let Self {
            format,
            meta,
            policy_count,
            topics: rebuilt,
            settings: _,
            tombstones,
            access,
            presence,
            policies,
            outbox,
            webhook,
        } = self;
        let mut topics = Vec::with_capacity(rebuilt.len());
        let mut bytes = 0;
        for (id, TopicBuilder { mut topic, row }) in rebuilt {
            topic.retained.sort_by_key(|meta| meta.position);
            topic.block_sums.update(&topic.retained);
            bytes += topic.bytes;
            let messages_match = topic.next_seq() == row.next_seq
                && topic.bytes == row.bytes
                && topic.digest == row.messages_digest
                && topic.last_position == row.last_position
                && row.last_position <= meta.position;
            check(messages_match, Inconsistency::Messages(id))?;
            let keys_match = topic.keys.retained().end == row.next_key && topic.keys.digest() == row.keys_digest;
            check(keys_match, Inconsistency::Keys(id))?;
            topics.push((id, topic));
        }
        let topics = TopicMap::restore(meta.next_topic, BTreeMap::from_iter(topics)).map_err(Inconsistency::Topic)?;
        let (found, expected) = (topics.len() as u64, meta.topics);
        check(found == expected, Inconsistency::Topics { found, expected })?;
        check(tombstones.rows.len() as u64 == meta.tombstones, Inconsistency::Tombstones)?;
        let access_matches = access.tickets.len() == meta.tickets && access.revocations.len() == meta.revocations;
        check(access_matches, Inconsistency::Access)?;
        check(presence.rows.len() as u64 == meta.members, Inconsistency::Presence)?;
        check(policies.0.len() as u64 == policy_count, Inconsistency::Policies)?;
        Ok(Machine {
            format,
            applied: meta.applied,
            time: meta.time,
            position: meta.position,
            highest_node_id: meta.highest_node_id,
            topics,
            payloads: Payloads::stored_up_to(meta.position, bytes),
            tombstones,
            access: access.restored(),
            presence,
            policies,
            outbox,
            webhook,
            quotas: Quotas::default(),
            window: DedupWindow::default(),
            lost_changes: LostChanges::default(),
            lost_keys: LostKeys::unknown_up_to(meta.time),
            stand_ins: BTreeMap::new(),
            recent_digests: RecentDigests::default(),
        })
    }
}

fn check(holds: bool, otherwise: Inconsistency) -> Result<(), Inconsistency> {
    if holds { Ok(()) } else { Err(otherwise) }
}
