//! Reads the next rows with little database work and traffic, and checks that no rows are hidden from the broker.

use std::time::Duration;

use tokio::time::Instant;

use super::floor::{BOTTOM, Floor};
use super::table::{Access, Table, Waiting};
use super::{OutboxError, RefusedRows};

/// The interval between checks of the access to the table, and the minimum interval between periodic scans of it.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The next check happens this soon after a row is refused, so that the refusal is reported promptly.
const CHECK_AFTER_REFUSAL: Duration = Duration::from_secs(1);

/// If a scan from the lowest id takes longer than this, reads use a [`Floor`] to skip the deleted rows.
const SLOW_SCAN: Duration = Duration::from_millis(5);

/// The interval between two scans is at least this multiple of a scan's duration, to limit the load on the database.
const SCAN_PAUSE_FACTOR: u32 = 40;
/// The interval between two polls of the table is at least this multiple of a poll's duration. Together, scans and
/// polls keep the database busy for less than a fifth of the time.
const POLL_PAUSE_FACTOR: u32 = 6;

pub(super) struct Reader {
    pub(super) table: Table,
    access: Access,
    next_check: Instant,
    next_scan: Instant,
    scan_cost: Duration,
    /// The number of refused rows at the last scan, plus the rows that this node has marked as refused since.
    refused_count: u64,
    floor: Option<Floor>,
    /// Whether the last read found nothing. The next read then begins with a cheaper query for whether any row exists.
    is_idle: bool,
}

impl Reader {
    pub(super) fn new(table: Table) -> Self {
        let now = Instant::now();
        Self {
            table,
            access: Access::default(),
            next_check: now,
            next_scan: now,
            scan_cost: Duration::ZERO,
            refused_count: 0,
            floor: None,
            is_idle: false,
        }
    }

    /// Whether it is time to [check](Self::check).
    pub(super) fn is_check_due(&self) -> bool {
        Instant::now() >= self.next_check
    }

    /// Checks the access to the table. Returns the refused rows.
    pub(super) async fn check(&mut self) -> Result<Option<RefusedRows>, OutboxError> {
        self.access = self.table.access().await?;
        self.next_check = Instant::now() + CHECK_INTERVAL;
        self.table.refused_rows().await
    }

    /// The error to report if row-level security may hide rows. An empty read then doesn't prove that no row is
    /// waiting.
    pub(super) fn visibility_error(&self) -> Option<OutboxError> {
        if self.access.hides_rows { Some(self.table.hidden_rows_error()) } else { None }
    }

    pub(super) fn count_marked(&mut self, rows: u64) {
        self.refused_count += rows;
        if rows > 0 {
            self.next_check = self.next_check.min(Instant::now() + CHECK_AFTER_REFUSAL);
        }
    }

    /// Reads up to `rows_max` waiting rows, in the order of their ids.
    pub(super) async fn read(&mut self, rows_max: usize) -> Result<Waiting, OutboxError> {
        loop {
            if Instant::now() >= self.next_scan {
                self.scan().await?;
            }

            let after = self.floor.as_ref().map_or(BOTTOM, Floor::after);
            let waiting = if self.is_idle && !self.table.has_rows(after, self.access).await? {
                Waiting::none(if after == BOTTOM { self.scan_cost } else { Duration::ZERO })
            } else {
                self.table.read(after, rows_max).await?
            };
            self.is_idle = waiting.is_empty();

            let Some(floor) = &mut self.floor else { return Ok(waiting) };
            let must_list_writers = floor.record_read(waiting.id_range()?, Instant::now());
            if must_list_writers {
                let writers = self.table.writers().await?;
                let is_read_valid = floor.record_writers(writers, Instant::now());
                if !is_read_valid {
                    continue;
                }
            }

            // If the number of refused rows has changed, an operator may have reset one whose id this read skipped.
            // Scan the whole table first, so that the reset row is published before a row that ends its topic.
            if after > BOTTOM && waiting.has_end() && self.table.refused_count().await? != self.refused_count {
                self.next_scan = Instant::now();
                continue;
            }
            return Ok(waiting);
        }
    }

    /// The minimum time from the start of the poll that returned `waiting` to the start of the next poll.
    pub(super) fn poll_interval_min(waiting: &Waiting) -> Duration {
        waiting.cost * POLL_PAUSE_FACTOR
    }

    /// Scans the table from its lowest id. If that is slow, later reads use a `Floor` to skip the deleted rows.
    async fn scan(&mut self) -> Result<(), OutboxError> {
        let scan = self.table.scan().await?;
        self.refused_count = scan.refused_count;
        self.scan_cost = scan.cost;
        self.next_scan = Instant::now() + CHECK_INTERVAL.max(scan.cost * SCAN_PAUSE_FACTOR);

        let uses_floor = scan.cost > SLOW_SCAN && self.table.has_rising_ids().await?;
        if !uses_floor {
            self.floor = None;
            return Ok(());
        }

        let floor = self.floor.get_or_insert_with(Floor::new);
        if let Some(lowest) = scan.lowest {
            floor.reset_if_hiding(lowest);
        }
        Ok(())
    }
}
