//! Where reads begin while the table is full of dead rows.
//!
//! A long transaction keeps deleted rows from being vacuumed, and a read from the lowest id visits them all. It can't just
//! begin after the last row: ids are not in the order of commits. But a transaction locks the table before it draws an id, and
//! until it ends. So a *writer*, one with that lock, has only ids above those that were read before it appeared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// Below all ids.
pub(super) const BOTTOM: i64 = i64::MIN;

/// How often the writers are listed. Listing locks isn't free, and a read visits the dead rows of about two such intervals.
const LIST_INTERVAL: Duration = Duration::from_millis(500);

/// The floor passes a writer that is older. From then on, each read is followed by a look whether that one has ended.
const WRITER_AGE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Floor {
    /// Reads begin after this id.
    after: i64,
    /// It may rise to here with the next read.
    next: i64,
    /// The highest id that was read, and that at the last listing.
    highest: i64,
    highest_at_listing: i64,
    listed_at: Option<Instant>,
    /// Each with the id after which its rows come, and when it appeared.
    writers: BTreeMap<Writer, (i64, Instant)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Writer {
    pub(super) name: String,
    /// For a two-phase commit. It may have had another name before.
    pub(super) is_prepared: bool,
}

impl Floor {
    pub(super) fn new() -> Self {
        let writers = BTreeMap::new();
        Self { after: BOTTOM, next: BOTTOM, highest: BOTTOM, highest_at_listing: BOTTOM, listed_at: None, writers }
    }

    pub(super) fn after(&self) -> i64 {
        self.after
    }

    /// Takes note of a read from the floor, and of the first and last id that it has found. Returns whether the writers must be
    /// [listed](Self::list) before these rows are used.
    pub(super) fn read(&mut self, ids: Option<(i64, i64)>, now: Instant) -> bool {
        let before_first = ids.map_or(i64::MAX, |(first, _)| first.saturating_sub(1));
        self.after = self.after.max(self.next.min(before_first));
        self.highest = self.highest.max(ids.map_or(BOTTOM, |(_, last)| last));
        let has_passed_one = self.writers.values().any(|(after, _)| *after < self.after);
        let is_due = self.listed_at.is_none_or(|at| now >= at + LIST_INTERVAL);
        has_passed_one && ids.is_some() || is_due && (has_passed_one || self.after < self.highest)
    }

    /// Takes note of the writers. Returns whether the last read counts: if not, it may have missed rows below the floor.
    pub(super) fn list(&mut self, open: BTreeSet<Writer>, now: Instant) -> bool {
        let ended = self.writers.extract_if(.., |writer, _| !open.contains(writer));
        let lowest_ended = ended.map(|(_, (after, _))| after).min().unwrap_or(i64::MAX);
        for writer in open {
            let after = if writer.is_prepared { BOTTOM } else { self.highest_at_listing };
            self.writers.entry(writer).or_insert((after, now));
        }
        let young = self.writers.values().filter(|(_, appeared)| now < *appeared + WRITER_AGE_MAX);
        self.next = young.map(|(after, _)| *after).fold(self.highest, i64::min);
        (self.highest_at_listing, self.listed_at) = (self.highest, Some(now));
        let counts = lowest_ended >= self.after;
        self.after = self.after.min(lowest_ended);
        counts
    }

    /// Takes note of the lowest id that waits in the whole table. One below the floor was reset, or ids have begun anew.
    pub(super) fn found(&mut self, lowest: i64) {
        if lowest <= self.after {
            *self = Self::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The rows that are committed, and those of each open transaction.
    #[derive(Default)]
    struct Database {
        ids: i64,
        rows: BTreeSet<i64>,
        open: BTreeMap<u8, (Writer, Vec<i64>)>,
    }

    impl Database {
        fn act(&mut self, actions: Vec<(u8, bool)>) {
            for (session, commits) in actions {
                self.ids += 1;
                let writer = Writer { name: self.ids.to_string(), is_prepared: false };
                self.open.entry(session).or_insert((writer, Vec::new())).1.push(self.ids);
                if commits {
                    self.rows.extend(self.open.remove(&session).expect("open").1);
                }
            }
        }

        fn writers(&self) -> BTreeSet<Writer> {
            self.open.values().map(|(writer, _)| writer.clone()).collect()
        }
    }

    fn actions() -> impl Strategy<Value = Vec<(u8, bool)>> {
        prop::collection::vec((0..4_u8, prop::bool::weighted(0.4)), 0..3)
    }

    proptest! {
        #[test]
        fn a_read_that_counts_has_the_rows_that_one_from_the_bottom_has(
            steps in prop::collection::vec((actions(), actions(), 0..900_u64, 1..4_usize), 0..80),
        ) {
            let (mut database, mut floor, mut now) = (Database::default(), Floor::new(), Instant::now());
            for (before, between, pause_ms, limit) in steps {
                now += Duration::from_millis(pause_ms);
                database.act(before);
                let expected: Vec<_> = database.rows.iter().copied().take(limit).collect();
                let read: Vec<_> = database.rows.range(floor.after() + 1..).copied().take(limit).collect();
                database.act(between);
                let ids = read.first().copied().zip(read.last().copied());
                let counts = !floor.read(ids, now) || floor.list(database.writers(), now);
                if counts && !read.is_empty() {
                    prop_assert_eq!(&read, &expected);
                    database.rows.retain(|id| !read.contains(id));
                }
            }
        }
    }

    #[test]
    fn the_floor_follows_the_rows_past_a_long_writer_and_returns_for_it() {
        let (mut floor, mut now) = (Floor::new(), Instant::now());
        let long = BTreeSet::from([Writer { name: "long".to_owned(), is_prepared: false }]);
        for id in 1..=20 {
            now += LIST_INTERVAL;
            assert!(floor.read(Some((id, id)), now));
            assert!(floor.list(if id > 5 { long.clone() } else { BTreeSet::new() }, now));
        }
        assert_eq!(floor.after(), 19);
        assert!(floor.read(None, now + LIST_INTERVAL));
        assert!(!floor.list(BTreeSet::new(), now));
        assert_eq!(floor.after(), 5);
    }
}
