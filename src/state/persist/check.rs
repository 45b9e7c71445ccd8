//! Checks that rows would [restore](crate::state::MachineBuilder) a state machine, without building it.
//!
//! The rows of topics, messages and idempotency keys are each sorted by topic id, and the topic rows come first. A
//! second cursor over the topic rows therefore allows a merge join with the other two kinds. Memory use stays bounded
//! however many topics and messages there are.

use std::collections::BTreeSet;

use serde::Serialize;

use super::digest::Digest;
use super::name_hashes::NameHashes;
use super::restore::{Inconsistency, RestoreError};
use super::rows::{self, MetaRow, PolicyCounters, RowKey, TopicRow, TopicRowExtensions};
use crate::domain::{LogIndex, Position, Timestamp, lookup_hash};
use crate::state::access::{RevocationItem, TicketItem};
use crate::state::log::codec::{self, CodecError};
use crate::state::presence::{MemberRow, TopicRef};
use crate::state::topics::tombstones::Tombstone;
use crate::state::topics::topic::{MessageMeta, TopicId};
use crate::state::{FormatVersion, Machine};

type RowResult<E> = Result<(Vec<u8>, Vec<u8>), E>;

/// A summary of the state that the checked rows contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckpointSummary {
    pub(crate) applied: LogIndex,
    /// The position of the newest message.
    pub(crate) position: Position,
    pub(crate) time: Timestamp,
    /// The number of topics, as [`Machine::topic_count`] counts them.
    pub(crate) topics: usize,
    /// Retained messages, including those of the Mercure hub.
    pub(crate) messages: u64,
}

impl Machine {
    /// Checks that a [`MachineBuilder`](crate::state::MachineBuilder) would accept `rows`, which must be sorted by key.
    /// `reopen_rows` must return the same rows again, at least up to the last topic row.
    ///
    /// # Errors
    /// Fails whenever the builder would, but may report a different inconsistency.
    pub(crate) fn validate_rows<E, I: Iterator<Item = RowResult<E>>>(
        rows: impl Iterator<Item = RowResult<E>>,
        reopen_rows: impl Fn() -> Result<I, E>,
    ) -> Result<CheckpointSummary, RestoreError<E>> {
        let mut rows = RowCursor::new(rows)?;
        if rows.key != Some(RowKey::Meta) {
            return rows.finish().map(|()| CheckpointSummary::default());
        }

        let (format, meta, added) = rows.decode_and_advance(rows::decode_meta)?;
        let mut topics = TopicRowScanner { meta: &meta, names: NameHashes::new(meta.topics), reopen_rows };
        let MetaRow { applied, position, time, .. } = meta;
        let mut contents = CheckpointSummary { applied, position, time, topics: 0, messages: 0 };

        topics.read(&mut rows, |_, topic, _| {
            contents.topics += usize::from(!topic.name.is_hub());
            Ok(())
        })?;
        topics.read_again(|id, topic, added| {
            ensure(topic.last_position <= position, Inconsistency::Messages(id))?;
            contents.messages += rows.check_messages(id, topic)?.saturating_sub(added.held_messages);
            Ok(())
        })?;
        topics.read_again(|id, topic, _| rows.check_keys(id, topic))?;
        let mut with_members = rows.check_row_sets(format, &meta, added.policies)?;
        rows.finish()?;

        if !with_members.is_empty() {
            topics.read_again(|id, topic, _| {
                ensure(!with_members.remove(&id) || topic.presence, Inconsistency::Presence)
            })?;
            ensure(with_members.is_empty(), Inconsistency::Presence)?;
        }

        // The search for duplicate names may need more passes than the checks above have made.
        while !topics.names.is_done() {
            topics.read_again(|_, _, _| Ok(()))?;
        }
        Ok(contents)
    }
}

/// Makes passes over all topic rows. Each pass also checks one partition of the names for duplicates.
struct TopicRowScanner<'a, F> {
    meta: &'a MetaRow,
    names: NameHashes,
    reopen_rows: F,
}

impl<E, I: Iterator<Item = RowResult<E>>, F: Fn() -> Result<I, E>> TopicRowScanner<'_, F> {
    fn read(
        &mut self,
        rows: &mut RowCursor<impl Iterator<Item = RowResult<E>>>,
        mut visit: impl FnMut(TopicId, &TopicRow, &TopicRowExtensions) -> Result<(), RestoreError<E>>,
    ) -> Result<(), RestoreError<E>> {
        let expected = self.meta.topics;
        let mut found = 0;
        while let Some(RowKey::Topic(id)) = rows.key {
            let (topic, _, added) = rows.decode_and_advance(rows::decode_topic)?;
            found += 1;

            // Names beyond the expected count are not checked for duplicates, which keeps memory bounded. The wrong
            // count is reported below.
            let is_unique = found > expected || self.names.add(&topic.name);
            ensure(is_unique && id < self.meta.next_topic, Inconsistency::Topic(id))?;
            visit(id, &topic, &added)?;
        }

        self.names.end_pass();
        ensure(found == expected, Inconsistency::Topics { found, expected })
    }

    fn read_again(
        &mut self,
        visit: impl FnMut(TopicId, &TopicRow, &TopicRowExtensions) -> Result<(), RestoreError<E>>,
    ) -> Result<(), RestoreError<E>> {
        let mut rows = RowCursor::new((self.reopen_rows)().map_err(RestoreError::Read)?)?;
        rows.decode_and_advance(rows::decode_meta)?;
        self.read(&mut rows, visit)
    }
}

/// An iterator over rows that exposes the current row.
struct RowCursor<I> {
    /// The current row's parsed key, or `None` after the last row.
    key: Option<RowKey>,
    row: (Vec<u8>, Vec<u8>),
    rest: I,
}

impl<E, I: Iterator<Item = RowResult<E>>> RowCursor<I> {
    fn new(rows: I) -> Result<Self, RestoreError<E>> {
        let mut cursor = Self { key: None, row: Default::default(), rest: rows };
        cursor.advance()?;
        Ok(cursor)
    }

    /// Checks a topic's messages against its row, and returns how many it keeps.
    fn check_messages(&mut self, id: TopicId, topic: &TopicRow) -> Result<u64, RestoreError<E>> {
        let mut seqs = topic.first_seq.get()..topic.next_seq.get();
        let mut last_position = topic.evicted.position;
        let mut bytes = 0;
        let mut digest = Digest::default();

        while let Some(RowKey::Messages(owner, first)) = self.key
            && owner <= id
        {
            ensure(owner == id, Inconsistency::Orphan(owner))?;
            let messages = self.decode_and_advance(|row| rows::unpack_messages(&topic.name, first, row))?;
            for message in messages.iter().filter(|message| message.position > topic.evicted.position) {
                let is_next = seqs.next() == Some(message.seq.get()) && message.position > last_position;
                ensure(is_next, Inconsistency::Messages(id))?;
                let meta = MessageMeta::of(message);
                last_position = message.position;
                bytes += meta.size_bytes();
                digest.add(meta.digest());
            }
        }

        let matches = (last_position, bytes, digest) == (topic.last_position, topic.bytes, topic.messages_digest);
        ensure(matches && seqs.start == seqs.end, Inconsistency::Messages(id))?;
        Ok(topic.next_seq.get() - topic.first_seq.get())
    }

    fn check_keys(&mut self, id: TopicId, topic: &TopicRow) -> Result<(), RestoreError<E>> {
        if let Some(RowKey::Messages(owner, _)) = self.key {
            return Err(Inconsistency::Orphan(owner).into());
        }

        let mut numbers = topic.first_key..topic.next_key;
        let mut digest = Digest::default();
        while let Some(RowKey::IdempotencyKeys(owner, first)) = self.key
            && owner <= id
        {
            ensure(owner == id, Inconsistency::Orphan(owner))?;
            let records = self.decode_and_advance(|row| rows::unpack_idempotency_keys(first, row))?;
            for (number, record) in records.iter().filter(|(number, _)| *number >= topic.first_key) {
                ensure(numbers.next() == Some(*number), Inconsistency::Keys(id))?;
                digest.add(record.digest());
            }
        }

        ensure(digest == topic.keys_digest && numbers.start == numbers.end, Inconsistency::Keys(id))
    }

    /// Checks the metadata rows that follow the idempotency keys. Returns the topics that have members.
    fn check_row_sets(
        &mut self,
        format: FormatVersion,
        meta: &MetaRow,
        policies: PolicyCounters,
    ) -> Result<BTreeSet<TopicId>, RestoreError<E>> {
        let mut tombstones = RowSetCheck::new(meta.tombstones, meta.next_tombstone, Inconsistency::Tombstones);
        let mut tickets = RowSetCheck::new(meta.tickets, meta.next_ticket, Inconsistency::Access);
        let mut revocations = RowSetCheck::new(meta.revocations, meta.next_revocation, Inconsistency::Access);
        let mut members = RowSetCheck::new(meta.members, meta.next_member, Inconsistency::Presence);
        let mut policies = RowSetCheck::new(policies.count, policies.next, Inconsistency::Policies);
        let mut with_members = BTreeSet::new();

        while let Some(key) = self.key {
            match key {
                RowKey::Meta => return Err(Inconsistency::Meta.into()),
                RowKey::Topic(id) => return Err(Inconsistency::Topic(id).into()),
                RowKey::Messages(id, _) | RowKey::IdempotencyKeys(id, _) => {
                    return Err(Inconsistency::Orphan(id).into());
                }
                RowKey::Tombstone(number) => {
                    tombstones.add(number, &self.decode_and_advance(Tombstone::decode)?.name)?;
                }
                RowKey::Ticket(number) => {
                    let ticket: TicketItem = self.decode_and_advance(codec::decode_unversioned)?;
                    tickets.add(number, &ticket.key)?;
                }
                RowKey::Revocation(number) => {
                    let revocation: RevocationItem = self.decode_and_advance(codec::decode_unversioned)?;
                    revocations.add(number, &revocation.key)?;
                }
                RowKey::Member(number) => {
                    let member = self.decode_and_advance(MemberRow::decode)?;
                    members.add(number, &(&member.topic, &member.user))?;
                    ensure(!member.nodes.as_slice().is_empty(), Inconsistency::Presence)?;
                    if let TopicRef::Existing(id) = member.topic {
                        with_members.insert(id);
                    } else {
                        ensure(format >= FormatVersion::V10, Inconsistency::Presence)?;
                    }
                }
                RowKey::Policy(number) => {
                    policies.add(number, &self.decode_and_advance(rows::decode_policy)?.pattern)?;
                }
                RowKey::Consensus => break,
            }
        }

        for row_set in [tombstones, tickets, revocations, members, policies] {
            row_set.finish()?;
        }
        Ok(with_members)
    }

    /// Checks that only Raft's rows remain. They are the only rows that may exist without a [`MetaRow`].
    fn finish(mut self) -> Result<(), RestoreError<E>> {
        while self.key == Some(RowKey::Consensus) {
            self.advance()?;
        }
        if self.key.is_some() { Err(RestoreError::MetaMissing) } else { Ok(()) }
    }

    /// Decodes the row, and goes to the next one.
    fn decode_and_advance<T>(
        &mut self,
        decode: impl FnOnce(&[u8]) -> Result<T, CodecError>,
    ) -> Result<T, RestoreError<E>> {
        let (key, value) = &self.row;
        let decoded = decode(value).map_err(|source| RestoreError::Row { key: key.clone(), source })?;
        self.advance()?;
        Ok(decoded)
    }

    fn advance(&mut self) -> Result<(), RestoreError<E>> {
        self.key = None;
        if let Some((key, value)) = self.rest.next().transpose().map_err(RestoreError::Read)? {
            self.key = Some(RowKey::parse(&key).ok_or_else(|| RestoreError::UnknownKey { key: key.clone() })?);
            self.row = (key, value);
        }
        Ok(())
    }
}

/// Checks the rows of one [`RowSet`](super::row_set::RowSet) without keeping them, since they can take hundreds of
/// megabytes.
struct RowSetCheck {
    expected_rows: u64,
    next_row_id: u64,
    /// A 128-bit hash of each row's unique key. Collisions are negligible at that size.
    key_hashes: BTreeSet<[u64; 2]>,
    error_on_mismatch: Inconsistency,
}

impl RowSetCheck {
    fn new(expected_rows: u64, next_row_id: u64, error_on_mismatch: Inconsistency) -> Self {
        Self { expected_rows, next_row_id, key_hashes: BTreeSet::new(), error_on_mismatch }
    }

    /// Records a row. Fails if another row has the same `key`, or if `number` was never assigned.
    fn add<E>(&mut self, number: u64, key: &impl Serialize) -> Result<(), RestoreError<E>> {
        let key = codec::encode_unversioned(key);
        let is_unique = self.key_hashes.insert([0, 1].map(|half| lookup_hash((half, &key))));
        ensure(is_unique && number < self.next_row_id, self.error_on_mismatch)
    }

    fn finish<E>(self) -> Result<(), RestoreError<E>> {
        ensure(self.key_hashes.len() as u64 == self.expected_rows, self.error_on_mismatch)
    }
}

fn ensure<E>(holds: bool, otherwise: Inconsistency) -> Result<(), RestoreError<E>> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}
