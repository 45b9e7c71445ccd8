//! The publish times of the last messages of deleted topics. A stream may start at a time, but tombstones record only
//! positions.
//!
//! These times are not replicated, and never affect the result of a command. After a restart, only an upper bound is
//! known.

use std::collections::BTreeMap;

use crate::domain::{Position, Timestamp};
use crate::state::TOMBSTONES_MAX;

/// When more publish times than this are recorded, the older half is thinned out. Times thus stay exact for all
/// tombstones, and get coarser with age.
const PUBLISH_TIMES_MAX: usize = 3 * TOMBSTONES_MAX;

#[derive(Debug, Default)]
pub(in crate::state) struct DeletedMessageTimes {
    /// Maps the publish time of each deleted topic's last message to that message's position.
    times: BTreeMap<Timestamp, Position>,
    /// The time of the last restore. For topics that were deleted earlier, it is the only known bound on their publish
    /// times.
    pub(in crate::state) unknown_up_to: Timestamp,
}

impl DeletedMessageTimes {
    /// Starts tracking after a restore at this time and position. The publish times of topics that were deleted earlier
    /// are unknown.
    pub(in crate::state) fn unknown_up_to(time: Timestamp, position: Position) -> Self {
        Self { times: BTreeMap::from([(time, position)]), unknown_up_to: time }
    }

    pub(in crate::state) fn add(&mut self, published_at: Timestamp, position: Position) {
        let known = self.times.entry(published_at).or_default();
        *known = position.max(*known);
        if self.times.len() > PUBLISH_TIMES_MAX {
            let mut rank = 0;
            self.times.retain(|_, _| {
                rank += 1;
                rank % 2 == 0 || rank > PUBLISH_TIMES_MAX / 2
            });
        }
    }

    /// Returns a position up to which all messages were published before `time`. It may not be the highest such
    /// position.
    pub(in crate::state) fn last_before(&self, time: Timestamp) -> Position {
        self.times.range(..time).next_back().map_or(Position::ZERO, |(_, position)| *position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publish_times_of_deleted_messages_are_bounded_in_number_and_exact_for_recent_ones() {
        let (mut deleted, count) = (DeletedMessageTimes::default(), 4 * PUBLISH_TIMES_MAX as u64);
        (1..=count).for_each(|at| deleted.add(Timestamp::from_millis(at), Position::new(at)));
        assert!(deleted.times.len() <= PUBLISH_TIMES_MAX);
        for at in 1..=count {
            let last = deleted.last_before(Timestamp::from_millis(at)).get();
            assert!(
                if count - at <= PUBLISH_TIMES_MAX as u64 / 3 { last == at - 1 } else { last < at },
                "{last} before {at}"
            );
        }
    }
}
