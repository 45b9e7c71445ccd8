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
use crate::storage::StoreError;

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
const RECLAIM_RETRY_AFTER: Duration = Duration::from_secs(30);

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
        while stop.run_until_cancelled(checks.tick()).await.is_some() {
            let grown = log.written_bytes() - logged;
            let (rows, freed) = replica.read(|machine| (machine.changed_rows(), machine.freed_bytes()));
            let is_low = replica.disk_space().headroom() != Headroom::Plenty;
            let due = grown.max(freed) >= options.bytes
                || rows >= options.rows
                || (grown > 0 && last.elapsed() >= options.interval)
                || (freed > 0 && is_low);
            let checkpointed = replica.last_checkpoint().applied;
            // Without room, purging and deleting go on until there is some.
            if due && replica.read_state(|state| state.applied) > checkpointed && checkpoint::has_room(replica).await {
                raft.trigger().snapshot().await.map_err(|_| CompactionError::Stopped)?;
                // Not for long: it may wait for the space that the next steps free.
                let wait = raft.wait(Some(CHECKPOINT_WAIT));
                if wait.metrics(|now| now.snapshot > checkpointed, "a newer snapshot").await.is_ok() {
                    (last, logged) = (Instant::now(), logged + grown);
                }
            }
            if let Some(upto) = self.purgeable(options).filter(|upto| Some(*upto) > purged) {
                purged = Some(upto);
                exports.withdraw_before(upto);
                info!(entry = upto, "purging the log");
                raft.trigger().purge_log(upto).await.map_err(|_| CompactionError::Stopped)?;
            }
            // A snapshot keeps what was deleted after it on disk.
            let stored = is_low.then(|| replica.store().segments_bytes());
            exports.remove_unwanted(stored.map_or(u64::MAX, |bytes| bytes + bytes / 4));
            if Instant::now() >= reclaim_at && !self.reclaim().await? {
                reclaim_at = Instant::now() + RECLAIM_RETRY_AFTER;
            }
        }
        if checkpoint::has_room(replica).await {
            checkpoint::take(replica).await?;
        }
        Ok(())
    }

    /// The last entry that the log no longer needs: the store has it, and it is not kept for followers.
    fn purgeable(&self, options: CheckpointOptions) -> Option<u64> {
        let crate::consensus::Inner { raft, log, replica, node, .. } = &*self.inner;
        let metrics = raft.metrics().borrow_watched().clone();
        let stored = metrics.snapshot?.index;
        let headroom = replica.disk_space().headroom();
        let kept = if headroom == Headroom::Plenty { options.log_keep_segments } else { 1 };
        let upto = log.last_before(kept)?.get().min(stored);
        // Otherwise a follower that needs a large snapshot would need the next one when it is done.
        if headroom != Headroom::None && log.metrics().disk_bytes < replica.store().segments_bytes() {
            let followers = metrics.replication.iter().flatten().filter(|(member, _)| *member != node);
            let alive = followers.filter(|(member, _)| self.responded_within(&metrics, **member, FOLLOWER_SILENCE_MAX));
            return alive.map(|(_, matched)| matched.map(|id| id.index)).fold(Some(upto), Option::min);
        }
        Some(upto)
    }

    /// One step of compacting the store. `false` if it has failed, but the store still works.
    async fn reclaim(&self) -> Result<bool, CheckpointError> {
        let (replica, store) = (&self.inner.replica, self.inner.replica.store());
        let step = tokio::task::spawn_blocking(move || {
            let reclaimed = store.space().and_then(|space| store.reclaim(space.free));
            (reclaimed, store.has_failed())
        });
        match step.await.expect("reclaiming never panics") {
            (Ok(_) | Err(StoreError::Replaced), _) => Ok(true),
            (Err(error), false) => {
                warn!(error = &error as &dyn std::error::Error, "can't compact the store");
                Ok(false)
            }
            (Err(error), true) => Err(replica.fail(error)),
        }
    }
}
