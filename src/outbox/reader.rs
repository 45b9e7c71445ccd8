//! Finds the next rows with little work and few bytes, and checks that it could have seen them.

use std::time::Duration;

use tokio::time::Instant;

use super::floor::{BOTTOM, Floor};
use super::table::{Access, Table, Waiting};
use super::{OutboxError, RefusedRows};

/// How often the access to the table is checked, and at most how often the table is scanned from the bottom.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// So that the finding follows soon.
const CHECK_AFTER_REFUSAL: Duration = Duration::from_secs(1);

/// If a scan takes longer, reads begin at a [`Floor`].
const SLOW_SCAN: Duration = Duration::from_millis(5);

/// The time from one scan to the next, and from one poll to the next, is at least so many times what it has cost. Together they
/// keep the database at work for less than a fifth of the time.
const SCAN_PAUSE_FACTOR: u32 = 40;
const POLL_PAUSE_FACTOR: u32 = 6;

pub(super) struct Reader {
    pub(super) table: Table,
    access: Access,
    next_check: Instant,
    next_scan: Instant,
    scan_cost: Duration,
    /// As the last scan has found them, and those that this node has marked since.
    refused_count: u64,
    floor: Option<Floor>,
    /// Whether the last read found nothing, so that the next one is first only a question.
    is_idle: bool,
}

impl Reader {
    pub(super) fn new(table: Table) -> Self {
        let (now, access, scan_cost) = (Instant::now(), Access::default(), Duration::ZERO);
        Self {
            table,
            access,
            next_check: now,
            next_scan: now,
            scan_cost,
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

    /// Why an empty read doesn't show that no row waits.
    pub(super) fn doubt(&self) -> Option<OutboxError> {
        self.access.hides_rows.then(|| self.table.hidden())
    }

    pub(super) fn count_marked(&mut self, rows: u64) {
        self.refused_count += rows;
        if rows > 0 {
            self.next_check = self.next_check.min(Instant::now() + CHECK_AFTER_REFUSAL);
        }
    }

    /// The first rows that wait, at most `rows_max`.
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
            if floor.read(waiting.ids()?, Instant::now()) && !floor.list(self.table.writers().await?, Instant::now()) {
                continue;
            }
            // A row that was reset is below the floor, and an `end` must not overtake it.
            if after > BOTTOM && waiting.has_end() && self.table.refused_count().await? != self.refused_count {
                self.next_scan = Instant::now();
                continue;
            }
            return Ok(waiting);
        }
    }

    /// The least time from the beginning of this poll to that of the next.
    pub(super) fn pause(waiting: &Waiting) -> Duration {
        waiting.cost * POLL_PAUSE_FACTOR
    }

    async fn scan(&mut self) -> Result<(), OutboxError> {
        let scan = self.table.scan().await?;
        (self.refused_count, self.scan_cost) = (scan.refused_count, scan.cost);
        self.next_scan = Instant::now() + CHECK_INTERVAL.max(scan.cost * SCAN_PAUSE_FACTOR);
        let has_floor = scan.cost > SLOW_SCAN && self.table.has_rising_ids().await?;
        self.floor = has_floor.then(|| self.floor.take().unwrap_or_else(Floor::new));
        if let Some((floor, lowest)) = self.floor.as_mut().zip(scan.lowest) {
            floor.found(lowest);
        }
        Ok(())
    }
}
