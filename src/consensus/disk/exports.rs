//! The [snapshots](super::snapshot) that this node offers to others.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use super::backup_origin::BackupLabel;
use super::replica::Replica;
use super::snapshot::{CHUNK_BYTES, CHUNK_TIMEOUT, SnapshotError};
use super::{backup_origin, repair};
use crate::consensus::transport::wire::{ReadSnapshot, SnapshotChunk, SnapshotOffer};
use crate::consensus::types::{LogId, SnapshotMeta};
use crate::state::eviction::OmittedRecords;
use crate::storage::{FrozenRows, StoreError, VirtualExport};
use crate::task;

/// How long a snapshot is kept after it was last read, so that an interrupted transfer can resume. Until then, messages
/// that were deleted after it keep their disk space.
const UNREAD_SNAPSHOT_TTL: Duration = Duration::from_secs(30);

const GONE: SnapshotChunk = SnapshotChunk { data: None, crc32c: 0 };

/// The snapshots that other nodes are reading, oldest first. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(in crate::consensus) struct SnapshotExports {
    exported: Arc<Mutex<Vec<ExportedSnapshot>>>,
    /// The offer of the snapshot that was read last, unless it was read to its end. This outlives the export, so that a
    /// transfer can resume from a new export of the same checkpoint.
    partly_read: Arc<Mutex<Option<SnapshotOffer>>>,
    /// The index up to which the Raft log may have been purged. Snapshots that end before it are no longer offered.
    log_purged_upto: Arc<AtomicU64>,
    /// When a chunk of any snapshot was last read, or a follower last installed a snapshot.
    last_activity_at: Arc<Mutex<Option<Instant>>>,
    /// The number of snapshot transfers to followers that are in progress.
    active_transfers: Arc<AtomicUsize>,
    /// The end of the time that a follower gets, after installing a snapshot, to fetch the entries that were appended
    /// meanwhile.
    catch_up_until: Arc<Mutex<Option<Instant>>>,
    /// Held while a snapshot is exported, so that concurrent requests can share one export.
    export_lock: Arc<tokio::sync::Mutex<()>>,
    /// Held while a chunk is read. Reading one chunk at a time leaves cores and disk bandwidth for publishes, however
    /// many nodes join at once.
    chunk_read_lock: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct ExportedSnapshot {
    offer: SnapshotOffer,
    content: Arc<VirtualExport>,
    created_at: Instant,
    last_used: Instant,
    download: DownloadProgress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DownloadProgress {
    NotBegun,
    /// Another node has begun to download the snapshot, and hasn't reached its last chunk.
    UnderWay,
    Finished,
}

/// When the rows of an export are first read and verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::consensus) enum Verification {
    /// In a pass of its own, before the export is returned.
    UpFront,
    /// As the export is read, so damage in the store may end a transfer halfway.
    WhileReading,
}

/// A guard that represents the transfer of a snapshot to a follower, from its export to its installation.
#[derive(Debug)]
pub(in crate::consensus) struct TransferGuard {
    exports: SnapshotExports,
    started: Instant,
}

impl TransferGuard {
    pub(in crate::consensus) fn complete(self) {
        self.exports.record_activity();
        let mut until = self.exports.catch_up_until.lock();
        *until = (*until).max(Some(Instant::now() + self.started.elapsed()));
    }

    /// Ends a transfer that has failed, and drops the exports unless other nodes are using them, or the transfer can resume.
    /// The follower may lack space for a long time, and an export keeps the store from freeing space and erasing data.
    pub(in crate::consensus) fn abandon(self) {
        let exports = self.exports.clone();
        drop(self);
        if !exports.has_transfers() {
            exports.remove_unless_read(Duration::ZERO, UNREAD_SNAPSHOT_TTL);
        }
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.exports.active_transfers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl SnapshotExports {
    pub(in crate::consensus) fn begin_transfer(&self) -> TransferGuard {
        self.active_transfers.fetch_add(1, Ordering::Relaxed);
        TransferGuard { exports: self.clone(), started: Instant::now() }
    }

    /// Whether a follower is catching up from a snapshot, or a snapshot was read or installed in the last `within`.
    pub(super) fn is_in_use(&self, within: Duration) -> bool {
        self.is_follower_catching_up() || self.was_active(within)
    }

    /// Whether a snapshot transfer is in progress or has just completed. After a transfer, the follower gets as much
    /// time to catch up as the transfer took.
    pub(super) fn is_follower_catching_up(&self) -> bool {
        self.has_transfers() || *self.catch_up_until.lock() > Some(Instant::now())
    }

    /// The metadata of the current snapshot. Followers get this one rather than the newest checkpoint, so that an
    /// interrupted transfer can resume.
    pub(in crate::consensus) fn current(&self) -> Option<SnapshotMeta> {
        self.exported
            .lock()
            .last()
            .filter(|newest| self.is_contiguous_with_log(newest))
            .map(|newest| newest.offer.meta.clone())
    }

    /// Stops offering snapshots that end before `entry`. Once the log is purged up to `entry`, a follower couldn't
    /// continue from them.
    pub(super) fn stop_offering_before(&self, entry: u64) {
        self.log_purged_upto.fetch_max(entry, Ordering::Relaxed);
    }

    /// Forgets the snapshots that nobody reads any more, and those that hold more than `bytes_max` of segments.
    pub(super) fn remove_unread_or_oversized(&self, bytes_max: u64) {
        // An unread snapshot is kept while a transfer is in progress: the follower may still be busy with the snapshot
        // of an earlier attempt, which can take minutes.
        let is_awaited =
            |exported: &ExportedSnapshot| exported.download == DownloadProgress::NotBegun && self.has_transfers();
        let is_idle =
            |exported: &ExportedSnapshot| exported.last_used.elapsed() >= UNREAD_SNAPSHOT_TTL && !is_awaited(exported);
        self.remove(|exported| is_idle(exported) || exported.content.segments_bytes() > bytes_max);
    }

    /// Forgets old snapshots, unless they are being read.
    pub(in crate::consensus) fn remove_older_than(&self, age: Duration) {
        self.remove_unless_read(age, CHUNK_TIMEOUT);
    }

    /// Forgets the snapshots of at least `age`, except for unfinished downloads that have paused for less than `pause_max`.
    fn remove_unless_read(&self, age: Duration, pause_max: Duration) {
        let is_read = self.was_active(pause_max);
        self.remove(|exported| {
            exported.created_at.elapsed() >= age && !(exported.download == DownloadProgress::UnderWay && is_read)
        });
    }

    fn has_transfers(&self) -> bool {
        self.active_transfers.load(Ordering::Relaxed) > 0
    }

    fn was_active(&self, within: Duration) -> bool {
        self.last_activity_at.lock().is_some_and(|at| at.elapsed() < within)
    }

    fn record_activity(&self) {
        *self.last_activity_at.lock() = Some(Instant::now());
    }

    fn remove(&self, is_unwanted: impl Fn(&ExportedSnapshot) -> bool) {
        let unwanted: Vec<_> = self.exported.lock().extract_if(.., |exported| is_unwanted(exported)).collect();
        if !unwanted.is_empty() {
            // Dropping an export may delete files, which blocks.
            task::drop_blocking(unwanted);
        }
    }

    /// A snapshot that holds at least the entries up to `min_id`: the current one, or else the last checkpoint.
    pub(in crate::consensus) async fn offer(
        &self,
        replica: &Replica,
        min_id: Option<LogId>,
    ) -> Result<SnapshotOffer, SnapshotError> {
        self.offer_with(replica, min_id, Verification::WhileReading).await
    }

    /// Like [`Self::offer`], but only offers a snapshot whose rows were all found intact. This is for a node that may
    /// delete its own damaged store to make room.
    pub(in crate::consensus) async fn offer_verified(
        &self,
        replica: &Replica,
        min_id: Option<LogId>,
    ) -> Result<SnapshotOffer, SnapshotError> {
        self.offer_with(replica, min_id, Verification::UpFront).await
    }

    async fn offer_with(
        &self,
        replica: &Replica,
        min_id: Option<LogId>,
        verification: Verification,
    ) -> Result<SnapshotOffer, SnapshotError> {
        let _exporting = self.export_lock.lock().await;

        let suffices = |newest: &&mut ExportedSnapshot| {
            let lacks_verification = verification == Verification::UpFront && newest.content.digest().is_none();
            !lacks_verification && self.is_contiguous_with_log(newest) && newest.offer.meta.last_log_id >= min_id
        };
        if let Some(newest) = self.exported.lock().last_mut().filter(suffices) {
            newest.last_used = Instant::now();
            return Ok(newest.offer.clone());
        }

        // A transfer that resumes skips blocks. Hashing them only at the end would make its last chunk time out.
        let checkpoint = SnapshotMeta::from(replica.last_checkpoint());
        let resumable = self.partly_read.lock().clone().filter(|offer| offer.meta == checkpoint);
        let verification = if resumable.is_some() { Verification::UpFront } else { verification };

        let (meta, content) = export(replica, None, verification).await?;
        let last = meta.last_log_id.ok_or(SnapshotError::NoOffer)?;
        info!(entry = last.index, bytes = content.bytes(), "exported a snapshot");

        let bytes = content.bytes();
        let offer = match resumable {
            // Should the rows differ all the same, the receiver finds the file's digest wrong, and starts over.
            Some(offer) if offer.meta == meta && offer.bytes == bytes => offer,
            Some(_) | None => SnapshotOffer { meta, bytes, digest: content.digest().unwrap_or_else(random_id) },
        };
        let content = Arc::new(content);
        let created_at = Instant::now();
        self.exported.lock().push(ExportedSnapshot {
            offer: offer.clone(),
            content,
            created_at,
            last_used: created_at,
            download: DownloadProgress::NotBegun,
        });
        Ok(offer)
    }

    /// Reads a chunk, which has no data if the snapshot is gone or can't be read.
    pub(in crate::consensus) async fn read(&self, request: &ReadSnapshot) -> SnapshotChunk {
        let content =
            self.exported.lock().iter_mut().rfind(|exported| exported.offer.digest == request.digest).map(|exported| {
                exported.last_used = Instant::now();
                exported.download = DownloadProgress::UnderWay;
                Arc::clone(&exported.content)
            });
        let Some(content) = content else { return GONE };
        self.record_activity();

        let _reading = self.chunk_read_lock.lock().await;
        let offset = request.offset;
        let exports = self.clone();
        let read = task::spawn_blocking(move || {
            // An export that fails to read is dropped: it would keep reading the damaged segments even after a repair.
            let forget =
                |_: &StoreError| exports.exported.lock().retain(|exported| !Arc::ptr_eq(&exported.content, &content));
            content.read(offset, CHUNK_BYTES / 2).inspect_err(forget)
        });
        let mut data = match read.await.expect("reading never panics") {
            Ok(data) => data,
            Err(error) => {
                warn!(
                    error = &error as &dyn std::error::Error,
                    "can't read the snapshot that another node is fetching"
                );
                return GONE;
            }
        };
        data.truncate(CHUNK_BYTES);

        for exported in self.exported.lock().iter_mut().filter(|exported| exported.offer.digest == request.digest) {
            let has_more = offset + (data.len() as u64) < exported.offer.bytes;
            exported.download = if has_more { DownloadProgress::UnderWay } else { DownloadProgress::Finished };
            *self.partly_read.lock() = if has_more { Some(exported.offer.clone()) } else { None };
        }
        SnapshotChunk { crc32c: crc32c::crc32c(&data), data: Some(Bytes::from(data)) }
    }

    /// Whether the log still has all entries that follow the snapshot.
    fn is_contiguous_with_log(&self, exported: &ExportedSnapshot) -> bool {
        exported.offer.meta.last_log_id.is_some_and(|last| last.index >= self.log_purged_upto.load(Ordering::Relaxed))
    }
}

/// Identifies a snapshot whose digest isn't known yet.
fn random_id() -> [u8; 32] {
    let mut id = [0; 32];
    getrandom::fill(&mut id).expect("the operating system has random bytes");
    id
}

/// Exports the last checkpoint. The export doesn't block later checkpoints.
/// `label` is what to record in a backup, or `None` for a snapshot.
pub(in crate::consensus) async fn export(
    replica: &Replica,
    label: Option<BackupLabel>,
    verification: Verification,
) -> Result<(SnapshotMeta, VirtualExport), StoreError> {
    let attempt = || async {
        if let Some(damage) = replica.damage() {
            return Err(damage);
        }

        let (meta, rows) = freeze_checkpoint_rows(replica, label).await?;
        let export = move || match verification {
            Verification::UpFront => rows.export(),
            Verification::WhileReading => rows.export_lazily(),
        };
        Ok((meta, task::spawn_blocking(export).await.expect("an export never panics")?))
    };
    retry_after_repair(replica, attempt).await
}

/// Exports what is intact in the last checkpoint, and lists what was left out: each damaged message or idempotency key,
/// and all earlier ones of its topic.
pub(in crate::consensus) async fn export_intact(
    replica: &Replica,
    label: BackupLabel,
) -> Result<(VirtualExport, Vec<OmittedRecords>), StoreError> {
    let attempt = || async {
        let (_, mut rows) = freeze_checkpoint_rows(replica, Some(label)).await?;
        let export = move || rows.leave_out_damage().and_then(|left_out| Ok((rows.export()?, left_out)));
        task::spawn_blocking(export).await.expect("an export never panics")
    };
    retry_after_repair(replica, attempt).await
}

/// Runs `attempt`, and retries it once if it finds damaged metadata rows that can be rewritten from memory.
async fn retry_after_repair<T, Attempt>(replica: &Replica, attempt: impl Fn() -> Attempt) -> Result<T, StoreError>
where
    Attempt: Future<Output = Result<T, StoreError>>,
{
    match attempt().await {
        Err(StoreError::Damaged { .. }) if repair::restore_damaged_metadata(replica).await => attempt().await,
        done => done,
    }
}

async fn freeze_checkpoint_rows(
    replica: &Replica,
    label: Option<BackupLabel>,
) -> Result<(SnapshotMeta, FrozenRows), StoreError> {
    // No checkpoint may change the rows between reading the metadata and freezing them.
    let _lock = replica.lock_store().await;
    let metadata = replica.last_checkpoint();
    let store = replica.store();
    let mut rows = task::spawn_blocking(move || store.freeze()).await.expect("freezing never panics")?;

    if let Some(label) = label {
        rows.set_consensus_row(backup_origin::encode_row(&metadata, label));
    }
    Ok((metadata.into(), rows))
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::consensus::disk::replica::StoreMetadata;
    use crate::state::Machine;
    use crate::storage::{Change, Store};

    #[tokio::test(start_paused = true)]
    async fn a_follower_counts_as_catching_up_even_if_installing_a_snapshot_takes_minutes() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path()).expect("an empty store");
        let applied = Some(LogId { leader_id: 1.into(), index: 7 });
        let replica = Replica::new(Machine::new(), StoreMetadata { applied, ..StoreMetadata::default() }, store);
        let exports = SnapshotExports::default();
        let pass = async |minutes: u64| {
            advance(Duration::from_secs(60 * minutes)).await;
            exports.remove_unread_or_oversized(u64::MAX);
        };
        let transfer = exports.begin_transfer();
        let digest = exports.offer(&replica, applied).await.expect("exported").digest;
        pass(3).await;
        assert!(exports.read(&ReadSnapshot { digest, offset: 0 }).await.data.is_some());
        pass(5).await;
        assert!(exports.current().is_none() && exports.is_follower_catching_up());
        transfer.complete();
        pass(7).await;
        assert!(exports.is_follower_catching_up());
        pass(2).await;
        assert!(!exports.is_follower_catching_up());
    }

    #[tokio::test]
    async fn followers_share_one_snapshot_which_is_dropped_when_the_last_transfer_is_abandoned() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path()).expect("an empty store");
        let applied = Some(LogId { leader_id: 1.into(), index: 7 });
        let replica = Replica::new(Machine::new(), StoreMetadata { applied, ..StoreMetadata::default() }, store);
        let exports = SnapshotExports::default();
        let [first, second] = [(); 2].map(|()| exports.begin_transfer());
        let (one, other) = tokio::join!(exports.offer(&replica, applied), exports.offer(&replica, applied));
        assert_eq!(one.expect("exported"), other.expect("exported"));
        first.abandon();
        assert_eq!(exports.exported.lock().len(), 1);
        second.abandon();
        assert!(exports.current().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_export_outlives_a_chunk_timeout_but_is_dropped_if_unread_for_its_ttl() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path()).expect("an empty store");
        let rows = (0..40_u8).map(|number| Change::Put { key: vec![number], value: vec![number; 60_000] });
        store.commit(rows).expect("written");
        let applied = Some(LogId { leader_id: 1.into(), index: 7 });
        let replica = Replica::new(Machine::new(), StoreMetadata { applied, ..StoreMetadata::default() }, store);
        let exports = SnapshotExports::default();
        let digest = exports.offer(&replica, applied).await.expect("exported").digest;
        exports.read(&ReadSnapshot { digest, offset: 0 }).await;

        for (stall, is_kept) in [(CHUNK_TIMEOUT + Duration::from_secs(2), true), (UNREAD_SNAPSHOT_TTL, false)] {
            let transfer = exports.begin_transfer();
            advance(stall).await;
            exports.offer(&replica, applied).await.expect("the same export");
            transfer.abandon();
            assert_eq!(exports.current().is_some(), is_kept);
        }
    }
}
