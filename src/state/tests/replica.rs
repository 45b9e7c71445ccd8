//! A state machine with a checkpoint store and a log, as in a node.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;

use super::inspection::message_row;
use crate::domain::{LogIndex, Message};
use crate::state::log::{Entry, Outcome};
use crate::state::persist::rows::{self, RowChange, RowKey, TopicRow};
use crate::state::{Checkpoint, Event, Machine, MachineBuilder, MessageSource, RestoreError};

/// The key-value records of the checkpoint store.
pub(super) type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) fn restore(rows: Rows) -> Result<Machine, RestoreError<Infallible>> {
    Machine::restore(rows.into_iter().map(Ok))
}

/// As when a snapshot is installed.
pub(super) fn restore_over(machine: &mut Machine, rows: &Rows) {
    let mut builder = MachineBuilder::reusing(machine.take_topics());
    rows.iter()
        .try_for_each(|(key, value)| builder.add_row::<Infallible>(key, value))
        .expect("the rows of a checkpoint");
    *machine = builder.finish().expect("the rows of a checkpoint");
}

/// Everything that a machine derives from its rows, as text. It must not depend on whether the machine was restored.
pub(super) fn indexes(machine: &Machine) -> [String; 5] {
    [
        format!("topics: {:?}", machine.topics.indexes()),
        format!("tombstones: {:?}", machine.tombstones.indexes()),
        format!("tickets: {:?}", machine.access.tickets.indexes()),
        format!("revocations: {:?}", machine.access.revocations.indexes()),
        format!("presence: {:?}", machine.presence.indexes()),
    ]
}

#[derive(Default)]
pub(super) struct Replica {
    pub(super) machine: Machine,
    pub(super) rows: Rows,
    log: Vec<Bytes>,
    /// The indexes in `log` at which a Raft term begins.
    term_starts: BTreeSet<usize>,
    checkpoint: Option<Checkpoint>,
}

impl Replica {
    /// Appends an entry to the log, encoded and decoded, and applies it.
    pub(super) fn apply(&mut self, entry: &Entry) -> (Vec<Outcome>, Vec<Event>) {
        self.apply_encoded(entry.encode())
    }

    pub(super) fn apply_encoded(&mut self, entry: Bytes) -> (Vec<Outcome>, Vec<Event>) {
        self.log.push(entry);
        self.replay(self.log.len() - 1)
    }

    /// Makes the next entry the first of a Raft term.
    pub(super) fn begin_term(&mut self) {
        self.term_starts.insert(self.log.len());
    }

    fn replay(&mut self, at: usize) -> (Vec<Outcome>, Vec<Event>) {
        if self.term_starts.contains(&at) {
            self.machine.request_jump();
        }

        let mut events = Vec::new();
        let index = LogIndex::new(at as u64 + 1);
        let entry = Entry::decode(&self.log[at]).expect("an encoded entry can be decoded");
        let outcomes = self.machine.apply(index, entry, &mut events);
        (outcomes, events)
    }

    pub(super) fn checkpoint(&mut self) {
        self.begin_checkpoint();
        self.end_checkpoint();
    }

    pub(super) fn begin_checkpoint(&mut self) {
        self.checkpoint = self.machine.begin_checkpoint().or(self.checkpoint.take());
    }

    pub(super) fn end_checkpoint(&mut self) {
        let Some(checkpoint) = self.checkpoint.take() else { return };
        let before = self.rows.clone();
        for change in checkpoint.changes() {
            match change {
                RowChange::Put { key, value } => drop(self.rows.insert(key, value)),
                RowChange::Delete { key } => drop(self.rows.remove(&key)),
                RowChange::DeleteRange { keys, keep_last } => {
                    let mut range = before.range(keys);
                    if keep_last {
                        range.next_back();
                    }
                    range.for_each(|(key, _)| drop(self.rows.remove(key)));
                }
            }
        }
        self.machine.end_checkpoint(&checkpoint);
    }

    /// Crashes, then restarts from the store and the log.
    pub(super) fn restart(&mut self) {
        self.checkpoint = None;
        restore_over(&mut self.machine, &self.rows);
        for at in usize::try_from(self.machine.applied().get()).expect("a short log")..self.log.len() {
            self.replay(at);
        }
    }

    /// The rows, split into one per record, so that comparisons don't depend on how records were packed. Fails
    /// if a row holds nothing that is still needed.
    pub(super) fn records(&self) -> Rows {
        let topic = |id| -> TopicRow {
            rows::decode_topic(&self.rows[&RowKey::Topic(id).encode()]).expect("the row of a topic").0
        };
        let mut all = Rows::new();
        for (key, value) in &self.rows {
            let before = all.len();
            match RowKey::parse(key).expect("a key") {
                RowKey::Messages(id, _) => {
                    let TopicRow { name, evicted, .. } = topic(id);
                    let mut messages = rows::decode_messages(&name, key, value).expect("a row of messages");
                    messages.retain(|message| message.position > evicted.position);
                    for message in messages {
                        all.insert(RowKey::Messages(id, message.position).encode(), format!("{message:?}").into());
                    }
                }
                RowKey::IdempotencyKeys(id, first) => {
                    let mut records = rows::unpack_idempotency_keys(first, value).expect("a row of idempotency keys");
                    records.retain(|(number, _)| *number >= topic(id).first_key);
                    for (number, record) in records {
                        all.insert(RowKey::IdempotencyKeys(id, number).encode(), format!("{record:?}").into());
                    }
                }
                _ => drop(all.insert(key.clone(), value.clone())),
            }
            assert_ne!(all.len(), before, "nothing in {key:?} is needed");
        }
        all
    }

    /// Fetches a message from memory, or from the store by its position.
    pub(super) fn fetch(&self, source: &MessageSource) -> Arc<Message> {
        match source {
            MessageSource::Memory(message) => Arc::clone(message),
            MessageSource::Stored { topic, name, position } => {
                let row = self.rows.range(message_row(*topic, *position)).next_back();
                let (key, value) = row.expect("a retained message is in the store");
                let messages = rows::decode_messages(name, key, value).expect("a row of messages");
                let found = messages.into_iter().find(|message| message.position == *position);
                Arc::new(found.expect("a retained message is in the store"))
            }
        }
    }
}
