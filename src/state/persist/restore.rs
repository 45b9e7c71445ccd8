//! Restoring the state machine from the rows (key-value records) of its last checkpoint.

use std::collections::BTreeMap;
use std::sync::Arc;

use thiserror::Error;

use super::digest::{self, RecentDigests};
use super::rows::{self, MetaRow, MetaRowExtensions, PackedKey, PolicyCounters, RowKey};
use super::topics_builder::TopicsBuilder;
use crate::domain::Timestamp;
use crate::state::access::Access;
use crate::state::jumps::Jumps;
use crate::state::log::codec::{self, CodecError};
use crate::state::presence::{MemberRow, Presence, TopicRef, UnloggedPresenceChanges};
use crate::state::read::timeline::Timeline;
use crate::state::topics::deleted_message_times::DeletedMessageTimes;
use crate::state::topics::dropped_tombstones::DroppedTombstones;
use crate::state::topics::emptied_topics::EmptiedTopics;
use crate::state::topics::key_deletion_times::KeyDeletionTimes;
use crate::state::topics::payloads::Payloads;
use crate::state::topics::policies::Policies;
use crate::state::topics::tombstones::{Tombstone, Tombstones};
use crate::state::topics::topic::{MessageMeta, TopicId};
use crate::state::topics::unindexed::UnindexedTopics;
use crate::state::webhook::Webhook;
use crate::state::{DedupWindow, FormatVersion, Limits, Machine, OutboxBatch, Quotas};

/// Why the state machine can't be restored. The store is damaged, or was written by another version.
#[derive(Debug, Error)]
pub(crate) enum RestoreError<E> {
    #[error("the rows can't be read")]
    Read(#[source] E),
    /// The checkpoint's first row, which holds the format version and the state's counters, is missing.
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
pub(crate) enum Inconsistency {
    /// The metadata row isn't the first, or exists twice.
    #[error("there is more than one metadata row")]
    Meta,
    #[error("there are {found} topics instead of {expected}")]
    Topics { found: u64, expected: u64 },
    /// A topic's id or name is used twice, or its id was never assigned.
    #[error("topic {0} conflicts with another, or was never created")]
    Topic(TopicId),
    /// There are messages or idempotency keys, but no topic.
    #[error("the row of topic {0} is missing")]
    Orphan(TopicId),
    #[error("the messages of topic {0} don't match its row")]
    Messages(TopicId),
    #[error("the idempotency keys of topic {0} don't match its row")]
    Keys(TopicId),
    /// The number of tombstones is wrong, or two of them conflict.
    #[error("the tombstones don't match the metadata row")]
    Tombstones,
    /// The number of tickets or revocations is wrong, or two of them conflict.
    #[error("the tickets and revocations don't match the metadata row")]
    Access,
    /// The number of presence members is wrong, two of them conflict, or a member is invalid: for example, its topic
    /// has no row or has presence off, or it names a missing topic in a data format that doesn't allow that.
    #[error("the members of topics don't match the metadata row")]
    Presence,
    /// The number of policies is wrong, or two of them conflict.
    #[error("the policies don't match the metadata row")]
    Policies,
}

impl<E> From<Inconsistency> for RestoreError<E> {
    fn from(inconsistency: Inconsistency) -> Self {
        Self::Contradiction(inconsistency)
    }
}

impl Machine {
    pub(crate) fn row_counts(&self) -> RowCounts {
        let MetaRow { time, topics, revocations, .. } = self.meta();
        RowCounts { time, topics, revocations, policies: self.policies.0.len() as u64 }
    }

    /// Removes and returns all topics, so that a [restore](MachineBuilder::reusing) can reuse their memory.
    pub(crate) fn take_topics(&mut self) -> UnindexedTopics {
        self.topics.take()
    }
}

/// A state's cluster time, and its row counts for the kinds of rows whose loss is reported to the operator.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowCounts {
    pub(crate) time: Timestamp,
    pub(crate) topics: u64,
    pub(crate) revocations: u64,
    pub(crate) policies: u64,
}

/// Builds a state machine from the rows of a checkpoint.
#[derive(Debug)]
pub(crate) struct MachineBuilder {
    has_meta: bool,
    format: FormatVersion,
    pub(super) meta: MetaRow,
    pub(super) policy_count: u64,
    pub(super) topics: TopicsBuilder,
    tombstones: Tombstones,
    access: Access,
    presence: Presence,
    policies: Policies,
    outbox: Arc<OutboxBatch>,
    webhook: Webhook,
    pub(super) jumps: Jumps,
    user_keys_since: Option<Timestamp>,
    limits: Limits,
}

impl MachineBuilder {
    /// Creates a builder that reuses the memory of an earlier state's topics. If it gets no rows, it builds an empty
    /// state machine.
    pub(crate) fn reusing(topics: UnindexedTopics) -> Self {
        let empty = Machine::new();
        let new = Self::new(empty.format, empty.meta(), empty.meta_row_extensions(), TopicsBuilder::reusing(topics));
        Self { has_meta: false, ..new }
    }

    /// Adds a row. Rows must be added in key order. A row of messages may be replaced by its
    /// [summary](Self::add_row_summary).
    pub(crate) fn add_row<E>(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError<E>> {
        let damaged = |source| RestoreError::Row { key: key.to_vec(), source };
        match RowKey::parse(key).ok_or_else(|| RestoreError::UnknownKey { key: key.to_vec() })? {
            RowKey::Consensus => {}
            RowKey::Meta => {
                check(!self.has_meta, Inconsistency::Meta)?;
                let (format, meta, added) = rows::decode_meta(value).map_err(damaged)?;
                *self = Self::new(format, meta, added, std::mem::take(&mut self.topics));
            }
            _ if !self.has_meta => return Err(RestoreError::MetaMissing),
            RowKey::Topic(id) => {
                let (row, lifetime, added) = rows::decode_topic(value).map_err(damaged)?;
                self.topics.add_topic(id, row, lifetime, added, digest::of_topic_row(value))?;
            }
            RowKey::Messages(id, first) => {
                for message in rows::unpack_messages(&self.topics.get(id)?.name, first, value).map_err(damaged)? {
                    self.topics.add_message(id, &message)?;
                }
            }
            RowKey::IdempotencyKeys(id, first) => {
                for (number, record) in rows::unpack_idempotency_keys(first, value).map_err(damaged)? {
                    self.topics.add_idempotency_key(id, number, record)?;
                }
            }
            RowKey::Tombstone(number) => {
                let row = Tombstone::decode(value).map_err(damaged)?;
                check(self.tombstones.restore(number, row), Inconsistency::Tombstones)?;
            }
            RowKey::Ticket(number) => {
                let row = codec::decode_unversioned(value).map_err(damaged)?;
                check(self.access.tickets.restore(number, row), Inconsistency::Access)?;
            }
            RowKey::Revocation(number) => {
                let row = codec::decode_unversioned(value).map_err(damaged)?;
                check(self.access.revocations.restore(number, row), Inconsistency::Access)?;
            }
            RowKey::Member(number) => self.add_member(number, MemberRow::decode(value).map_err(damaged)?)?,
            RowKey::Policy(number) => {
                let row = rows::decode_policy(value).map_err(damaged)?;
                check(self.policies.restore(number, row), Inconsistency::Policies)?;
            }
        }
        Ok(())
    }

    /// Adds a packed row's messages to their topic's index, from the row's [summary](rows::encode_message_index)
    /// instead of its payloads. Summaries may come in any order.
    pub(crate) fn add_row_summary<E>(&mut self, key: &PackedKey, mut summary: &[u8]) -> Result<(), RestoreError<E>> {
        let Some(RowKey::Messages(id, _)) = RowKey::parse(key) else { return Ok(()) };
        let topic = self.topics.get(id)?;
        while !summary.is_empty() {
            let (meta, rest) = codec::take::<MessageMeta>(summary)
                .map_err(|source| RestoreError::Row { key: key.to_vec(), source })?;
            summary = rest;
            if meta.position > topic.dropped.position {
                topic.kept.push(meta);
            }
        }
        Ok(())
    }

    fn new(format: FormatVersion, meta: MetaRow, added: MetaRowExtensions, topics: TopicsBuilder) -> Self {
        let MetaRowExtensions { policies, summaries, outbox, webhook, limits, jumps, webhook_topics, user_keys_since } =
            added;
        let dropped = DroppedTombstones { up_to: meta.tombstones_pruned_up_to, summaries };
        let tombstones = Tombstones::new(meta.next_tombstone, dropped, meta.position);
        let access = Access::starting_at(meta.next_ticket, meta.next_revocation);
        let presence = Presence::starting_at(meta.next_member, meta.presence_version);
        let PolicyCounters { count: policy_count, next } = policies;
        let policies = Policies::starting_at(next);

        Self {
            has_meta: true,
            format,
            meta,
            policy_count,
            topics,
            tombstones,
            access,
            presence,
            policies,
            outbox,
            webhook: Webhook { topics: webhook_topics, cursor: webhook },
            jumps,
            user_keys_since,
            limits,
        }
    }

    fn add_member(&mut self, number: u64, row: MemberRow) -> Result<(), Inconsistency> {
        let (has_topic, is_hub_subscription) = match &row.topic {
            TopicRef::Existing(id) => {
                self.topics.get(*id).map(|topic| (topic.settings.presence, topic.name.is_hub())).unwrap_or_default()
            }
            TopicRef::Missing(_) => (self.format >= FormatVersion::V10, false),
        };
        check(self.presence.restore(number, row, is_hub_subscription) && has_topic, Inconsistency::Presence)
    }

    /// The time and the row counts that the [`MetaRow`] records.
    pub(crate) fn row_counts(&self) -> RowCounts {
        let MetaRow { time, topics, revocations, .. } = self.meta;
        RowCounts { time, topics, revocations, policies: self.policy_count }
    }

    /// Sets the expected row counts to the numbers of rows added so far, so that missing rows don't fail the restore.
    /// `topics` is the number of topic rows.
    pub(super) fn accept_current_row_counts(&mut self, topics: usize) {
        self.meta.topics = topics as u64;
        self.meta.tombstones = self.tombstones.rows.len() as u64;
        self.meta.tickets = self.access.tickets.len();
        self.meta.revocations = self.access.revocations.len();
        self.meta.members = self.presence.rows.len() as u64;
        self.policy_count = self.policies.0.len() as u64;
    }

    /// Checks that no row is missing, and returns the state machine.
    pub(crate) fn finish(self) -> Result<Machine, Inconsistency> {
        let Self {
            has_meta: _,
            format,
            meta,
            policy_count,
            topics,
            tombstones,
            access,
            presence,
            policies,
            outbox,
            webhook,
            jumps,
            user_keys_since,
            limits,
        } = self;

        let (topics, bytes) = topics.finish(&meta)?;
        let found = topics.len() as u64;
        let expected = meta.topics;
        check(found == expected, Inconsistency::Topics { found, expected })?;
        check(tombstones.rows.len() as u64 == meta.tombstones, Inconsistency::Tombstones)?;
        let access_matches = access.tickets.len() == meta.tickets && access.revocations.len() == meta.revocations;
        check(access_matches, Inconsistency::Access)?;
        check(presence.rows.len() as u64 == meta.members, Inconsistency::Presence)?;
        check(policies.0.len() as u64 == policy_count, Inconsistency::Policies)?;

        let mut timeline = Timeline::default();
        for topic in topics.all() {
            let position = topic.last_position();
            timeline.add(topic.published_at(), position, jumps.messages_up_to(position));
        }

        let mut machine = Machine {
            format,
            applied: meta.applied,
            time: meta.time,
            position: meta.position,
            highest_node_id: meta.highest_node_id,
            topics,
            payloads: Payloads::stored_up_to(meta.position, bytes),
            tombstones,
            access: access.finish_restore(),
            presence,
            policies,
            outbox,
            webhook,
            jumps,
            user_keys_since,
            limits,
            quotas: Quotas::default(),
            dedup_window: DedupWindow::default(),
            unlogged_presence_changes: UnloggedPresenceChanges::default(),
            key_deletion_times: KeyDeletionTimes::unknown_up_to(meta.time),
            deleted_message_times: DeletedMessageTimes::unknown_up_to(meta.time, meta.position),
            emptied_topics: EmptiedTopics::unknown_up_to(meta.time, meta.position),
            timeline,
            restored_checkpoint_index: meta.applied,
            placeholders: BTreeMap::new(),
            lost_topics: Vec::new(),
            recent_digests: RecentDigests::default(),
        };
        machine.index_large_rosters();
        machine.correct_deleted_topic_positions();
        Ok(machine)
    }
}

pub(super) fn check(holds: bool, otherwise: Inconsistency) -> Result<(), Inconsistency> {
    if holds { Ok(()) } else { Err(otherwise) }
}
