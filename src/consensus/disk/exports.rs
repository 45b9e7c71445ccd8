//! The [snapshots](super::snapshot) that this node offers to others.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tracing::info;

use super::replica::Replica;
use super::snapshot::{CHUNK_BYTES, SnapshotError};
use crate::consensus::transport::wire::{ReadSnapshot, SnapshotChunk, SnapshotOffer};
use crate::consensus::types::{LogId, SnapshotMeta};
use crate::storage::{StoreError, VirtualExport};

/// How long a snapshot is kept after it was last read, so that an interrupted transfer can resume. Until then, messages that
/// were deleted after it keep their disk space.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The snapshots that other nodes are reading, oldest first. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(in crate::consensus) struct SnapshotExports {
    exported: Arc<Mutex<Vec<Exported>>>,
    /// The log may have been purged up to this entry.
    purged: Arc<AtomicU64>,
    /// Held during an export.
    exporting: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct Exported {
    offer: SnapshotOffer,
    content: Arc<VirtualExport>,
    used: Instant,
}

impl SnapshotExports {
    /// The metadata of the current snapshot. Followers get this one rather than the newest checkpoint, so that an interrupted
    /// transfer can resume.
    pub(in crate::consensus) fn current(&self) -> Option<SnapshotMeta> {
        self.lock().last().filter(|newest| self.is_current(newest)).map(|newest| newest.offer.meta.clone())
    }

    /// Stops offering the snapshots that purging the log up to `entry` leaves a gap after.
    pub(super) fn withdraw_before(&self, entry: u64) {
        self.purged.fetch_max(entry, Ordering::Relaxed);
    }

    /// Forgets the snapshots that nobody reads any more, and those that hold more than `bytes_max` of segments.
    pub(super) fn remove_unwanted(&self, bytes_max: u64) {
        let is_unwanted = |exported: &mut Exported| {
            exported.used.elapsed() >= IDLE_MAX || exported.content.segments_bytes() > bytes_max
        };
        let unwanted: Vec<_> = self.lock().extract_if(.., is_unwanted).collect();
        if !unwanted.is_empty() {
            // It may delete files.
            tokio::task::spawn_blocking(move || drop(unwanted));
        }
    }

    /// A snapshot that holds at least the entries up to `min_id`: the current one, or else the last checkpoint.
    pub(in crate::consensus) async fn offer(
        &self,
        replica: &Replica,
        min_id: Option<LogId>,
    ) -> Result<SnapshotOffer, SnapshotError> {
        let _exporting = self.exporting.lock().await;
        let suffices = |newest: &&mut Exported| self.is_current(newest) && newest.offer.meta.last_log_id >= min_id;
        if let Some(newest) = self.lock().last_mut().filter(suffices) {
            newest.used = Instant::now();
            return Ok(newest.offer.clone());
        }
        let (meta, content) = export(replica).await?;
        let last = meta.last_log_id.ok_or(SnapshotError::NoOffer)?;
        info!(entry = last.index, bytes = content.bytes(), "exported a snapshot");
        let offer = SnapshotOffer { meta, bytes: content.bytes(), digest: content.digest };
        let (content, used) = (Arc::new(content), Instant::now());
        self.lock().push(Exported { offer: offer.clone(), content, used });
        Ok(offer)
    }

    pub(in crate::consensus) async fn read(&self, request: &ReadSnapshot) -> Result<SnapshotChunk, StoreError> {
        let content =
            self.lock().iter_mut().rfind(|exported| exported.offer.digest == request.digest).map(|exported| {
                exported.used = Instant::now();
                Arc::clone(&exported.content)
            });
        let Some(content) = content else { return Ok(SnapshotChunk { data: None, crc32c: 0 }) };
        let (offset, exports) = (request.offset, self.clone());
        let read = tokio::task::spawn_blocking(move || {
            // A repair doesn't change the segments that it reads.
            let forget = |_: &StoreError| exports.lock().retain(|exported| !Arc::ptr_eq(&exported.content, &content));
            content.read(offset, CHUNK_BYTES / 2).inspect_err(forget)
        });
        let mut data = read.await.expect("reading never panics")?;
        data.truncate(CHUNK_BYTES);
        Ok(SnapshotChunk { crc32c: crc32c::crc32c(&data), data: Some(Bytes::from(data)) })
    }

    /// Whether the log has all later entries.
    fn is_current(&self, exported: &Exported) -> bool {
        exported.offer.meta.last_log_id.is_some_and(|last| last.index >= self.purged.load(Ordering::Relaxed))
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Exported>> {
        self.exported.lock().expect("nothing panics under this lock")
    }
}

/// Exports the last checkpoint. Later ones don't wait for it.
pub(in crate::consensus) async fn export(replica: &Replica) -> Result<(SnapshotMeta, VirtualExport), StoreError> {
    // No checkpoint may change the rows between reading the metadata and freezing them.
    let lock = replica.lock_store().await;
    let (meta, store) = (replica.last_checkpoint().into(), replica.store());
    let rows = tokio::task::spawn_blocking(move || store.freeze()).await.expect("freezing never panics")?;
    drop(lock);
    Ok((meta, tokio::task::spawn_blocking(move || rows.export()).await.expect("an export never panics")?))
}
