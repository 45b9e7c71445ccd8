//! The storage maintenance loop, which frees disk space and erases deleted data. In each tick it takes measurements,
//! computes a [plan](super::plan), and executes the plan.

use openraft::async_runtime::WatchReceiver;
use thiserror::Error;
use tokio::time::{Duration, Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::checkpoint::{self, CheckpointOptions};
use super::plan::{
    FollowerProgress, Headroom, MaintenanceAges, MaintenanceStep, PendingChanges, StorageUsage, is_urgent, plan,
};
use super::repair;
use super::replica::CheckpointError;
use crate::consensus::{Consensus, Inner};
use crate::domain::LogIndex;
use crate::storage::{Store, StoreError};
use crate::task;

/// No more checkpoints can be taken: this node must stop.
#[derive(Debug, Error)]
pub(crate) enum CompactionError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("consensus has stopped")]
    Stopped,
}

/// How often the loop checks which maintenance is due. At a write rate of 100 MB/s, a checkpoint starts up to 20 MB
/// late.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(200);

/// How long the loop waits for a checkpoint. A slower checkpoint continues in the background, since it may be waiting
/// for space that the next steps free.
const CHECKPOINT_WAIT: Duration = Duration::from_secs(2);

/// The silence after which a follower counts as not responding.
const FOLLOWER_RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);

/// How long the leader keeps log entries for a follower that may be restarting, or catching up after a snapshot.
const FOLLOWER_ABSENCE_MAX: Duration = Duration::from_secs(60);

/// How long compaction waits before it retries after failing to rewrite segments.
const COMPACTION_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The pause after a rewrite has found damage. It is short, because the damaged segment is then repaired or skipped,
/// and other segments may free space.
const COMPACTION_RETRY_DELAY_AFTER_DAMAGE: Duration = Duration::from_secs(2);

/// The normal read rate of a sweep. A store that is too large to finish in time at this rate is swept faster.
const SWEEP_BYTES_PER_SECOND: u64 = 16 * 1024 * 1024;

/// The free space that is required to rotate the log early. A rotation that hit a full disk would block the purges that
/// free space.
const LOG_ROTATION_FREE_BYTES_MIN: u64 = 1024 * 1024;

/// The maintenance loop, and the state that it keeps between ticks.
pub(in crate::consensus) struct MaintenanceLoop {
    consensus: Consensus,
    limits: CheckpointOptions,
    /// The time within which deleted data must be erased (`--erase-within`).
    erase_within: Duration,
    checkpointed_at: Instant,
    /// The log's counter of written bytes when the last checkpoint began.
    logged_bytes: u64,
    /// The highest index up to which a purge was requested.
    purge_requested_upto: Option<u64>,
    had_headroom_at: Instant,
    downloads_cleaned_at: Instant,
    next_reclaim_at: Instant,
    next_sweep_at: Instant,
}

impl MaintenanceLoop {
    pub(in crate::consensus) fn new(consensus: Consensus, limits: CheckpointOptions, erase_within: Duration) -> Self {
        let now = Instant::now();
        Self {
            logged_bytes: consensus.written_bytes(),
            consensus,
            limits,
            erase_within,
            checkpointed_at: now,
            purge_requested_upto: None,
            had_headroom_at: now,
            downloads_cleaned_at: now,
            next_reclaim_at: now,
            next_sweep_at: now,
        }
    }

    /// Runs maintenance until `stop` is cancelled. It then takes a final checkpoint, so that the next start is fast.
    pub(in crate::consensus) async fn run(mut self, stop: CancellationToken) -> Result<(), CompactionError> {
        let replica = &self.consensus.replica().clone();
        let mut ticks = interval(MAINTENANCE_INTERVAL.min(self.erase_within / 32));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            let disk = self.storage_usage();
            let started = Instant::now();
            if disk.free_space.headroom != Headroom::None {
                self.had_headroom_at = Instant::now();
            }

            let ages = self.maintenance_ages();
            replica.store().pacer().set_urgent(is_urgent(&disk, &ages));
            for step in plan(&disk, &ages, &self.follower_progress()) {
                self.run_step(step, started.elapsed().clamp(MAINTENANCE_INTERVAL, CHECKPOINT_WAIT)).await?;
            }
        }

        replica.store().pacer().set_urgent(true);
        if checkpoint::has_room(replica).await {
            checkpoint::take(replica).await?;
            repair::scrub_metadata_before_stop(replica).await?;
        }
        Ok(())
    }

    fn storage_usage(&self) -> StorageUsage {
        let Inner { raft, log, replica, .. } = &*self.consensus.inner;
        let stored = raft.metrics().borrow_watched().snapshot;
        let (rows, freed_bytes) = replica.read(|machine| (machine.changed_rows(), machine.freed_bytes()));
        let bytes = checkpoint::needed_bytes(replica);
        let logged_bytes = log.written_bytes() - self.logged_bytes;
        let pending = PendingChanges { rows, bytes, freed_bytes, logged_bytes };

        StorageUsage {
            limits: self.limits,
            free_space: replica.disk_space().free_space(),
            pending: (replica.read_state(|state| state.applied) > stored).then_some(pending),
            store_bytes: replica.store().segments_bytes(),
            bytes_pinned_by_exports: replica.store().dead_bytes().pinned_by_exports,
            log_bytes: log.metrics().disk_bytes,
            last_entry_before_kept_segments: log.last_before(self.limits.log_keep_segments).map(LogIndex::get),
            last_entry_before_newest_segment: log.last_before(1).map(LogIndex::get),
        }
    }

    fn maintenance_ages(&self) -> MaintenanceAges {
        let Inner { log, replica, .. } = &*self.consensus.inner;
        MaintenanceAges {
            erase_within: self.erase_within,
            since_checkpoint: self.checkpointed_at.elapsed(),
            newest_log_segment: log.newest_segment_age().unwrap_or_default(),
            last_entry_due_for_erasure: instant_ago(self.erase_within / 2)
                .and_then(|time| log.last_index_closed_before(time))
                .map(LogIndex::get),
            oldest_unswept_deletion: replica.store().unswept_since().map(|since| since.elapsed()).unwrap_or_default(),
            since_download_cleanup: self.downloads_cleaned_at.elapsed(),
            without_headroom: self.had_headroom_at.elapsed(),
        }
    }

    fn follower_progress(&self) -> FollowerProgress {
        let Inner { raft, exports, node, .. } = &*self.consensus.inner;
        let metrics = raft.metrics().borrow_watched().clone();
        let replicated = |silence_max| {
            let followers = metrics.replication.iter().flatten().filter(|(member, _)| *member != node);
            let alive =
                followers.filter(|(member, _)| self.consensus.responded_within(&metrics, **member, silence_max));
            alive.map(|(_, matched)| matched.map(|id| id.index)).fold(Some(u64::MAX), Option::min)
        };

        FollowerProgress {
            replicated_to_responding: replicated(FOLLOWER_RESPONSE_TIME_MAX),
            replicated_to_recently_seen: replicated(FOLLOWER_ABSENCE_MAX),
            is_catching_up: exports.is_follower_catching_up(),
            had_recent_snapshot: exports.is_in_use(FOLLOWER_ABSENCE_MAX.max(self.erase_within / 8)),
        }
    }

    /// Executes one step. A step that rewrites segments may run for `time_slice`, which grows with the time that the
    /// tick's earlier steps took, so that slow checkpoints don't starve it.
    async fn run_step(&mut self, step: MaintenanceStep, time_slice: Duration) -> Result<(), CompactionError> {
        let Inner { log, replica, exports, snapshot_install_lock, .. } = &*self.consensus.inner;
        match step {
            MaintenanceStep::Checkpoint => self.checkpoint().await?,
            MaintenanceStep::RollLog => {
                let store = replica.store();
                let space = task::spawn_blocking(move || store.space()).await.expect("measuring never panics");
                if space.is_ok_and(|space| space.free >= LOG_ROTATION_FREE_BYTES_MIN) {
                    log.roll();
                }
            }
            MaintenanceStep::PurgeLog { upto } => self.purge(upto).await?,
            MaintenanceStep::RemoveSnapshotDownloads => {
                if let Ok(mut receiver) = snapshot_install_lock.try_lock() {
                    receiver.discard_all().await;
                    self.downloads_cleaned_at = Instant::now();
                }
            }
            MaintenanceStep::DropSnapshots { age_max, bytes_max } => {
                exports.remove_unread_or_oversized(bytes_max);
                exports.remove_older_than(age_max);
            }
            MaintenanceStep::RemoveDamagedStores { age, why } => {
                let set_aside = replica.store().set_aside_dirs();
                task::spawn_blocking(move || set_aside.remove(age, why)).await.expect("removing never panics");
            }
            MaintenanceStep::ReclaimSpace { spare_bytes, is_urgent } => {
                let reclaim = move |store: &Store, free| {
                    // Unless space is urgently needed, compaction pauses to leave the disk to the log for half of the
                    // time.
                    let started = Instant::now();
                    let pause_max = if is_urgent { Duration::ZERO } else { MAINTENANCE_INTERVAL };
                    let has_worked = store.reclaim(free, spare_bytes)?;
                    Ok(if has_worked { Some(pause_max.min(started.elapsed() * 2)) } else { None })
                };
                self.next_reclaim_at = self.rewrite_segments(self.next_reclaim_at, time_slice, reclaim).await?;
            }
            MaintenanceStep::Sweep { age } => {
                let time = self.erase_within / 8;
                let sweep = move |store: &Store, free| {
                    let Some(before) = instant_ago(age) else { return Ok(None) };
                    Ok(store.sweep(before, free)?.map(|bytes| sweep_pause(bytes, store.segments_bytes(), time)))
                };
                self.next_sweep_at = self.rewrite_segments(self.next_sweep_at, time_slice, sweep).await?;
            }
        }
        Ok(())
    }

    /// Takes a checkpoint by triggering a Raft snapshot. If the disk has no room for it, the checkpoint is skipped, so
    /// that the other steps can free space.
    async fn checkpoint(&mut self) -> Result<(), CompactionError> {
        let Inner { raft, log, replica, .. } = &*self.consensus.inner;
        let stored = raft.metrics().borrow_watched().snapshot;
        let logged_bytes = log.written_bytes();

        if checkpoint::has_room(replica).await {
            raft.trigger().snapshot().await.map_err(|_| CompactionError::Stopped)?;

            // A checkpoint that outlasts the wait counts too. Otherwise, the same entries would make another one due.
            let wait = raft.wait(Some(CHECKPOINT_WAIT));
            let _ = wait.metrics(|now| now.snapshot > stored, "a newer snapshot").await;
            self.checkpointed_at = Instant::now();
            self.logged_bytes = logged_bytes;
        }
        Ok(())
    }

    async fn purge(&mut self, upto: u64) -> Result<(), CompactionError> {
        let Inner { raft, exports, .. } = &*self.consensus.inner;
        let stored = raft.metrics().borrow_watched().snapshot.map(|id| id.index);
        let Some(upto) = stored.min(Some(upto)) else { return Ok(()) };
        if Some(upto) <= self.purge_requested_upto {
            return Ok(());
        }

        self.purge_requested_upto = Some(upto);
        exports.stop_offering_before(upto);
        info!(entry = upto, "purging the log");
        raft.trigger().purge_log(upto).await.map_err(|_| CompactionError::Stopped)
    }

    /// Repeats `step` while it is due, for at most `time_slice`, and returns when the next step is due. `step` gets the
    /// disk's free bytes, and returns the pause before the next step, or `None` if there was nothing to do.
    async fn rewrite_segments(
        &self,
        due: Instant,
        time_slice: Duration,
        step: impl Fn(&Store, u64) -> Result<Option<Duration>, StoreError> + Copy + Send + 'static,
    ) -> Result<Instant, CheckpointError> {
        let replica = self.consensus.replica();
        let started = Instant::now();

        // Rewrites are rate-limited by pauses. Idle time since the last call counts towards these pauses, but at most
        // one time slice of it.
        let mut due = due.max(started.checked_sub(time_slice).unwrap_or(started));
        while due <= Instant::now() && started.elapsed() < time_slice {
            let store = replica.store();
            let step = move || (store.space().and_then(|space| step(&store, space.free)), store.has_failed());
            match task::spawn_blocking(step).await.expect("rewriting never panics") {
                (Ok(Some(pause)), _) => due += pause,
                (Ok(None) | Err(StoreError::Replaced), _) => break,
                (Err(error), false) => {
                    warn!(error = &error as &dyn std::error::Error, "can't compact the store");
                    let is_damage = matches!(error, StoreError::Damaged { .. });
                    let pause = if is_damage { COMPACTION_RETRY_DELAY_AFTER_DAMAGE } else { COMPACTION_RETRY_DELAY };
                    due = Instant::now() + pause.min(self.erase_within / 8);
                }
                (Err(error), true) => return Err(replica.fail(error)),
            }
        }
        Ok(due)
    }
}

fn instant_ago(time: Duration) -> Option<std::time::Instant> {
    std::time::Instant::now().checked_sub(time)
}

/// The pause that limits a sweep's rate after it has read `bytes`. It is shortened if sweeping all `store_bytes` would
/// otherwise take longer than `time`.
fn sweep_pause(bytes: u64, store_bytes: u64, time: Duration) -> Duration {
    let usual = Duration::from_micros(bytes.saturating_mul(1_000_000) / SWEEP_BYTES_PER_SECOND);
    usual.min(time / u32::try_from(store_bytes / bytes.max(1)).unwrap_or(u32::MAX).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::Timing;
    use crate::consensus::disk::plan::FreeSpace;
    use crate::consensus::testing::{LoggedLines, TEST_TIMEOUT, start_first_node};

    #[tokio::test]
    async fn low_disk_space_makes_background_io_urgent_at_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        let store = consensus.replica().store();

        for (headroom, expected) in [(Headroom::Plenty, false), (Headroom::Low, true)] {
            consensus.set_free_space(FreeSpace { headroom, ..FreeSpace::default() });
            assert_eq!(store.pacer().is_urgent(), expected);
        }
    }

    #[tokio::test]
    async fn a_slow_checkpoint_does_not_immediately_trigger_another_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        let mut maintenance = MaintenanceLoop::new(consensus.clone(), CheckpointOptions::default(), Duration::MAX);
        maintenance.logged_bytes = 0;

        let _blocks_checkpoints = consensus.replica().lock_store().await;
        maintenance.checkpoint().await.expect("consensus runs");
        assert!(maintenance.logged_bytes > 0);
    }

    #[tokio::test]
    async fn a_purge_that_is_planned_in_several_ticks_is_logged_once() {
        let logged = LoggedLines::record();
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        let mut maintenance = MaintenanceLoop::new(consensus.clone(), CheckpointOptions::default(), Duration::MAX);
        consensus.caught_up().await;
        maintenance.checkpoint().await.expect("consensus runs");
        let wait = consensus.inner.raft.wait(Some(TEST_TIMEOUT));
        wait.metrics(|now| now.snapshot.is_some(), "a checkpoint").await.expect("it is taken");

        for _ in 0..2 {
            maintenance.purge(u64::MAX).await.expect("consensus runs");
        }
        assert_eq!(logged.count("purging the log"), 1);
    }
}
