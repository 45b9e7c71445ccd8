//! History reads: which messages a client gets, and where each of them is stored.
//! Messages are ordered by position.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::iter;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::domain::{Message, Position, Selection, Timestamp, TopicName};
use crate::state::Machine;
use crate::state::topics::topic::{MessageMeta, Topic, TopicId};

/// Where a retained message is stored.
///
/// The state machine plans a read; its caller fetches the messages later. A stored message may have been evicted by
/// then, and its record deleted: plan again, and check for missed messages ([`crate::state::Gap`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageSource {
    Memory(Arc<Message>),
    /// In the store, in the last record of the key range that [`crate::state::persist::rows::message_row`] returns.
    Stored {
        topic: TopicId,
        name: TopicName,
        position: Position,
    },
}

impl MessageSource {
    #[must_use]
    pub fn position(&self) -> Position {
        match self {
            Self::Memory(message) => message.position,
            Self::Stored { position, .. } => *position,
        }
    }
}

/// The topic and position of a message that a client will need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageRef {
    pub topic: TopicName,
    pub position: Position,
}

/// Bounds on the messages located in advance. The number grows with the client's topics.
const LOCATE_AHEAD: RangeInclusive<usize> = 256..=64 * 1024;

/// The maximum size of a page. It ends before the message that would exceed it, but has at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimit {
    pub messages: usize,
    /// As [`Message::size_bytes`] counts them.
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Where to fetch each message from.
    pub slots: Vec<MessageSource>,
    /// Whether the page ends because of its limit, and there is more to read.
    pub more: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryRange {
    /// Exclusive.
    pub after: Position,
    /// Exclusive.
    pub before: Option<Position>,
    /// Newest first.
    pub reverse: bool,
}

impl Machine {
    /// A page of a topic's history; `None` if there is no such topic.
    #[must_use]
    pub fn history(&self, name: &TopicName, range: HistoryRange, limit: PageLimit) -> Option<Page> {
        let topic = self.topics.get(name)?;
        let start = topic.seq_after(range.after);
        let end = range.before.map_or(u64::MAX, |before| topic.retained.partition_point(|meta| meta.position < before));
        let messages = topic.retained.range(start..end).map(|meta| (topic, meta));
        Some(if range.reverse { self.page(messages.rev(), limit) } else { self.page(messages, limit) })
    }

    /// The next messages of all topics selected by name or pattern, by position: those after `after` and up to `up_to`.
    /// Costs a seek for each topic, and O(log topics) for each message.
    #[must_use]
    pub fn read(&self, selection: &Selection, after: Position, up_to: Position, limit: PageLimit) -> Page {
        self.page(merge(self.unread(selection, after), up_to), limit)
    }

    /// Locates the next messages of all selected topics, by position: those after `after` and up to `up_to`. This
    /// visits every topic, so it locates as many messages as there are topics with unread ones (clamped to
    /// 256..=65,536), for an amortised O(log topics) per message.
    #[must_use]
    pub fn locate(&self, selection: &Selection, after: Position, up_to: Position) -> VecDeque<MessageRef> {
        message_refs(self.unread(selection, after), up_to)
    }

    /// As [`Self::locate`], with a start position for each topic.
    #[must_use]
    pub fn locate_tails(
        &self,
        tails: &BTreeMap<TopicName, Position>,
        after: Position,
        up_to: Position,
    ) -> VecDeque<MessageRef> {
        message_refs(self.unread_tails(tails, after), up_to)
    }

    /// A page of located messages. Leaves out those that have been evicted since.
    #[must_use]
    pub fn read_refs(&self, refs: &VecDeque<MessageRef>, limit: PageLimit) -> Page {
        let find = |MessageRef { topic, position }: &MessageRef| {
            let topic = self.topics.get(topic)?;
            let meta = topic.retained.get(topic.seq_after(before(*position)))?;
            (meta.position == *position).then_some((topic, meta))
        };
        self.page(refs.iter().filter_map(find), limit)
    }

    /// The position of the first message that [`Self::read`] would return.
    #[must_use]
    pub fn first(&self, selection: &Selection, after: Position, up_to: Position) -> Option<Position> {
        merge(self.unread(selection, after), up_to).next().map(|(_, meta)| meta.position)
    }

    /// For each selected topic, the position before its last `count` retained messages.
    #[must_use]
    pub fn tails(&self, selection: &Selection, count: u64) -> BTreeMap<TopicName, Position> {
        let tail = |topic: &Topic| {
            let seqs = topic.retained.numbers();
            let first = topic.retained.get(seqs.end.saturating_sub(count).max(seqs.start))?;
            Some((topic.name.clone(), before(first.position)))
        };
        self.topics.selected(selection).into_iter().filter_map(tail).collect()
    }

    /// As [`Self::read`], with a start position for each topic.
    #[must_use]
    pub fn read_tails(
        &self,
        tails: &BTreeMap<TopicName, Position>,
        after: Position,
        up_to: Position,
        limit: PageLimit,
    ) -> Page {
        self.page(merge(self.unread_tails(tails, after), up_to), limit)
    }

    /// The selected topics with messages after a position.
    fn unread(&self, selection: &Selection, after: Position) -> Vec<(&Topic, Position)> {
        let topics = self.topics.selected(selection).into_iter();
        topics.filter(|topic| topic.last_position > after).map(|topic| (topic, after)).collect()
    }

    fn unread_tails(&self, tails: &BTreeMap<TopicName, Position>, after: Position) -> Vec<(&Topic, Position)> {
        let topics = tails.iter().filter_map(|(name, from)| Some((self.topics.get(name)?, after.max(*from))));
        topics.filter(|(topic, after)| topic.last_position > *after).collect()
    }

    /// The position before the first message since `time`, or the newest position if there is none. If messages since then
    /// have been evicted, it is the position before the newest of them, so that [`Self::gaps`] reports them.
    #[must_use]
    pub fn since(&self, selection: &Selection, time: Timestamp) -> Position {
        let firsts = self.topics.selected(selection).into_iter().filter_map(|topic| topic.first_since(time));
        firsts.min().map_or(self.position, before)
    }

    fn page<'a>(&self, messages: impl Iterator<Item = (&'a Topic, &'a MessageMeta)>, limit: PageLimit) -> Page {
        let mut page = Page::default();
        let mut bytes = 0;
        for (topic, meta) in messages {
            bytes += meta.size_bytes();
            if !page.slots.is_empty() && (page.slots.len() >= limit.messages || bytes > limit.bytes) {
                page.more = true;
                break;
            }
            page.slots.push(self.source(topic, meta));
        }
        page
    }

    fn source(&self, topic: &Topic, meta: &MessageMeta) -> MessageSource {
        match self.payloads.get(meta.position) {
            Some(message) => MessageSource::Memory(Arc::clone(message)),
            None => MessageSource::Stored { topic: topic.id, name: topic.name.clone(), position: meta.position },
        }
    }
}

fn message_refs(unread: Vec<(&Topic, Position)>, up_to: Position) -> VecDeque<MessageRef> {
    let count = unread.len().clamp(*LOCATE_AHEAD.start(), *LOCATE_AHEAD.end());
    let to_ref =
        |(topic, meta): (&Topic, &MessageMeta)| MessageRef { topic: topic.name.clone(), position: meta.position };
    merge(unread, up_to).take(count).map(to_ref).collect()
}

/// Merges the messages of topics by position, each topic from its own start position, up to `up_to`.
fn merge(unread: Vec<(&Topic, Position)>, up_to: Position) -> impl Iterator<Item = (&Topic, &MessageMeta)> {
    // The next message of a topic: its position, the topic's index, and its sequence number there.
    let peek = move |topic: &Topic, index: usize, seq: u64| {
        let meta = topic.retained.get(seq)?;
        (meta.position <= up_to).then_some(Reverse((meta.position, index, seq)))
    };
    let first = |(index, (topic, after)): (usize, &(&Topic, Position))| peek(topic, index, topic.seq_after(*after));
    let mut next: BinaryHeap<_> = unread.iter().enumerate().filter_map(first).collect();
    iter::from_fn(move || {
        let Reverse((_, index, seq)) = next.pop()?;
        let (topic, _) = *unread.get(index)?;
        next.extend(peek(topic, index, seq + 1));
        Some((topic, topic.retained.get(seq)?))
    })
}

/// The position to read after, to get the message at this position next.
pub(in crate::state) fn before(position: Position) -> Position {
    Position::new(position.get().saturating_sub(1))
}
