//! Takes what was deleted or has expired out of this node's files, within a bound.
//!
//! Each node does it by itself. The bound is spent like this:
//!
//! | part | for |
//! |---|---|
//! | 1/8 | a checkpoint records the deletion in the store, and the log closes the segment with the message |
//! | 1/2 | waiting: most segments go by themselves meanwhile, followers catch up from the log, and a segment that keeps losing rows is rewritten only twice within the bound |
//! | 1/4 | purging the log, and sweeping the store at a steady pace |
//! | 1/8 | reserve: erasing is reported as overdue before the bound has passed |

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::checkpoint::CheckpointOptions;
use super::compaction::{CompactionError, RECLAIM_RETRY_AFTER};
use super::disk_space::Headroom;
use super::snapshot;
use crate::consensus::Consensus;
use crate::domain::LogIndex;
use crate::task;

/// How often the ages are checked, at least.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The pace of a sweep, unless the store is too large for it.
const SWEEP_BYTES_PER_SECOND: u64 = 16 * 1024 * 1024;

/// With a bound of seconds, a busy machine is late by this much without anything being wrong.
const TOLERATED_DELAY: Duration = Duration::from_secs(5);

/// During a snapshot and at least this long after it, the log waits for followers that respond, so that they don't need the next one.
const CATCH_UP_TIME_MIN: Duration = Duration::from_secs(60);
const FOLLOWER_SILENCE_MAX: Duration = Duration::from_secs(2);

/// The bound, and since when this node could work on it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Erasure {
    within: Duration,
    started: Instant,
}

/// What keeps deleted messages on disk for too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Damage,
    /// A backup or a snapshot that is being read.
    Export,
    /// It isn't purged.
    Log,
    /// It is too slow, or too full.
    Disk,
}

impl Erasure {
    pub(crate) fn new(within: Duration) -> Self {
        Self { within, started: Instant::now() }
    }

    /// Checkpoints that come often enough for it.
    pub(crate) fn adjust(self, options: CheckpointOptions) -> CheckpointOptions {
        CheckpointOptions { interval: options.interval.min(self.within / 8), ..options }
    }

    /// What was deleted before this time has waited long enough.
    fn cutoff(self) -> Option<Instant> {
        Instant::now().checked_sub(self.within / 2)
    }

    fn is_overdue(self, since: Option<Instant>) -> bool {
        let work = self.within / 4 + TOLERATED_DELAY;
        self.started.elapsed() > work
            && since.is_some_and(|since| since.elapsed().saturating_sub(work) > self.within / 2)
    }

    async fn pause(self) {
        sleep(CHECK_INTERVAL_MAX.min(self.within / 32)).await;
    }
}

impl Consensus {
    /// Runs until consensus stops, or the store fails.
    pub(crate) async fn erase(self, erasure: Erasure) {
        // The node stops for either error, and reports it then.
        let _ = tokio::try_join!(self.erase_from_log(erasure), self.erase_from_store(erasure));
    }

    /// Why erasing is overdue, if it is.
    pub(crate) fn erasure_obstacle(&self, erasure: Erasure) -> Option<Obstacle> {
        let store = self.inner.replica.store();
        if !erasure.is_overdue(store.unswept_since()) {
            return erasure.is_overdue(self.inner.log.oldest_closed_at()).then_some(Obstacle::Log);
        }
        Some(match store.damage() {
            Some(_) => Obstacle::Damage,
            None if store.is_exported() => Obstacle::Export,
            None => Obstacle::Disk,
        })
    }

    async fn erase_from_log(&self, erasure: Erasure) -> Result<(), CompactionError> {
        let crate::consensus::Inner { log, exports, .. } = &*self.inner;
        let mut purged = None;
        loop {
            erasure.pause().await;
            self.roll_log(erasure.within / 8).await;
            let mut upto = erasure.cutoff().and_then(|cutoff| log.last_closed_before(cutoff)).map(LogIndex::get);
            if exports.is_in_use(CATCH_UP_TIME_MIN.max(erasure.within / 8)) {
                upto = upto.and_then(|upto| self.replicated(upto, FOLLOWER_SILENCE_MAX));
            }
            self.purge(upto, &mut purged).await?;
        }
    }

    async fn erase_from_store(&self, erasure: Erasure) -> Result<(), CompactionError> {
        let crate::consensus::Inner { replica, exports, installing, incoming_dir, .. } = &*self.inner;
        let mut tidied = Instant::now();
        loop {
            erasure.pause().await;
            exports.remove_older_than(CHECK_INTERVAL_MAX.max(erasure.within / 4));
            if tidied.elapsed() >= erasure.within / 4
                && let Ok(_no_transfer) = installing.try_lock()
            {
                // A transfer that can't remove them reports it.
                let _ = snapshot::remove_files(incoming_dir, None).await;
                tidied = Instant::now();
            }
            while let Some(cutoff) =
                erasure.cutoff().filter(|cutoff| replica.store().unswept_since().is_some_and(|since| since < *cutoff))
            {
                match self.compact_store(move |store, free| store.sweep(cutoff, free)).await? {
                    Some(Some(bytes)) => sleep(pace(bytes, replica.store().segments_bytes(), erasure.within / 8)).await,
                    Some(None) => break,
                    None => sleep(RECLAIM_RETRY_AFTER.min(erasure.within / 8)).await,
                }
            }
        }
    }

    /// Removes the damaged stores that were set aside, once they are old or space is short. Returns
    /// the disk space of those that are left.
    pub(crate) async fn tend_set_aside(&self, erasure: Erasure) -> Option<u64> {
        let replica = &self.inner.replica;
        let set_aside = replica.store().predecessors();
        let (age, why) = match replica.disk_space().headroom() {
            Headroom::Plenty => (erasure.within / 4 * 3, "it may hold deleted messages (--erase-within)"),
            Headroom::Low | Headroom::None => (Duration::ZERO, "the disk is nearly full"),
        };
        let tend = move || {
            set_aside.remove(age, why);
            set_aside.bytes()
        };
        task::spawn_blocking(tend).await.expect("removing never panics")
    }
}

/// The pause after reading `bytes`, so that all `store_bytes` take no longer than `time`.
fn pace(bytes: u64, store_bytes: u64, time: Duration) -> Duration {
    let usual = Duration::from_micros(bytes.saturating_mul(1_000_000) / SWEEP_BYTES_PER_SECOND);
    usual.min(time / u32::try_from(store_bytes / bytes.max(1)).unwrap_or(u32::MAX).max(1))
}
