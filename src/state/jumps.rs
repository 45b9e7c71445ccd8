//! Jumps of the position, which keep ids unique when a disk goes back in time.
//!
//! Nodes that start from a copy of their files can't tell that later messages have existed, and have been read. So the
//! first message of every Raft term, and thus of every start, takes its position from the clock. That position is beyond
//! those of all lost messages, as long as the cluster stores less than a million messages a second on average.
//!
//! The state remembers which positions it has skipped. A cursor among them can only come from lost messages.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{FormatVersion, Machine};
use crate::domain::{Position, Timestamp};

/// The clock counts microseconds since the start of 2026. That stays below 2^53, and so exact in JavaScript, for 285 years.
const CLOCK_START_MS: u64 = 1_767_225_600_000;
const POSITIONS_PER_MS: u64 = 1_000;

/// A cursor that was skipped by an older jump gets no gap, but still gets all newer messages.
const JUMPS_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct Jumps {
    /// Whether the next message takes its position from the clock.
    is_due: bool,
    /// The latest jumps, oldest first.
    recent: Vec<Jump>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Jump {
    /// The position of the message before the jump.
    from: Position,
    /// The position of the message after the jump.
    to: Position,
    /// The number of all messages before the jump.
    messages_before: u64,
}

impl Jumps {
    /// Assigns the position of a message that is published at `time`, and follows the message at `last`.
    pub(in crate::state) fn next_position(&mut self, last: Position, time: Timestamp) -> Position {
        if !std::mem::take(&mut self.is_due) {
            return last.next();
        }

        let to = Position::new(time.as_millis().saturating_sub(CLOCK_START_MS) * POSITIONS_PER_MS);
        if to <= last.next() {
            return last.next();
        }

        self.recent.push(Jump { from: last, to, messages_before: self.messages_up_to(last) });
        if self.recent.len() > JUMPS_MAX {
            self.recent.remove(0);
        }
        to
    }

    /// The number of messages up to a position. Before the oldest jump that is remembered, it may be too low.
    pub(in crate::state) fn messages_up_to(&self, position: Position) -> u64 {
        match (self.last_jump_before(position), self.recent.first()) {
            (Some(jump), _) => jump.messages_before + position.get().saturating_sub(jump.to.get() - 1),
            (None, Some(first)) => first.messages_before.saturating_sub(first.from.get() - position.get()),
            (None, None) => position.get(),
        }
    }

    /// The ranges of positions that no message has had.
    pub(in crate::state) fn skipped(&self) -> impl Iterator<Item = Range<u64>> {
        self.recent.iter().map(|jump| jump.from.get() + 1..jump.to.get())
    }

    fn last_jump_before(&self, position: Position) -> Option<&Jump> {
        let count = self.recent.partition_point(|jump| jump.from < position);
        self.recent.get(count.checked_sub(1)?)
    }
}

impl Machine {
    /// Makes the next message take its position from the clock. Call it before the first entry of each Raft term.
    pub(crate) fn request_jump(&mut self) {
        // The check of the format is for replay, and for nodes of the previous release.
        self.jumps.is_due = self.format >= FormatVersion::V12;
    }

    /// Whether a cursor at this position can only come from messages that the cluster has lost. The position just before
    /// a message never counts, since clients compute it in order to read that message.
    pub(crate) fn is_lost_position(&self, position: Position) -> bool {
        self.jumps.last_jump_before(position).is_some_and(|jump| position.get() < jump.to.get() - 1)
    }

    /// The number of messages that have ever been published.
    pub(crate) fn message_count(&self) -> u64 {
        self.jumps.messages_up_to(self.position)
    }

    /// The number of messages that have been published after a position.
    pub(crate) fn messages_after(&self, position: Position) -> u64 {
        self.message_count().saturating_sub(self.jumps.messages_up_to(position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgetting_the_oldest_jumps_keeps_the_count_of_messages() {
        let mut jumps = Jumps::default();
        let mut last = Position::ZERO;
        let terms = JUMPS_MAX as u64 + 5;
        for term in 1..=terms {
            let time = Timestamp::from_millis(CLOCK_START_MS + term);
            jumps.is_due = true;
            last = jumps.next_position(last, time);
            last = jumps.next_position(last, time);
        }

        assert_eq!(jumps.skipped().count(), JUMPS_MAX);
        assert_eq!(jumps.messages_up_to(last), 2 * terms);
        assert_eq!(jumps.messages_up_to(Position::new(5 * POSITIONS_PER_MS)), 9);
        assert_eq!(jumps.messages_up_to(Position::ZERO), 0);
    }
}
