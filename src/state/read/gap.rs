//! Gaps: messages that a client has missed and can't read any more.

use super::history::before;
use crate::domain::{Position, Timestamp, TopicName};
use crate::state::Machine;
use crate::state::topics::tombstones::LastOffsets;
use crate::state::topics::topic::Topic;

/// The losses to report to a client that resumes after its cursor. Exact as long as the tombstones of all topics that
/// were deleted after the cursor are kept; when in doubt, a gap is reported. So no gap is silent, and a false one is only
/// possible for a cursor older than the last [`crate::state::TOMBSTONES_MAX`] deletions, and for names near the deleted ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gap {
    /// A topic of this name was deleted at or after the cursor. It may have been created again.
    pub deleted: bool,
    /// Messages after the cursor that can't be read any more.
    pub missed: Option<Missed>,
}

/// Why messages can't be read any more. `up_to` is the position of the last of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missed {
    /// By retention.
    Evicted { up_to: Position },
    /// With their topic.
    Deleted { up_to: Position },
}

impl Machine {
    /// What a client of a topic has missed after `cursor`.
    #[must_use]
    pub fn gap(&self, name: &TopicName, cursor: Position) -> Option<Gap> {
        self.gap_of(name, self.topics.get(name), cursor)
    }

    /// As [`Self::gap`], for a caller that has looked the topic up.
    pub(super) fn gap_of(&self, name: &TopicName, topic: Option<&Topic>, cursor: Position) -> Option<Gap> {
        if let Some(topic) = topic {
            return Self::gap_in(topic, cursor);
        }
        // It may never have existed, or its tombstone was dropped.
        self.tombstones.last_offsets(name).gap(cursor).non_empty()
    }

    /// Why the message that a topic had at this position can't be read any more. `None` while it can.
    pub(crate) fn loss(&self, name: &TopicName, position: Position) -> Option<Missed> {
        self.gap(name, before(position))?.missed
    }

    /// Whether an evicted message of this time has only made room for newer ones. If not, it has expired, or its topic was emptied.
    pub(crate) fn was_displaced(&self, name: &TopicName, created_at: Timestamp) -> bool {
        self.topics.get(name).is_some_and(|topic| topic.was_displaced(created_at, self.time))
    }

    /// The name of a topic or of a tombstone, borrowed from the state.
    pub(crate) fn known_name(&self, name: &TopicName) -> Option<&TopicName> {
        self.topics.get(name).map(|topic| &topic.name).or_else(|| Some(&self.tombstones.get(name)?.name))
    }

    fn gap_in(topic: &Topic, cursor: Position) -> Option<Gap> {
        // `predecessor_offsets` mark where deleted topics of the same name ended.
        let Gap { deleted, missed } = topic.predecessor_offsets().gap(cursor);
        // If it is uncertain whether an earlier topic had this name, report only the missed messages.
        let deleted = deleted && topic.predecessor_offsets().deleted_at.is_some();
        let up_to = topic.evicted.position;
        let evicted = (cursor < up_to).then_some(Missed::Evicted { up_to });
        Gap { deleted, missed: missed.or(evicted) }.non_empty()
    }
}

impl Gap {
    fn non_empty(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }
}

impl LastOffsets {
    /// A client whose cursor is the position of the deletion may have read before or after it, so it is notified.
    fn gap(self, cursor: Position) -> Gap {
        let Self { last_position, deleted_at } = self;
        let missed = (cursor < last_position).then_some(Missed::Deleted { up_to: last_position });
        Gap { deleted: missed.is_some() || deleted_at.is_some_and(|deleted_at| cursor <= deleted_at), missed }
    }
}
