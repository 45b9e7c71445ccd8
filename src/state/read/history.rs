//! History reads: which messages a client gets, and where each of them is stored.
//! Messages are ordered by position.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::domain::{Message, Position, Timestamp, TopicName};
use crate::state::topics::topic::{MessageMeta, Topic, TopicId};
use crate::state::{Machine, View};

/// Where a retained message is stored.
///
/// The state machine plans a read; its caller fetches the messages later. A stored message may have been evicted by
/// then, and its record deleted: plan again, and check for missed messages ([`crate::state::Gap`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MessageSource {
    Memory(Arc<Message>),
    /// The message is in the store, in the last row of its topic that begins at or before its position.
    Stored {
        topic: TopicId,
        name: TopicName,
        position: Position,
    },
}

impl MessageSource {
    pub(crate) fn position(&self) -> Position {
        match self {
            Self::Memory(message) => message.position,
            Self::Stored { position, .. } => *position,
        }
    }
}

/// The topic and position of a message that a client will need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MessageRef {
    pub(crate) topic: TopicName,
    pub(crate) position: Position,
}

/// The maximum size of a page. A page's first message is included even if it exceeds the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageLimit {
    pub(crate) messages: usize,
    /// The total size of the messages, as [`Message::size_bytes`] counts it.
    pub(crate) bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    /// Where to fetch each message from.
    pub(crate) sources: Vec<MessageSource>,
    /// The size of its messages.
    pub(crate) bytes: u64,
    /// Whether the page ends because of its limit, and there is more to read.
    pub(crate) more: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryRange {
    /// The exclusive lower bound.
    pub(crate) after: Position,
    /// The exclusive upper bound, if any.
    pub(crate) before: Option<Position>,
    /// Whether to return the newest messages first.
    pub(crate) reverse: bool,
    pub(crate) view: View,
}

impl Machine {
    /// A page of a topic's history; `None` if there is no such topic.
    pub(crate) fn history(&self, name: &TopicName, range: HistoryRange, limit: PageLimit) -> Option<Page> {
        let topic = self.topics.get(name)?;
        let view = topic.view(range.view);
        let start = view.seq_after(range.after);
        let end = range.before.map_or(u64::MAX, |before| view.partition_point(|meta| meta.position < before));

        // A message lost to disk damage has a placeholder whose position may be too high, so a placeholder just after
        // the range may belong in it. Include it, so that the read fails instead of silently omitting a message.
        let end = if view.get(end).is_some_and(MessageMeta::is_placeholder) { end + 1 } else { end };

        let messages = view.range(start..end).map(|meta| (topic, meta));
        Some(if range.reverse { self.page(messages.rev(), limit) } else { self.page(messages, limit) })
    }

    /// A page of the messages that `refs` point to, without those that have been evicted in the meantime.
    pub(crate) fn read_refs(&self, refs: &VecDeque<MessageRef>, limit: PageLimit, view: View) -> Page {
        let find = |MessageRef { topic, position }: &MessageRef| {
            let topic = self.topics.get(topic)?;
            Some((topic, topic.view(view).at(*position)?))
        };
        self.page(refs.iter().filter_map(find), limit)
    }

    /// When the message at this position was published. This is known for a topic's retained messages and for its
    /// newest evicted one.
    pub(crate) fn published_at(&self, name: &TopicName, position: Position) -> Option<Timestamp> {
        let retained = self.topics.get(name)?.retained();
        let evicted = retained.evicted();
        if evicted.position == position { Some(evicted.created_at) } else { Some(retained.at(position)?.created_at) }
    }

    /// The topic of a message that is still in memory.
    pub(crate) fn topic_of_message_in_memory(&self, position: Position) -> Option<TopicName> {
        self.payloads.get(position).map(|message| message.topic.clone())
    }

    fn page<'a>(&self, messages: impl Iterator<Item = (&'a Topic, &'a MessageMeta)>, limit: PageLimit) -> Page {
        let mut page = Page::default();
        for (topic, meta) in messages {
            let bytes = page.bytes + meta.size_bytes();
            if !page.sources.is_empty() && (page.sources.len() >= limit.messages || bytes > limit.bytes) {
                page.more = true;
                break;
            }
            page.sources.push(self.source(topic, meta));
            page.bytes = bytes;
        }
        page
    }

    pub(super) fn source(&self, topic: &Topic, meta: &MessageMeta) -> MessageSource {
        match self.payloads.get(meta.position) {
            Some(message) => MessageSource::Memory(Arc::clone(message)),
            None => MessageSource::Stored { topic: topic.id, name: topic.name.clone(), position: meta.position },
        }
    }
}

/// The position to read after, to get the message at this position next.
pub(in crate::state) fn cursor_before(position: Position) -> Position {
    Position::new(position.get().saturating_sub(1))
}
