//! The *floor* is the id after which reads begin while the table is full of dead rows.
//!
//! A long transaction keeps deleted rows from being vacuumed, and a read from the lowest id visits them all. A read
//! can't simply begin after the last row that was read, because a row with a lower id may be committed later.
//!
//! However, a transaction locks the table before it allocates an id, and holds the lock until it ends. A transaction
//! that holds this lock is a *writer*. All ids of a writer are higher than those that were read before it took the
//! lock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

/// The lowest possible floor. A read that begins here skips no row.
pub(super) const BOTTOM: i64 = i64::MIN;

/// How often the database is asked for the open transactions that write to the table. A shorter interval means more
/// queries of `pg_locks`. A longer one slows reads down, since each visits the rows deleted in about two intervals.
const LIST_INTERVAL: Duration = Duration::from_millis(500);

/// How long the floor stays below the ids that an open transaction may have inserted. After that, the floor may rise,
/// but each read that finds rows must be followed by a check whether the transaction has ended.
const WRITER_AGE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Floor {
    /// Reads begin after this id.
    after: i64,
    /// The id up to which the next read may raise the floor.
    rise_limit: i64,
    /// The highest id that has been read.
    highest: i64,
    /// The value of `highest` at the last call of `record_writers`.
    highest_at_listing: i64,
    listed_at: Option<Instant>,
    writers: BTreeMap<Writer, TrackedWriter>,
}

/// An open transaction that may have inserted rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Writer {
    pub(super) name: String,
    /// Whether the transaction is prepared for a two-phase commit. If so, it may have been listed under another name
    /// before.
    pub(super) is_prepared: bool,
}

#[derive(Debug)]
struct TrackedWriter {
    /// All rows of the writer have higher ids than this.
    ids_after: i64,
    first_seen: Instant,
}

impl Floor {
    pub(super) fn new() -> Self {
        Self {
            after: BOTTOM,
            rise_limit: BOTTOM,
            highest: BOTTOM,
            highest_at_listing: BOTTOM,
            listed_at: None,
            writers: BTreeMap::new(),
        }
    }

    pub(super) fn after(&self) -> i64 {
        self.after
    }

    /// Records a read of the rows after `self.after`. `ids` are the first and the last id that the read found.
    ///
    /// Returns whether the caller must call [`Self::record_writers`] before it uses the rows.
    pub(super) fn record_read(&mut self, ids: Option<(i64, i64)>, now: Instant) -> bool {
        // The floor stays below the rows that were just read, since they may have to be read again.
        let before_first = ids.map_or(i64::MAX, |(first, _)| first.saturating_sub(1));
        self.after = self.after.max(self.rise_limit.min(before_first));
        self.highest = self.highest.max(ids.map_or(BOTTOM, |(_, last)| last));

        // A transaction that was open may have committed rows below the floor, where this read didn't look. Those rows
        // must be published first, so the caller has to check whether the transaction has ended.
        let has_passed_writer = self.writers.values().any(|writer| writer.ids_after < self.after);
        if has_passed_writer && ids.is_some() {
            return true;
        }

        let is_listing_due = self.listed_at.is_none_or(|at| now >= at + LIST_INTERVAL);
        let could_rise = self.after < self.highest;
        is_listing_due && (has_passed_writer || could_rise)
    }

    /// Records the writers that are open now, and lowers the floor below those that have ended.
    ///
    /// Returns whether the last read is valid. If not, it may have missed rows below the floor, and must be repeated.
    pub(super) fn record_writers(&mut self, open: BTreeSet<Writer>, now: Instant) -> bool {
        let ended = self.writers.extract_if(.., |writer, _| !open.contains(writer));
        let lowest_ended = ended.map(|(_, writer)| writer.ids_after).min().unwrap_or(i64::MAX);

        for writer in open {
            let ids_after = if writer.is_prepared { BOTTOM } else { self.highest_at_listing };
            self.writers.entry(writer).or_insert(TrackedWriter { ids_after, first_seen: now });
        }

        let young = self.writers.values().filter(|writer| now < writer.first_seen + WRITER_AGE_MAX);
        self.rise_limit = young.map(|writer| writer.ids_after).fold(self.highest, i64::min);
        self.highest_at_listing = self.highest;
        self.listed_at = Some(now);

        let is_read_valid = lowest_ended >= self.after;
        self.after = self.after.min(lowest_ended);
        is_read_valid
    }

    /// Makes reads begin at the start of the table again if they would skip `lowest`, the id of the first waiting row.
    /// This happens when an operator resets a refused row for another attempt, or when the id sequence restarts.
    pub(super) fn reset_if_hiding(&mut self, lowest: i64) {
        if lowest <= self.after {
            *self = Self::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A model of the outbox table, with its committed rows and the uncommitted rows of each open transaction.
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
        fn a_read_that_skips_the_ids_already_processed_returns_the_same_rows_as_a_full_scan(
            steps in prop::collection::vec((actions(), actions(), 0..900_u64, 1..4_usize), 0..80),
        ) {
            let mut database = Database::default();
            let mut floor = Floor::new();
            let mut now = Instant::now();
            for (before, between, pause_ms, limit) in steps {
                now += Duration::from_millis(pause_ms);
                database.act(before);
                let expected: Vec<_> = database.rows.iter().copied().take(limit).collect();
                let read: Vec<_> = database.rows.range(floor.after() + 1..).copied().take(limit).collect();
                database.act(between);

                let ids = read.first().copied().zip(read.last().copied());
                let is_valid = !floor.record_read(ids, now) || floor.record_writers(database.writers(), now);
                if is_valid && !read.is_empty() {
                    prop_assert_eq!(&read, &expected);
                    database.rows.retain(|id| !read.contains(id));
                }
            }
        }
    }

    #[test]
    fn the_outbox_scan_start_passes_ids_of_a_long_transaction_and_rewinds_when_it_ends() {
        let mut floor = Floor::new();
        let mut now = Instant::now();
        let long = BTreeSet::from([Writer { name: "long".to_owned(), is_prepared: false }]);
        for id in 1..=20 {
            now += LIST_INTERVAL;
            assert!(floor.record_read(Some((id, id)), now));
            assert!(floor.record_writers(if id > 5 { long.clone() } else { BTreeSet::new() }, now));
        }
        assert_eq!(floor.after(), 19);

        assert!(floor.record_read(None, now + LIST_INTERVAL));
        assert!(!floor.record_writers(BTreeSet::new(), now));
        assert_eq!(floor.after(), 5);
    }
}
