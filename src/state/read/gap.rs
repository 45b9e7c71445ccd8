//! Gaps: messages that a client has missed and can't read any more.

use super::history::cursor_before;
use crate::domain::{LogIndex, Position, Timestamp, TopicName};
use crate::state::topics::tombstones::DeletedTopicPositions;
use crate::state::topics::topic::Topic;
use crate::state::{Machine, TOMBSTONES_MAX, View};

/// The losses to report to a client that resumes after its cursor.
///
/// The result is exact while all topics that were deleted after the cursor still have tombstones. When in doubt, a gap
/// is reported, so no loss goes unnoticed. A false gap is possible only for a cursor older than the last
/// [`crate::state::TOMBSTONES_MAX`] deletions, and for names similar to the deleted ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gap {
    /// A topic of this name was deleted at or after the cursor. It may have been created again.
    pub(crate) deleted: bool,
    /// Messages after the cursor that can't be read any more.
    pub(crate) missed: Option<Missed>,
}

/// Why messages can't be read any more. `up_to` is the position of the last of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missed {
    /// The topic's retention limits evicted the messages.
    Evicted { up_to: Position },
    /// The messages were deleted with their topic.
    Deleted { up_to: Position },
}

/// The state machine's counters at one moment, used to tell whether messages were evicted or deleted after that moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LossCounters {
    applied: LogIndex,
    position: Position,
    evictions: u64,
    deletions: u64,
}

impl Machine {
    /// What a client of a topic has missed after `cursor`.
    pub(crate) fn gap(&self, name: &TopicName, cursor: Position) -> Option<Gap> {
        self.gap_of(name, self.topics.get(name), cursor, View::Retained)
    }

    /// What a client of a topic has missed after `cursor`. `topic` is the current topic of that name, if one exists.
    pub(super) fn gap_of(&self, name: &TopicName, topic: Option<&Topic>, cursor: Position, view: View) -> Option<Gap> {
        if let Some(topic) = topic {
            return Self::gap_in(topic, cursor, view);
        }
        // The topic was deleted or never existed. Without a tombstone, only an upper bound for its positions is known.
        self.tombstones.last_positions(name).gap(cursor).non_empty()
    }

    /// Whether a topic was deleted since [`Self::deletion_count`] returned `count`, and was not created again.
    pub(crate) fn was_deleted_since(&self, name: &TopicName, count: u64) -> bool {
        self.tombstones.row_id(name).is_some_and(|row_id| row_id >= count)
    }

    /// Increases whenever a topic is deleted.
    pub(crate) fn deletion_count(&self) -> u64 {
        self.tombstones.rows.next()
    }

    pub(super) fn loss_counters(&self) -> LossCounters {
        let evictions = self.payloads.evictions();
        let deletions = self.tombstones.rows.next();
        LossCounters { applied: self.applied, position: self.position, evictions, deletions }
    }

    /// The messages missed after `cursor`, ignoring losses that certainly happened before `baseline`.
    pub(super) fn missed_since(
        &self,
        name: &TopicName,
        topic: Option<&Topic>,
        cursor: Position,
        baseline: LossCounters,
    ) -> Option<Missed> {
        let DeletedTopicPositions { last_position, deletion_position } = self.deleted_topic_positions(name, topic);
        let may_be_new = match deletion_position {
            Some(at) => at >= baseline.position && self.tombstones.rows.next() > baseline.deletions,
            None => self.may_have_dropped_tombstones_since(baseline),
        };
        if may_be_new && cursor < last_position {
            return Some(Missed::Deleted { up_to: last_position });
        }

        // A snapshot doesn't record when messages were evicted, so after a restore any eviction may be new.
        let topic = topic?;
        let may_have_evicted = topic.eviction_count_at_last_eviction > baseline.evictions
            || self.restored_checkpoint_index > baseline.applied;
        let up_to = topic.retained().evicted().position;
        if may_have_evicted && cursor < up_to { Some(Missed::Evicted { up_to }) } else { None }
    }

    /// Whether so many topics were deleted since `baseline` that some of their tombstones may have been dropped
    /// already.
    pub(super) fn may_have_dropped_tombstones_since(&self, baseline: LossCounters) -> bool {
        self.tombstones.rows.next().saturating_sub(baseline.deletions) > TOMBSTONES_MAX as u64
    }

    /// The last positions of the deleted topics with this name. `topic` is the current topic of that name, if any.
    pub(in crate::state) fn deleted_topic_positions(
        &self,
        name: &TopicName,
        topic: Option<&Topic>,
    ) -> DeletedTopicPositions {
        topic.map_or_else(|| self.tombstones.last_positions(name), Topic::predecessor_positions)
    }

    /// Why a topic's message at this position can no longer be read, or `None` if it is still in the view.
    pub(crate) fn loss_reason(&self, name: &TopicName, position: Position, view: View) -> Option<Missed> {
        self.gap_of(name, self.topics.get(name), cursor_before(position), view)?.missed
    }

    /// Why a message was deleted, or has expired. `None` if it is still kept, or has only made room for newer messages.
    pub(crate) fn removal_reason(&self, name: &TopicName, position: Position, created_at: Timestamp) -> Option<Missed> {
        let made_room = |topic: &Topic| topic.was_dropped_for_newer_messages(created_at, self.time);
        match self.loss_reason(name, position, View::WithBacklog)? {
            Missed::Evicted { .. } if self.topics.get(name).is_some_and(made_room) => None,
            missed @ (Missed::Evicted { .. } | Missed::Deleted { .. }) => Some(missed),
        }
    }

    fn gap_in(topic: &Topic, cursor: Position, view: View) -> Option<Gap> {
        // Start with what the client has missed in deleted topics of the same name.
        let Gap { deleted, missed } = topic.predecessor_positions().gap(cursor);
        // If it is uncertain whether an earlier topic had this name, report only the missed messages.
        let deleted = deleted && topic.predecessor_positions().deletion_position.is_some();
        let up_to = topic.view(view).evicted().position;
        let evicted = (cursor < up_to).then_some(Missed::Evicted { up_to });
        Gap { deleted, missed: missed.or(evicted) }.non_empty()
    }
}

impl Missed {
    pub(crate) fn up_to(self) -> Position {
        let (Self::Evicted { up_to } | Self::Deleted { up_to }) = self;
        up_to
    }
}

impl Gap {
    fn non_empty(self) -> Option<Self> {
        (self != Self::default()).then_some(self)
    }
}

impl DeletedTopicPositions {
    /// What a client at `cursor` has missed of the deleted topics. A cursor exactly at the deletion may date from
    /// before it, so that client is notified too.
    fn gap(self, cursor: Position) -> Gap {
        let Self { last_position, deletion_position } = self;
        let missed = (cursor < last_position).then_some(Missed::Deleted { up_to: last_position });
        Gap {
            deleted: missed.is_some() || deletion_position.is_some_and(|deletion_position| cursor <= deletion_position),
            missed,
        }
    }
}
