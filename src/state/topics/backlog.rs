//! An index of the messages that topics [hold for the webhook](crate::state::webhook). A restore rebuilds it.

use std::collections::BTreeSet;

use super::topic::TopicId;
use crate::domain::Position;

/// What a held message costs beyond its own size: its entry in the index. It limits the number of tiny messages.
const MESSAGE_OVERHEAD_BYTES: u64 = 24;

/// An amount of held messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::state) struct Held {
    pub(in crate::state) messages: u64,
    /// The size of the messages, as [`crate::domain::Message::size_bytes`] counts it.
    pub(in crate::state) bytes: u64,
}

impl Held {
    /// What counts towards the backlog's limit.
    pub(in crate::state) fn size_bytes(self) -> u64 {
        self.bytes + self.messages * MESSAGE_OVERHEAD_BYTES
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self { messages: self.messages + other.messages, bytes: self.bytes + other.bytes }
    }

    pub(super) fn saturating_minus(self, other: Self) -> Self {
        Self { messages: self.messages.saturating_sub(other.messages), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

/// The position of a topic's oldest held message, and how much it holds. `None` if it holds nothing.
pub(super) type BacklogShare = Option<(Position, Held)>;

#[derive(Debug, Default)]
pub(in crate::state) struct Backlog {
    total: Held,
    /// The topics that hold messages, by the position of their oldest.
    by_oldest: BTreeSet<(Position, TopicId)>,
}

impl Backlog {
    pub(in crate::state) fn total(&self) -> Held {
        self.total
    }

    /// The position and the topic of the oldest held message.
    pub(in crate::state) fn oldest(&self) -> Option<(Position, TopicId)> {
        self.by_oldest.first().copied()
    }

    pub(super) fn update(&mut self, topic: TopicId, before: BacklogShare, after: BacklogShare) {
        if let Some((oldest, held)) = before {
            self.by_oldest.remove(&(oldest, topic));
            self.total = self.total.saturating_minus(held);
        }
        if let Some((oldest, held)) = after {
            self.by_oldest.insert((oldest, topic));
            self.total = self.total.plus(held);
        }
    }
}
