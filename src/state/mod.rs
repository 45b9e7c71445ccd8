//! The replicated state machine: applies committed log entries to the topics, identically on every node.
//!
//! `Machine::apply` takes an entry of the log. It returns an outcome for each command, for the client that sent
//! it, and the [`Event`]s for subscribers. It is a pure function of the log: no clock, I/O, randomness or iteration
//! over hash maps. Time and the settings that matter come from the entries, and time never runs backwards. A refusal is
//! a result like any other, the same on every node.
//!
//! # Where the data is
//!
//! Everything is in memory, except for the payloads of older messages. Each topic has an index of its retained messages
//! (position, time, size, checksum: 24 bytes each), so that evicting is exact and needs no I/O. Payloads are in
//! *memtables*. New messages go to the current one. [`Machine::begin_checkpoint`] freezes it, its caller writes the
//! rows (key-value records) of the [`Checkpoint`] to the store without blocking `apply`, and
//! [`Machine::end_checkpoint`] drops the frozen payloads. From then on a [`MessageSource`] names the row in the store.
//! Messages that were evicted before the freeze are never written.
//!
//! After a restart, a [`MachineBuilder`] builds the state machine from these rows, and later log entries are applied
//! again. The rows hold everything that affects the future, even the order in which topics are checked for expiry: a
//! restored state machine continues exactly like one that never stopped. After a checkpoint the rows are the canonical
//! bytes of the state; the property tests compare them.
//!
//! # Invariants
//!
//! - Seqs have no gaps, and positions only where they [jump](jumps). Only a new, accepted message uses one.
//! - A topic retains its newest messages, without a gap. So seqs needn't be stored, and a message that alone exceeds
//!   `maxBytes` evicts all messages of its topic and itself. Nodes refuse such a message before proposing it.
//! - Clients never see the evicted messages that a topic holds for the [webhook].
//! - For every cursor, however old, it is known whether its client has missed something: see [`Gap`].
//! - The work for one entry is bounded by its commands and [a budget](topics::expiry::EXPIRY_STEPS_PER_ENTRY_MAX), not by the time that has
//!   passed.
//! - The cost of reading by patterns depends on the topics that match, not on the number of all topics. A [`Search`] or
//!   a [`HistoryScan`] reads in short steps.
//! - The `limits` on presence members, tickets, revocations and Mercure subscriptions are part of the state. At a
//!   limit, the user who holds the most items of that kind has one of them evicted (`holders`). Revocations are never
//!   evicted.
//!
//! This module is *not* the log (`storage`), doesn't wake subscribers (`broker`), and knows nothing of Raft.

mod access;
mod append;
mod apply;
mod holders;
mod jumps;
mod limits;
mod log;
mod machine;
mod multi_topic;
mod outbox;
mod persist;
mod presence;
mod publish;
mod read;
#[cfg(test)]
mod tests;
mod topics;
mod user_keys;
mod webhook;

pub(crate) use access::{REVOCATIONS_MAX, Revocation, TICKETS_MAX, Ticket};
pub(crate) use limits::Limits;
pub(crate) use log::codec::CodecError;
pub(crate) use log::{
    Command, DedupWindow, EncodedCommand, Entry, Event, FormatVersion, Outcome, Published, Quotas, Refusal, Reply,
    serialize_outcomes,
};
pub(crate) use machine::Machine;
pub(crate) use multi_topic::{BatchItem, ItemRefusal, TopicMessages};
pub(crate) use outbox::{OutboxBatch, OutboxRow};
pub(crate) use persist::check::CheckpointSummary;
pub(crate) use persist::checkpoint::Checkpoint;
pub(crate) use persist::digest::{Digest, TopicDigest};
pub(crate) use persist::repair::{DamagedRowContent, MissingMessages, PackedRows, TopicLoss, pack_for_repair};
pub(crate) use persist::restore::{Inconsistency, MachineBuilder, RestoreError, RowCounts};
pub(crate) use persist::salvage::{LostTopic, Salvage};
pub(crate) use persist::{eviction, rows};
pub(crate) use presence::{
    EncodedList, MEMBERS_MAX, MEMBERS_PER_TOPIC_MAX, MemberLimit, PresenceEntry, PresentUser, Roster, RosterChange,
    UserStatus,
};
pub(crate) use read::changes::{ChangeScan, TopicChange};
pub(crate) use read::gap::{Gap, Missed};
pub(crate) use read::history::{HistoryRange, MessageRef, MessageSource, Page, PageLimit};
pub(crate) use read::history_scan::{HistoryScan, HistoryScanContext, HistoryScanResult, WantedMessages};
pub(crate) use read::search::Search;
pub(crate) use read::unread::UnreadMessages;
pub(crate) use topics::TopicInfo;
pub(crate) use topics::policies::PolicyRow;
pub(crate) use topics::tombstones::TOMBSTONES_MAX;
pub(crate) use topics::topic::TopicId;
pub(crate) use topics::unindexed::UnindexedTopics;
pub(crate) use topics::view::View;
pub(crate) use user_keys::UserKeys;
