//! Slows applying down to the speed of the store.
//!
//! What is applied during a checkpoint stays in memory until the next one. If it comes faster than the store writes it, applying
//! has to wait. Many short waits, spread over the checkpoint, delay a publish far less than one at its end.
//!
//! Entries are applied in order, so a wait there delays every publish. What changes many topics at once therefore waits
//! *before* it is proposed, and applying only if that was not enough.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// What a row takes until that has been measured: about as long as among millions of topics.
const ROW_TIME_ASSUMED: Duration = Duration::from_micros(100);

/// A checkpoint that takes longer has been waiting, for example for disk space.
const ROW_TIME_MAX: Duration = Duration::from_millis(1);

/// The time of a smaller checkpoint is mostly that of its syncs.
const MEASURED_ROWS_MIN: u32 = 5_000;

/// However large a checkpoint is, this fraction of the limit may change without a wait.
const BURST_DIVISOR: u32 = 8;

/// Applying may be ahead of admission by this fraction of the limit: for what was admitted, and for single publishes.
const RESERVE_DIVISOR: usize = 8;

/// Waits grow while a checkpoint is late. Twice the limit of rows is admitted when it has taken this multiple of its time.
const OVERRUN_MAX: f64 = 20.0;

#[derive(Debug)]
pub(super) struct Throttle(watch::Sender<Pace>);

#[derive(Clone, Copy, Debug)]
struct Pace {
    /// How long the last large checkpoint took for a row.
    row_time: Duration,
    running: Option<Running>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct Running {
    since: Instant,
    rows: u32,
}

impl Default for Throttle {
    fn default() -> Self {
        Self(watch::Sender::new(Pace { row_time: ROW_TIME_ASSUMED, running: None }))
    }
}

impl Throttle {
    pub(super) fn begin_checkpoint(&self, rows: usize) {
        self.0.send_modify(|pace| pace.running = Some(Running { since: Instant::now(), rows: saturate(rows) }));
    }

    pub(super) fn end_checkpoint(&self) {
        self.0.send_modify(|pace| {
            if let Some(Running { since, rows }) = pace.running.take().filter(|done| done.rows >= MEASURED_ROWS_MIN) {
                pace.row_time = (since.elapsed() / rows).min(ROW_TIME_MAX);
            }
        });
    }

    /// Waits until this many rows may have changed, so that they reach `limit` when the running checkpoint is expected to end.
    /// It never waits longer than for that end.
    pub(super) async fn admit(&self, changed: usize, limit: usize) {
        let pace = *self.0.borrow();
        if let Some(at) = pace.allows_at(saturate(changed), saturate(limit)).filter(|at| *at > Instant::now()) {
            drop(timeout_at(at, self.0.subscribe().wait_for(|now| now.running != pace.running)).await);
        }
    }

    /// As [`Self::admit`], for entries that are committed.
    pub(super) async fn wait(&self, changed: usize, limit: usize) {
        self.admit(changed.saturating_sub(limit / RESERVE_DIVISOR), limit).await;
    }
}

impl Pace {
    /// `None` if there is nothing to wait for.
    fn allows_at(self, changed: u32, limit: u32) -> Option<Instant> {
        let Running { since, rows } = self.running?;
        let burst = limit.saturating_sub(rows).max(limit / BURST_DIVISOR);
        let share = match changed.checked_sub(limit) {
            None => f64::from(changed.checked_sub(burst)?) / f64::from(limit - burst),
            Some(excess) => OVERRUN_MAX.powf((f64::from(excess) / f64::from(limit)).min(1.0)),
        };
        since.checked_add((self.row_time * rows).mul_f64(share))
    }
}

fn saturate(rows: usize) -> u32 {
    u32::try_from(rows).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::sleep;

    use super::*;

    const LIMIT: usize = 40_000;

    /// Proposes groups of 200 rows as fast as it may, beside a checkpoint. Returns their rows, and the longest wait.
    async fn flood(throttle: &Throttle, rows: usize, row_time: Duration) -> (usize, Duration) {
        let (mut changed, mut longest) = (0, Duration::ZERO);
        throttle.begin_checkpoint(rows);
        let apply = async {
            loop {
                let began = Instant::now();
                throttle.admit(changed, LIMIT).await;
                assert!(throttle.wait(changed + 2_000, LIMIT).now_or_never().is_some(), "others needn't wait");
                (changed, longest) = (changed + 200, longest.max(began.elapsed()));
            }
        };
        tokio::select! {
            () = sleep(row_time * saturate(rows)) => throttle.end_checkpoint(),
            _ = apply => {}
        }
        (changed, longest)
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_gets_the_speed_of_the_store_in_even_waits() {
        for row_time in [20, 100, 900].map(Duration::from_micros) {
            let throttle = Throttle::default();
            let (first, _) = flood(&throttle, LIMIT / 2, row_time).await;
            let (second, _) = flood(&throttle, first, row_time).await;
            let (third, longest) = flood(&throttle, second, row_time).await;
            assert!(
                first < 2 * LIMIT && [second, third].iter().all(|rows| rows.abs_diff(LIMIT) < 500),
                "{first} {second} {third}"
            );
            assert!(longest <= row_time * 300, "{longest:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_not_admitted_waits_to_be_applied() {
        let throttle = Throttle::default();
        throttle.begin_checkpoint(LIMIT);
        assert!(throttle.wait(LIMIT / 2, LIMIT).now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_waits_for_a_burst_or_beyond_the_checkpoint() {
        let (throttle, began) = (Throttle::default(), Instant::now());
        throttle.wait(10 * LIMIT, LIMIT).await;
        throttle.begin_checkpoint(100 * LIMIT);
        throttle.wait(LIMIT / 10, LIMIT).await;
        tokio::join!(throttle.wait(LIMIT, LIMIT), async { throttle.end_checkpoint() });
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
