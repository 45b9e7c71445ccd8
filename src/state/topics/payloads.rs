//! The payloads of messages that are not in the checkpoint store yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::topic::{MessageMeta, TopicId};
use crate::domain::{Message, Position};
use crate::state::persist::packing;

/// The kept messages that were published between two checkpoints. Their positions are consecutive between
/// [jumps](crate::state::jumps), so they serve as indexes.
#[derive(Debug, Default)]
pub(in crate::state) struct Memtable {
    /// The last position before this memtable.
    preceding_position: Position,
    by_position: Vec<Option<(TopicId, Arc<Message>)>>,
    /// The first position and the first index of each run of consecutive positions.
    runs: Vec<(Position, usize)>,
    messages: usize,
    bytes: u64,
    /// For each topic, the position up to which messages were evicted in bulk. These messages remain in `by_position`.
    bulk_evicted_up_to: BTreeMap<TopicId, Position>,
    /// The size of the messages that are marked as evicted, but stay in memory until the next checkpoint.
    bulk_evicted_bytes: u64,
}

impl Memtable {
    fn starting_after(preceding_position: Position) -> Self {
        Self { preceding_position, ..Self::default() }
    }

    /// The messages by topic, in order.
    pub(in crate::state) fn by_topic(&self) -> BTreeMap<TopicId, Vec<&Message>> {
        let mut topics: BTreeMap<_, Vec<&Message>> = BTreeMap::new();
        for (topic, message) in self.by_position.iter().flatten() {
            if self.bulk_evicted_up_to.get(topic).is_none_or(|evicted| message.position > *evicted) {
                topics.entry(*topic).or_default().push(message);
            }
        }
        topics
    }

    pub(in crate::state) fn starts_after(&self, position: Position) -> bool {
        position <= self.preceding_position
    }

    fn index(&self, position: Position) -> Option<usize> {
        let run = self.runs.partition_point(|(first, _)| *first <= position).checked_sub(1)?;
        let (first_position, first_index) = self.runs.get(run)?;
        usize::try_from(position.get() - first_position.get()).ok()?.checked_add(*first_index)
    }

    fn get(&self, position: Position) -> Option<&Arc<Message>> {
        let (_, message) = self.by_position.get(self.index(position)?)?.as_ref()?;
        // A skipped position has the index of a message in the next run.
        (message.position == position).then_some(message)
    }

    fn push(&mut self, topic: TopicId, message: Arc<Message>) {
        if self.index(message.position) != Some(self.by_position.len()) {
            self.runs.push((message.position, self.by_position.len()));
        }
        self.messages += 1;
        self.bytes += message.size_bytes() as u64;
        self.by_position.push(Some((topic, message)));
    }

    /// Takes a message out, without reading it. `None` if it belongs to an older memtable.
    fn remove(&mut self, meta: &MessageMeta) -> Option<Arc<Message>> {
        let index = self.index(meta.position)?;
        let (_, message) = self.by_position.get_mut(index)?.take()?;
        self.messages -= 1;
        self.bytes -= meta.size_bytes();
        Some(message)
    }
}

/// The payloads of retained messages: in the current memtable, in the frozen one while a checkpoint writes it, or else
/// only in the store.
#[derive(Debug, Default)]
pub(in crate::state) struct Payloads {
    current: Memtable,
    frozen: Option<Arc<Memtable>>,
    /// Topics with evicted messages that are in the store, or in the checkpoint in progress.
    topics_with_evictions: BTreeSet<TopicId>,
    /// The size of the evicted messages that the next checkpoint will delete from the store.
    freed_bytes: u64,
    /// The size of all kept messages, including those that are held for the webhook.
    kept_bytes: u64,
    evictions: u64,
}

/// The changes for a checkpoint to write.
#[derive(Debug)]
pub(in crate::state) struct FrozenPayloads {
    /// The new messages that were still retained when the memtable was frozen.
    pub(in crate::state) messages: Arc<Memtable>,
    /// Topics with evicted messages that are in the store.
    pub(in crate::state) evicted: BTreeSet<TopicId>,
}

impl Payloads {
    /// Creates the payloads of a restored state machine, whose messages up to `position` are all in the store.
    pub(in crate::state) fn stored_up_to(position: Position, kept_bytes: u64) -> Self {
        Self { current: Memtable::starting_after(position), kept_bytes, ..Self::default() }
    }

    pub(in crate::state) fn push(&mut self, topic: TopicId, message: Arc<Message>) {
        self.kept_bytes += message.size_bytes() as u64;
        self.current.push(topic, message);
    }

    pub(super) fn count_evictions(&mut self, messages: u64) {
        self.evictions += messages;
    }

    pub(super) fn remove(&mut self, topic: TopicId, meta: &MessageMeta) {
        if self.current.remove(meta).is_some() {
            self.kept_bytes -= meta.size_bytes();
        } else {
            self.remove_stored(topic, 1, meta.size_bytes());
        }
    }

    /// Removes a topic's messages that are only in memory, up to a position. There may be millions, so they are only
    /// marked. The next checkpoint skips them, and frees them.
    pub(super) fn remove_unstored(&mut self, topic: TopicId, up_to: Position, messages: u64, bytes: u64) {
        self.kept_bytes -= bytes;
        self.current.messages -= usize::try_from(messages).expect("they are in memory");
        self.current.bytes -= bytes;
        self.current.bulk_evicted_bytes += bytes;
        if messages > 0 {
            self.current.bulk_evicted_up_to.insert(topic, up_to);
        }
    }

    /// Accounts for evicted messages that are in the store or being written to it, so that the next checkpoint deletes
    /// them.
    pub(super) fn remove_stored(&mut self, topic: TopicId, messages: u64, bytes: u64) {
        self.kept_bytes -= bytes;
        self.freed_bytes += bytes;
        if messages > 0 {
            self.topics_with_evictions.insert(topic);
        }
    }

    /// The first position that is neither in the store nor in the checkpoint in progress.
    pub(in crate::state) fn first_unstored(&self) -> Position {
        self.current.preceding_position.next()
    }

    pub(in crate::state) fn freed_bytes(&self) -> u64 {
        self.freed_bytes
    }

    pub(in crate::state) fn kept_bytes(&self) -> u64 {
        self.kept_bytes
    }

    pub(in crate::state) fn evictions(&self) -> u64 {
        self.evictions
    }

    /// A retained message, unless it is only in the store.
    pub(in crate::state) fn get(&self, position: Position) -> Option<&Arc<Message>> {
        self.current.get(position).or_else(|| self.frozen.as_ref()?.get(position))
    }

    /// Starts a new memtable and returns what to write. `None` if the last frozen one isn't written yet.
    pub(in crate::state) fn freeze(&mut self, position: Position) -> Option<FrozenPayloads> {
        if self.frozen.is_some() {
            return None;
        }

        let messages = Arc::new(std::mem::replace(&mut self.current, Memtable::starting_after(position)));
        self.frozen = Some(Arc::clone(&messages));
        self.freed_bytes = 0;
        Some(FrozenPayloads { messages, evicted: std::mem::take(&mut self.topics_with_evictions) })
    }

    /// Releases the frozen memtable, which must be in the store by now.
    pub(in crate::state) fn drop_frozen(&mut self) {
        self.frozen = None;
    }

    /// An upper bound on the rows (key-value records) of messages that a checkpoint would write now, given the number
    /// of changed topics.
    pub(in crate::state) fn changed_rows(&self, topics: usize) -> usize {
        packing::row_count_upper_bound(self.current.messages, topics, self.current.bytes)
    }

    pub(in crate::state) fn changed_messages(&self) -> usize {
        self.current.messages
    }

    pub(in crate::state) fn changed_bytes(&self) -> u64 {
        self.current.bytes
    }

    /// The size of the messages in the current memtable, including those that were evicted in bulk but not yet freed.
    pub(in crate::state) fn unstored_message_memory_bytes(&self) -> u64 {
        self.current.bytes + self.current.bulk_evicted_bytes
    }
}
