//! Checkpoints: writing the state machine's changed rows (key-value records) to the on-disk store.

use std::sync::Arc;

use serde::Serialize;

use super::row_set::RowSetChanges;
use super::rows::{self, MetaRow, MetaRowExtensions, PackedRowDeletion, PolicyCounters, RowChange, RowKey, TopicRow};
use crate::domain::{LogIndex, Position, Seq};
use crate::state::access::{RevocationItem, TicketItem};
use crate::state::log::codec;
use crate::state::presence::MemberRow;
use crate::state::topics::payloads::Memtable;
use crate::state::topics::policies::PolicyRow;
use crate::state::topics::tombstones::Tombstone;
use crate::state::topics::topic::{Topic, TopicId};
use crate::state::topics::topic_map::TopicChanges;
use crate::state::{FormatVersion, Machine};

/// The disk space that a message needs beyond its own size, if it is alone in its row.
const MESSAGE_OVERHEAD_BYTES: u64 = 60;

/// The difference between the store and the state machine at one moment. Taking it only lists the changed rows;
/// [`Self::changes`] packs the messages while the state machine keeps applying entries.
#[derive(Debug)]
pub(crate) struct Checkpoint {
    format: FormatVersion,
    meta: MetaRow,
    added: MetaRowExtensions,
    topics: TopicChanges,
    /// Which stored messages each topic has evicted.
    evicted: Vec<(TopicId, PackedRowDeletion)>,
    /// The new messages that were still retained when the checkpoint began.
    messages: Arc<Memtable>,
    tombstones: RowSetChanges<Tombstone>,
    tickets: RowSetChanges<TicketItem>,
    revocations: RowSetChanges<RevocationItem>,
    /// Presence: the users who read each topic.
    members: RowSetChanges<Box<MemberRow>>,
    policies: RowSetChanges<PolicyRow>,
}

impl Machine {
    /// Begins a checkpoint. Write all of its [`Checkpoint::changes`] to the store in one commit, then call
    /// [`Self::end_checkpoint`]. `None` if one is in progress.
    ///
    /// It can't be cancelled: if the changes can't be written, the node must restart from the store and the log.
    pub(crate) fn begin_checkpoint(&mut self) -> Option<Checkpoint> {
        let frozen = self.payloads.freeze(self.position)?;

        // If a topic retains no message from before the frozen memtable, all of its stored messages can be deleted.
        let deletion = |topic: &Topic| match topic.kept.oldest() {
            Some(oldest) if frozen.messages.starts_after(oldest.position) => {
                (topic.id, PackedRowDeletion::Before(oldest.position.get()))
            }
            Some(_) | None => (topic.id, PackedRowDeletion::All),
        };

        Some(Checkpoint {
            format: self.format,
            meta: self.meta(),
            added: self.meta_row_extensions(),
            topics: self.topics.take_changes(),
            evicted: frozen.evicted.iter().filter_map(|id| self.topics.by_id(*id)).map(deletion).collect(),
            messages: frozen.messages,
            tombstones: self.tombstones.rows.take_changes(),
            tickets: self.access.tickets.rows.take_changes(),
            revocations: self.access.revocations.rows.take_changes(),
            members: self.presence.rows.take_changes(),
            policies: self.policies.0.take_changes(),
        })
    }

    /// Makes the next checkpoint write the metadata row with this key, or delete it if the state has no such row.
    pub(crate) fn mark_row_changed(&mut self, key: &[u8]) {
        match RowKey::parse(key) {
            Some(RowKey::Topic(id)) => self.topics.mark_changed(id),
            Some(RowKey::Tombstone(number)) => self.tombstones.rows.mark_changed(number),
            Some(RowKey::Ticket(number)) => self.access.tickets.rows.mark_changed(number),
            Some(RowKey::Revocation(number)) => self.access.revocations.rows.mark_changed(number),
            Some(RowKey::Member(number)) => self.presence.rows.mark_changed(number),
            Some(RowKey::Policy(number)) => self.policies.0.mark_changed(number),
            Some(RowKey::Meta | RowKey::Messages(..) | RowKey::IdempotencyKeys(..) | RowKey::Consensus) | None => {}
        }
    }

    /// Ends a checkpoint once it is in the store. The payloads are freed only when `checkpoint` is dropped, which keeps
    /// this call short.
    pub(crate) fn end_checkpoint(&mut self, checkpoint: &Checkpoint) {
        debug_assert!(checkpoint.applied() <= self.applied, "the checkpoint in progress");
        self.payloads.drop_frozen();
    }

    /// Estimates how many rows a checkpoint would write now, not counting idempotency keys.
    pub(crate) fn changed_rows(&self) -> usize {
        let topics = self.topics.changed_rows();
        topics
            + self.payloads.changed_rows(topics)
            + self.tombstones.rows.changed_rows()
            + self.access.changed_rows()
            + self.presence.rows.changed_rows()
            + self.policies.0.changed_rows()
    }

    /// Estimates the disk space of the rows that a checkpoint would write now.
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        self.payloads.changed_bytes()
            + self.payloads.changed_messages() as u64 * MESSAGE_OVERHEAD_BYTES
            + self.topics.changed_bytes()
            + self.tombstones.rows.changed_bytes()
            + self.access.tickets.rows.changed_bytes()
            + self.access.revocations.rows.changed_bytes()
            + self.presence.rows.changed_bytes()
            + self.policies.0.changed_bytes()
    }

    /// Bytes of the new messages that are held in memory until the next checkpoint, including evicted messages that
    /// aren't freed yet.
    pub(crate) fn unstored_message_memory_bytes(&self) -> u64 {
        self.payloads.unstored_message_memory_bytes()
    }

    /// Bytes of the evicted messages that a checkpoint would delete from the store now.
    pub(crate) fn freed_bytes(&self) -> u64 {
        self.payloads.freed_bytes()
    }

    pub(in crate::state) fn meta(&self) -> MetaRow {
        MetaRow {
            applied: self.applied,
            time: self.time,
            position: self.position,
            highest_node_id: self.highest_node_id,
            next_topic: self.topics.next_id(),
            topics: self.topics.len() as u64,
            tombstones: self.tombstones.rows.len() as u64,
            next_tombstone: self.tombstones.rows.next(),
            tombstones_pruned_up_to: self.tombstones.dropped.up_to,
            tickets: self.access.tickets.len(),
            next_ticket: self.access.tickets.rows.next(),
            revocations: self.access.revocations.len(),
            next_revocation: self.access.revocations.rows.next(),
            members: self.presence.rows.len() as u64,
            next_member: self.presence.rows.next(),
            presence_version: self.presence.version,
        }
    }

    pub(super) fn meta_row_extensions(&self) -> MetaRowExtensions {
        let policies = PolicyCounters { count: self.policies.0.len() as u64, next: self.policies.0.next() };
        let summaries = Arc::clone(&self.tombstones.dropped.summaries);
        MetaRowExtensions {
            policies,
            summaries,
            outbox: self.outbox_batch(),
            webhook: self.webhook.cursor,
            limits: self.limits,
            jumps: self.jumps.clone(),
            webhook_topics: self.webhook.topics.clone(),
            user_keys_since: self.user_keys_since,
        }
    }
}

pub(in crate::state) fn encoded_row(topic: &Topic) -> Vec<u8> {
    rows::encode_topic(&row(topic), &topic.lifetime(), &topic.row_extensions())
}

pub(in crate::state) fn row(topic: &Topic) -> TopicRow {
    let seqs = topic.kept.numbers();
    let sums = topic.kept.sums();
    let keys = topic.keys.retained();
    TopicRow {
        name: topic.name.clone(),
        retention: topic.settings.retention,
        presence: topic.settings.presence,
        created_at: topic.created_at,
        predecessor_positions: topic.predecessor_positions(),
        evicted: topic.dropped,
        last_position: topic.last_position(),
        first_seq: Seq::new(seqs.start),
        next_seq: Seq::new(seqs.end),
        bytes: sums.bytes,
        messages_digest: sums.digest,
        first_key: keys.start,
        next_key: keys.end,
        keys_digest: topic.keys.digest(),
        expiry_check_at: topic.expiry_check.at(),
    }
}

impl Checkpoint {
    /// The last log entry that the checkpoint contains.
    pub(crate) fn applied(&self) -> LogIndex {
        self.meta.applied
    }

    /// The row writes and deletions of this checkpoint, produced lazily. The caller must commit them atomically.
    pub(crate) fn changes(&self) -> impl Iterator<Item = RowChange> {
        let meta = put(RowKey::Meta, rows::encode_meta(self.format.get(), &self.meta, &self.added));
        let topics = self.topics.rows.iter().map(|(id, row)| put(RowKey::Topic(*id), row.clone()));
        let evicted = self.evicted.iter().map(|(id, deletion)| deletion.to_row_change(message_row_keys(*id)));
        let keys = self.topics.keys.iter().flat_map(|(id, keys)| {
            let pruned = keys.pruned.map(|deletion| deletion.to_row_change(idempotency_row_keys(*id)));
            pruned
                .into_iter()
                .chain(rows::pack_idempotency_keys(*id, keys.new.iter()).map(|(key, value)| put(key, value)))
        });
        let deleted = self.topics.deleted.iter().flat_map(|id| {
            [
                delete(RowKey::Topic(*id)),
                PackedRowDeletion::All.to_row_change(message_row_keys(*id)),
                PackedRowDeletion::All.to_row_change(idempotency_row_keys(*id)),
            ]
        });
        let messages = self.messages.by_topic().into_iter().flat_map(|(id, messages)| {
            rows::pack_messages(id, messages.into_iter()).map(|(key, value)| put(key, value))
        });

        let tombstones = row_set_changes(&self.tombstones, RowKey::Tombstone);
        let tickets = row_set_changes(&self.tickets, RowKey::Ticket);
        let revocations = row_set_changes(&self.revocations, RowKey::Revocation);
        let members = row_set_changes(&self.members, RowKey::Member);
        let policies = row_set_changes(&self.policies, RowKey::Policy);

        let topic_rows = std::iter::once(meta).chain(topics).chain(evicted).chain(keys).chain(deleted).chain(messages);
        topic_rows.chain(tombstones).chain(tickets).chain(revocations).chain(members).chain(policies)
    }
}

fn message_row_keys(id: TopicId) -> impl Fn(u64) -> RowKey {
    move |position| RowKey::Messages(id, Position::new(position))
}

fn idempotency_row_keys(id: TopicId) -> impl Fn(u64) -> RowKey {
    move |number| RowKey::IdempotencyKeys(id, number)
}

/// Encodes the changes of a [`RowSet`](super::row_set::RowSet).
fn row_set_changes<T: Serialize>(
    changes: &[(u64, Option<T>)],
    key: fn(u64) -> RowKey,
) -> impl Iterator<Item = RowChange> {
    changes.iter().map(move |(number, value)| match value {
        Some(value) => put(key(*number), codec::encode_unversioned(value)),
        None => delete(key(*number)),
    })
}

fn put(key: RowKey, value: Vec<u8>) -> RowChange {
    RowChange::Put { key: key.encode(), value }
}

fn delete(key: RowKey) -> RowChange {
    RowChange::Delete { key: key.encode() }
}
