//! Keeps the disk small: checkpoints the state machine when due, purges the log, and reclaims space in the store.

use openraft::async_runtime::WatchReceiver;
use thiserror::Error;
use tokio::time::{Duration, Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::checkpoint::{self, CheckpointOptions};
use super::disk_space::Headroom;
use super::replica::CheckpointError;
use crate::consensus::Consensus;
use crate::storage::{ScrubOccasion, Store, StoreError};
use crate::task;

/// No more checkpoints can be taken: this node must stop.
#[derive(Debug, Error)]
pub enum CompactionError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("consensus has stopped")]
    Stopped,
}

/// How often the sizes are checked. At 100 MB/s a checkpoint is late by 20 MB.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// After this time a checkpoint goes on in the background.
const CHECKPOINT_WAIT: Duration = Duration::from_secs(2);

/// The leader keeps the entries for a follower that has responded within this time, which is enough for a restart.
const FOLLOWER_SILENCE_MAX: Duration = Duration::from_secs(60);

/// The pause after the store could not be compacted.
pub(super) const RECLAIM_RETRY_AFTER: Duration = Duration::from_secs(30);

/// When space is short, the store is compacted for this long between two checks.
const RECLAIM_SPURT: Duration = Duration::from_secs(1);

/// After this long without headroom, the log gives up all that it holds. By then followers have what was published before.
const SQUEEZE_AFTER: Duration = Duration::from_secs(2);

/// With less free space the log isn't rolled early: if that failed, no purge could be written.
const ROLL_BYTES: u64 = 1024 * 1024;

impl Consensus {
    /// Triggers Raft's snapshots, which are checkpoints, when they are due, and then the purge of the log. After `stop`, takes
    /// a last checkpoint, so that the next start is fast.
    pub(in crate::consensus) async fn compact(
        &self,
        options: CheckpointOptions,
        stop: CancellationToken,
    ) -> Result<(), CompactionError> {
        let crate::consensus::Inner { raft, log, replica, exports, .. } = &*self.inner;
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last, mut logged) = (Instant::now(), log.written_bytes());
        let (mut purged, mut reclaim_at) = (None, Instant::now());
        let mut had_headroom = Instant::now();
        while stop.run_until_cancelled(checks.tick()).await.is_some() {
            let grown = log.written_bytes() - logged;
            let (rows, freed) = replica.read(|machine| (machine.changed_rows(), machine.freed_bytes()));
            let headroom = replica.disk_space().headroom();
            if headroom != Headroom::None {
                had_headroom = Instant::now();
            }
            let (is_low, squeezes) = (headroom != Headroom::Plenty, had_headroom.elapsed() >= SQUEEZE_AFTER);
            let due = grown.max(freed) >= options.bytes
                || rows >= options.rows
                || last.elapsed() >= if squeezes { SQUEEZE_AFTER.min(options.interval) } else { options.interval }
                || (freed > 0 && is_low);
            let checkpointed = raft.metrics().borrow_watched().snapshot;
            // Without room, purging and deleting go on until there is some.
            if due && replica.read_state(|state| state.applied) > checkpointed && checkpoint::has_room(replica).await {
                raft.trigger().snapshot().await.map_err(|_| CompactionError::Stopped)?;
                // Not for long: it may wait for the space that the next steps free.
                let wait = raft.wait(Some(CHECKPOINT_WAIT));
                if wait.metrics(|now| now.snapshot > checkpointed, "a newer snapshot").await.is_ok() {
                    (last, logged) = (Instant::now(), logged + grown);
                }
            }
            checkpoint::renew(replica).await?;
            if squeezes {
                self.roll_log(SQUEEZE_AFTER).await;
            }
            self.purge(self.purgeable(options), &mut purged).await?;
            // A snapshot keeps what was deleted after it on disk.
            let stored = is_low.then(|| replica.store().segments_bytes());
            exports.remove_unwanted(stored.map_or(u64::MAX, |bytes| bytes + bytes / 4));
            let spurt_end = Instant::now() + if is_low { RECLAIM_SPURT } else { Duration::ZERO };
            while Instant::now() >= reclaim_at {
                let spare = replica.disk_space().spare_bytes();
                match self.compact_store(move |store, free| store.reclaim(free, spare)).await? {
                    Some(true) if Instant::now() < spurt_end => {}
                    Some(_) => break,
                    None => reclaim_at = Instant::now() + RECLAIM_RETRY_AFTER,
                }
            }
        }
        if checkpoint::has_room(replica).await {
            checkpoint::take(replica).await?;
            replica.scrub_database(ScrubOccasion::Stop).await;
            checkpoint::renew(replica).await?;
        }
        Ok(())
    }

    /// Closes the newest segment of the log if it is this old, and there is room for another.
    pub(super) async fn roll_log(&self, age: Duration) {
        if self.inner.log.newest_segment_age() < Some(age) {
            return;
        }
        let store = self.inner.replica.store();
        let space = task::spawn_blocking(move || store.space()).await.expect("measuring never panics");
        if space.is_ok_and(|space| space.free >= ROLL_BYTES) {
            self.inner.log.roll();
        }
    }

    /// Purges the log, as far as the store has its entries. `purged` is what the caller has asked for so far.
    pub(super) async fn purge(&self, upto: Option<u64>, purged: &mut Option<u64>) -> Result<(), CompactionError> {
        let stored = self.inner.raft.metrics().borrow_watched().snapshot.map(|id| id.index);
        let Some(upto) = upto.min(stored).filter(|upto| Some(*upto) > *purged) else { return Ok(()) };
        *purged = Some(upto);
        self.inner.exports.withdraw_before(upto);
        info!(entry = upto, "purging the log");
        self.inner.raft.trigger().purge_log(upto).await.map_err(|_| CompactionError::Stopped)
    }

    /// `upto`, or on a leader the last entry before it that all followers have which have responded within this time.
    pub(super) fn replicated(&self, upto: u64, silence_max: Duration) -> Option<u64> {
        let metrics = self.inner.raft.metrics().borrow_watched().clone();
        let followers = metrics.replication.iter().flatten().filter(|(member, _)| **member != self.inner.node);
        let alive = followers.filter(|(member, _)| self.responded_within(&metrics, **member, silence_max));
        alive.map(|(_, matched)| matched.map(|id| id.index)).fold(Some(upto), Option::min)
    }

    /// The last entry that is not kept for followers.
    fn purgeable(&self, options: CheckpointOptions) -> Option<u64> {
        let crate::consensus::Inner { log, replica, exports, .. } = &*self.inner;
        let headroom = replica.disk_space().headroom();
        let kept = if headroom == Headroom::Plenty { options.log_keep_segments } else { 1 };
        let upto = log.last_before(kept)?.get();
        let is_smaller_than_snapshot = log.metrics().disk_bytes < replica.store().segments_bytes();
        let waits = match headroom {
            // Otherwise a follower that needs a large snapshot would need the next one when it is done.
            Headroom::Plenty => is_smaller_than_snapshot || exports.is_follower_catching_up(),
            Headroom::Low => is_smaller_than_snapshot,
            Headroom::None => false,
        };
        if waits { self.replicated(upto, FOLLOWER_SILENCE_MAX) } else { Some(upto) }
    }

    /// One step of compacting the store, which gets the free bytes of its disk. `None` if it has failed, but the store still
    /// works.
    pub(super) async fn compact_store<T: Default + Send + 'static>(
        &self,
        step: impl FnOnce(&Store, u64) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Option<T>, CheckpointError> {
        let (replica, store) = (&self.inner.replica, self.inner.replica.store());
        let step = move || (store.space().and_then(|space| step(&store, space.free)), store.has_failed());
        match task::spawn_blocking(step).await.expect("compacting never panics") {
            (Ok(done), _) => Ok(Some(done)),
            (Err(StoreError::Replaced), _) => Ok(Some(T::default())),
            (Err(error), false) => {
                warn!(error = &error as &dyn std::error::Error, "can't compact the store");
                Ok(None)
            }
            (Err(error), true) => Err(replica.fail(error)),
        }
    }
}
