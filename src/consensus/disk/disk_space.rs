//! A disk that is full or stalled: the node stays a member, but takes no part in Raft until it can store again.
//!
//! The log keeps what it could not write and retries, so to openraft the disk is just slow. Checkpoints are postponed,
//! and block only when memory is used up or another node needs one. Without further action, this node would be a leader
//! that flushes nothing, or a voter that never responds. It therefore transfers its leadership, stops its heartbeats in
//! case the transfer failed, and starts no elections. openraft itself may be blocked, because it flushes each vote
//! before it does anything else.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use super::checkpoint;
use super::plan::{FreeSpace, Headroom};
use crate::consensus::Consensus;

/// The duration of a write after which the disk counts as stalled. With default settings, publishes have timed out by
/// then.
const STALLED_WRITE_THRESHOLD: Duration = Duration::from_secs(5);

/// How often the node checks whether its disk is full or stalled.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The extra space that importing a snapshot needs, because the import writes rows before it frees the same part of the
/// snapshot's file.
const IMPORT_OVERHEAD_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// For how long the space needed by a snapshot that didn't fit is used to estimate the space that later snapshots need.
const OVERSIZED_SNAPSHOT_TTL: Duration = Duration::from_secs(10 * 60);

/// Tracks the free disk space, and whether a checkpoint or a snapshot is waiting for more.
#[derive(Debug, Default)]
pub(in crate::consensus) struct DiskSpace {
    is_full: watch::Sender<bool>,
    free_space: watch::Sender<FreeSpace>,
    /// The size of the last snapshot, if it was refused for lack of space. Otherwise zero.
    refused_snapshot_bytes: AtomicU64,
    oversized_snapshot: watch::Sender<Option<OversizedSnapshot>>,
    /// Cancelled when the node stops, which ends every wait for disk space.
    stopping: CancellationToken,
}

/// A downloaded snapshot that turned out not to fit on the disk. Topics and short messages take up to twice as much
/// space in a store as in a snapshot.
#[derive(Clone, Copy, Debug)]
struct OversizedSnapshot {
    bytes: u64,
    needed_bytes: u64,
    rejected_at: Instant,
}

impl DiskSpace {
    /// Marks the disk as full, and waits for one check interval. Returns `false` if the node is stopping, in which case
    /// the caller must stop waiting for space.
    pub(in crate::consensus) async fn wait(&self) -> bool {
        self.is_full.send_replace(true);
        self.stopping.run_until_cancelled(sleep(CHECK_INTERVAL)).await.is_some()
    }

    pub(super) fn clear_disk_full(&self) {
        self.is_full.send_if_modified(std::mem::take);
    }

    pub(super) fn free_space(&self) -> FreeSpace {
        *self.free_space.borrow()
    }

    pub(super) fn record_refused_snapshot(&self, bytes: u64) {
        self.refused_snapshot_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn record_oversized_snapshot(&self, bytes: u64, needed_bytes: u64) {
        self.oversized_snapshot.send_replace(Some(OversizedSnapshot {
            bytes,
            needed_bytes,
            rejected_at: Instant::now(),
        }));
    }

    pub(super) fn refused_snapshot(&self) -> Option<u64> {
        Some(self.refused_snapshot_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Forgets the rejected snapshot. A node that applies entries again no longer needs a snapshot.
    pub(super) fn forget_refused_snapshot(&self) {
        self.refused_snapshot_bytes.store(0, Ordering::Relaxed);
    }

    /// Estimates the free space that is needed to fetch and import a snapshot of `bytes`.
    pub(super) fn space_needed_for_snapshot(&self, bytes: u64) -> u64 {
        let oversized_snapshot =
            self.oversized_snapshot.borrow().filter(|snapshot| snapshot.rejected_at.elapsed() < OVERSIZED_SNAPSHOT_TTL);
        let needed_bytes =
            oversized_snapshot.map_or(0, |snapshot| scale_by_ratio(snapshot.needed_bytes, bytes, snapshot.bytes));
        needed_bytes.max(with_import_overhead(bytes))
    }
}

impl Consensus {
    pub(crate) fn set_free_space(&self, free_space: FreeSpace) {
        self.inner.replica.disk_space().free_space.send_replace(free_space);

        // The maintenance loop sets and clears urgency between its ticks, but it may be waiting for paced work now.
        if free_space.headroom != Headroom::Plenty {
            self.inner.replica.store().pacer().set_urgent(true);
        }
    }

    /// The size of a snapshot that this node needs, and has no room for.
    pub(crate) fn refused_snapshot(&self) -> Option<u64> {
        self.inner.replica.disk_space().refused_snapshot()
    }

    /// The estimated size of the next checkpoint.
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        checkpoint::needed_bytes(&self.inner.replica)
    }

    /// The estimated size of the store after the next checkpoint, without the deleted data that it can free.
    pub(super) fn live_store_bytes(&self) -> u64 {
        let store = self.inner.replica.store();
        store.segments_bytes().saturating_sub(store.dead_bytes().reclaimable) + self.checkpoint_bytes()
    }

    /// Bytes that the log has written since the start.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.inner.log.written_bytes()
    }

    /// Whether the log or a checkpoint can't be written for lack of disk space.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.inner.log.full().borrow().is_some() || *self.inner.replica.disk_space().is_full.borrow()
    }

    /// Whether this node can't catch up, because its log, a checkpoint or a snapshot doesn't fit.
    pub(crate) fn is_out_of_space(&self) -> bool {
        let space = self.inner.replica.disk_space();
        let lacks_room = |bytes| space.free_space().free_bytes < space.space_needed_for_snapshot(bytes);
        self.is_disk_full()
            || space.refused_snapshot().is_some_and(lacks_room) && self.inner.snapshot_install_lock.try_lock().is_ok()
    }

    /// Whether a write to the Raft log has been in progress for so long that the disk counts as stalled.
    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.inner.log.current_write_duration() >= STALLED_WRITE_THRESHOLD
    }

    /// Whether the log can't flush at present, because the disk is full or stalled.
    pub(in crate::consensus) fn is_log_blocked(&self) -> bool {
        self.inner.log.full().borrow().is_some() || self.is_disk_stalled()
    }

    /// Whether the disk is neither full nor stalled.
    pub(crate) fn can_store(&self) -> bool {
        !self.is_disk_full() && !self.is_disk_stalled()
    }

    /// Keeps this node from leading while its disk is full or stalled, and shuts consensus down if the log fails. Runs
    /// until `stop` is cancelled.
    pub(in crate::consensus) async fn watch_disk(self, stop: CancellationToken) {
        let disk_space = self.inner.replica.disk_space();
        let mut log = self.inner.log.full();
        let mut checkpoints = disk_space.is_full.subscribe();
        let mut failed = self.inner.log.failed();
        let mut could_store = true;

        loop {
            tokio::select! {
                Ok(()) = log.changed() => {}
                Ok(()) = checkpoints.changed() => {}
                // openraft would not notice a failed log until its next write.
                Ok(()) = failed.changed() => self.shut_down().await,
                () = sleep(CHECK_INTERVAL) => {}
                () = stop.cancelled() => {
                    self.inner.log.fail_on_full_disk();
                    disk_space.stopping.cancel();
                    return;
                }
            }

            self.update_election_eligibility();
            let can_store = self.can_store();
            if can_store == could_store {
                continue;
            }
            could_store = can_store;

            if can_store {
                info!("the disk works again");
            } else if self.is_disk_full() {
                let error = log.borrow_and_update().clone();
                let error = error.unwrap_or_else(|| "can't write a checkpoint".to_owned());
                error!(error, "disk full, suspending Raft participation until space is freed");
            } else {
                error!("disk stalled, suspending Raft participation until the write completes");
            }

            if !can_store {
                self.transfer_leadership().await;
            }
            self.inner.raft.runtime_config().heartbeat(can_store);
        }
    }
}

/// Scales `bytes` by the ratio `now / before`.
pub(in crate::consensus) fn scale_by_ratio(bytes: u64, now: u64, before: u64) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(now) / u128::from(before.max(1))).unwrap_or(u64::MAX)
}

/// The free space that importing a snapshot of this size needs.
pub(super) fn with_import_overhead(bytes: u64) -> u64 {
    bytes.saturating_add(IMPORT_OVERHEAD_BYTES_MAX.min(bytes))
}

/// The free space in which the rows of any snapshot of this size fit, even [those that grow most](OversizedSnapshot).
pub(super) fn space_needed_for_streaming(bytes: u64) -> u64 {
    bytes.saturating_mul(2).saturating_add(IMPORT_OVERHEAD_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use crate::consensus::Timing;
    use crate::consensus::testing::{LoggedLines, start_first_node};

    #[tokio::test]
    async fn a_full_disk_is_logged_once_and_so_is_its_recovery() {
        let logged = LoggedLines::record();
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        let disk_space = consensus.replica().disk_space();

        // A checkpoint fails to fit twice.
        disk_space.wait().await;
        logged.wait_for("disk full").await;
        disk_space.wait().await;
        disk_space.clear_disk_full();
        logged.wait_for("the disk works again").await;

        assert_eq!((logged.count("disk full"), logged.count("the disk works again")), (1, 1));
    }
}
