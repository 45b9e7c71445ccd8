//! When the last messages of deleted topics were published. Tombstones have only their positions, and a stream may start by time.
//!
//! This is not a part of the state: applying never reads it, and after a restart only an upper bound is known.

use std::collections::BTreeMap;

use crate::domain::{Position, Timestamp};
use crate::state::TOMBSTONES_MAX;

/// Beyond so many, the older half is thinned out. So the time is exact for each tombstone, and coarser with age.
const TIMES_MAX: usize = 3 * TOMBSTONES_MAX;

#[derive(Debug, Default)]
pub(in crate::state) struct DeletedMessages {
    /// The messages up to each position were published at its time or before.
    times: BTreeMap<Timestamp, Position>,
    /// Of topics that were deleted until then, it is only known that their messages are no later.
    pub(in crate::state) unknown_up_to: Timestamp,
}

impl DeletedMessages {
    /// For a state that is restored with this time and position.
    pub(in crate::state) fn unknown_up_to(time: Timestamp, position: Position) -> Self {
        Self { times: BTreeMap::from([(time, position)]), unknown_up_to: time }
    }

    pub(in crate::state) fn add(&mut self, published_at: Timestamp, position: Position) {
        let known = self.times.entry(published_at).or_default();
        *known = position.max(*known);
        if self.times.len() > TIMES_MAX {
            let mut rank = 0;
            self.times.retain(|_, _| {
                rank += 1;
                rank % 2 == 0 || rank > TIMES_MAX / 2
            });
        }
    }

    /// The messages up to the result were published before this time. Later ones may have been, too.
    pub(in crate::state) fn last_before(&self, time: Timestamp) -> Position {
        self.times.range(..time).next_back().map_or(Position::ZERO, |(_, position)| *position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_few_exact_for_the_last_deletions_and_never_too_early() {
        let (mut deleted, count) = (DeletedMessages::default(), 4 * TIMES_MAX as u64);
        (1..=count).for_each(|at| deleted.add(Timestamp::from_millis(at), Position::new(at)));
        assert!(deleted.times.len() <= TIMES_MAX);
        for at in 1..=count {
            let last = deleted.last_before(Timestamp::from_millis(at)).get();
            assert!(if count - at <= TIMES_MAX as u64 / 3 { last == at - 1 } else { last < at }, "{last} before {at}");
        }
    }
}
