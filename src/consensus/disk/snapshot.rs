//! Snapshots for nodes that need entries which are purged from the log.
//!
//! A snapshot is the store's rows (key-value records) at one checkpoint, in the format of an exported file. The
//! receiver reads it in chunks, at its own pace, and can resume after an interruption. The leader tells a follower to
//! [receive](super::receiver) it and [`install`] it; a node that has lost its store asks for one at startup. openraft
//! stops a node whose installation fails, so the rows are checked and written before openraft is given the snapshot.
//! Installing only loads them, [in place of](Replica::replace) the old state.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use thiserror::Error;
use tokio::fs;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use super::disk_space::DiskSpace;
use super::loading;
use super::replica::{Replica, StoreMetadata};
use crate::consensus::codec::CodecError;
use crate::consensus::transport::call::AskError;
use crate::consensus::transport::wire::{ReadSnapshot, SnapshotOffer};
use crate::consensus::types::SnapshotMeta;
use crate::platform::STEP_BYTES_MAX;
use crate::rpc::{CallError, Peer};
use crate::state::{self, Machine, UnindexedTopics};
use crate::storage::{self, Import, ImportJournal, ResumableImport, Space, Store, StoreError};
use crate::task;

/// The size of a snapshot chunk. It bounds a transfer's memory, and is small enough to arrive within [`CHUNK_TIMEOUT`]
/// on a slow link.
pub(super) const CHUNK_BYTES: usize = 1024 * 1024;

/// Timeout of one chunk. 1 MiB in 10 s is 100 KB/s: with less, a follower could not keep up anyway.
pub(super) const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a node that had no room for a snapshot checks its free space.
const DISK_SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node that had no room for a snapshot waits for space before it asks again, in case the snapshot has
/// shrunk.
const DISK_SPACE_WAIT_MAX: Duration = Duration::from_secs(2 * 60);

const LOAD_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The error text with which a follower rejects a snapshot that it has no room for. It is part of the protocol
/// between nodes: the leader matches on it.
pub(in crate::consensus) const FILE_ERROR_TEXT: &str = "the snapshot's file can't be read or written";

/// The reason that is logged when a set-aside store is deleted to make room for a snapshot.
pub(super) const REASON_SNAPSHOT_NEEDS_SPACE: &str = "a snapshot of another node needs the room";

/// A snapshot could not be fetched or installed. Retrying is safe.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SnapshotError {
    #[error("the snapshot's source doesn't respond")]
    Source(#[from] CallError),
    #[error("the snapshot's source uses an incompatible protocol version")]
    Wire(#[from] CodecError),
    /// The source no longer has the snapshot, for example because a newer one has replaced it.
    #[error("the snapshot is gone at its source")]
    Gone,
    /// A chunk is corrupt, or the partial file of an earlier attempt is.
    #[error("the snapshot was damaged in transit or on disk")]
    Damaged,
    #[error("{FILE_ERROR_TEXT}")]
    File(#[from] io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the snapshot was written by another version of this program")]
    Version(#[source] state::CodecError),
    #[error("the snapshot's records can't be read: {0}")]
    Rows(String),
    #[error("the source offers no snapshot")]
    NoOffer,
}

impl From<AskError> for SnapshotError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Call(error) => Self::Source(error),
            AskError::Undecodable(error) => Self::Wire(error),
        }
    }
}

impl SnapshotError {
    /// Reports an invalid export or staged segment as damage to the transfer, since no node's store is at fault.
    pub(super) fn in_transfer(self) -> Self {
        if matches!(self, Self::Store(StoreError::BadExport { .. } | StoreError::Damaged { .. })) {
            Self::Damaged
        } else {
            self
        }
    }

    pub(in crate::consensus) fn is_disk_full(&self) -> bool {
        match self {
            Self::File(error) => matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded),
            Self::Store(error) => error.is_disk_full(),
            Self::Source(_)
            | Self::Wire(_)
            | Self::Gone
            | Self::Damaged
            | Self::Version(_)
            | Self::Rows(_)
            | Self::NoOffer => false,
        }
    }
}

/// The node from which a snapshot is fetched.
#[derive(Debug)]
pub(in crate::consensus) struct SnapshotSource {
    peer: Peer,
    cancelled: CancellationToken,
}

impl SnapshotSource {
    pub(in crate::consensus) fn new(peer: Peer) -> Self {
        Self { peer, cancelled: CancellationToken::new() }
    }

    /// Ends the transfer as if its snapshot were [gone](SnapshotError::Gone). Unlike dropping the transfer's future, this
    /// leaves no blocking work behind that could overlap with the next transfer.
    pub(in crate::consensus) fn cancel(&self) {
        self.cancelled.cancel();
    }

    /// Fetches and verifies the chunk that begins at `offset`. The chunk is never empty.
    pub(super) async fn fetch_chunk(&self, offer: &SnapshotOffer, offset: u64) -> Result<Bytes, SnapshotError> {
        let request = ReadSnapshot { digest: offer.digest, offset };
        let reply = self.cancelled.run_until_cancelled(self.peer.ask(&request, CHUNK_TIMEOUT)).await;
        let chunk = reply.ok_or(SnapshotError::Gone)??;

        let data = chunk.data.ok_or(SnapshotError::Gone)?;
        if data.is_empty() || crc32c::crc32c(&data) != chunk.crc32c {
            return Err(SnapshotError::Damaged);
        }
        Ok(data)
    }
}

/// A snapshot that is verified and staged in new files of the store. Dropping it deletes those files.
#[derive(Debug)]
pub(in crate::consensus) struct ReceivedSnapshot {
    import: Import,
    metadata: StoreMetadata,
}

impl ReceivedSnapshot {
    /// Verifies and stages a snapshot file, and then deletes the file. Does blocking I/O.
    pub(super) fn read(store: &Store, file: &Path) -> Result<Self, SnapshotError> {
        let received = loading::validate_export(file, |_| {})
            .and_then(|(_, metadata)| Ok(Self { import: store.begin_import(file)?, metadata }));
        // Delete the file either way: if it is damaged, the next attempt must not resume it.
        std::fs::remove_file(file)?;
        received
    }

    /// Verifies and stages a snapshot in one pass over `input`. Does blocking I/O. It calls `on_progress` for each row
    /// that it checks, including the rows that it checks again without reading any input.
    pub(super) fn stream(
        import: ResumableImport<'_>,
        input: impl Read,
        on_progress: impl Fn(),
    ) -> Result<Self, SnapshotError> {
        let staging = import.stage(input)?;
        let metadata = loading::validate_import(&staging, on_progress)?;
        Ok(Self { import: staging.finish()?, metadata })
    }

    /// Fails unless this snapshot has the last entry and the membership that were offered.
    pub(super) fn check_against(self, offer: &SnapshotOffer) -> Result<Self, SnapshotError> {
        if SnapshotMeta::from(self.metadata.clone()) != offer.meta {
            return Err(SnapshotError::Rows("they don't match the offer".to_owned()));
        }
        Ok(self)
    }

    /// Replaces the store's rows with the rows of this snapshot.
    pub(super) async fn replace_store_rows(self, store: Store) -> Result<Store, StoreError> {
        task::spawn_blocking(move || store.finish_import(self.import)).await.expect("an import never panics")
    }
}

/// Downloads an offered snapshot into `dir`, and stages it in new files of the store.
///
/// At startup, calling `store` moves the damaged store aside. It is therefore called only once the download has
/// succeeded, or needs the old store's disk space.
pub(super) async fn receive(
    source: &SnapshotSource,
    offer: &SnapshotOffer,
    dir: &Path,
    store: impl Fn() -> Result<Store, StoreError>,
    space: &DiskSpace,
) -> Result<ReceivedSnapshot, SnapshotError> {
    let path = prepare_download_path(offer, dir).await?;
    // A download can't use the progress of an interrupted stream, and may need its space.
    remove_downloads(dir, ImportJournal::owns).await?;

    let attempt = async {
        ensure_free_space(space.space_needed_for_snapshot(offer.bytes), dir, &path, &store).await?;

        // The exact space requirement is known only once the rows are downloaded. Only a failure of that check updates
        // the estimate: a failed write may just mean that another program took the space briefly.
        let needed_bytes = fetch(source, offer, &path).await?;
        ensure_free_space(needed_bytes, dir, &path, &store)
            .await
            .inspect_err(|_| space.record_oversized_snapshot(offer.bytes, needed_bytes))?;

        let store = store()?;
        let file = path.clone();
        task::spawn_blocking(move || ReceivedSnapshot::read(&store, &file)).await.expect("an import never panics")
    };

    match attempt.await {
        Err(error) if error.is_disk_full() => {
            space.record_refused_snapshot(offer.bytes);
            // Delete the download to free its space. Errors are ignored, since the file may have been deleted already.
            let _ = fs::remove_file(&path).await;
            Err(error)
        }
        received => received?.check_against(offer),
    }
}

/// Fails unless `needed_bytes` are available in `dir`, counting the partial download at `path` as available. Deletes
/// the damaged stores that were set aside, if that frees enough space.
async fn ensure_free_space(
    needed_bytes: u64,
    dir: &Path,
    path: &Path,
    store: impl Fn() -> Result<Store, StoreError>,
) -> Result<(), SnapshotError> {
    let fetched = fs::metadata(path).await.map_or(0, |metadata| metadata.len());
    let measure = || Space::of(dir).map(|space| space.free + fetched);

    let room = measure()?;
    if room < needed_bytes {
        let set_aside = store()?.set_aside_dirs();
        let delete_set_aside = move || {
            if set_aside.bytes().is_some_and(|bytes| room + bytes >= needed_bytes) {
                set_aside.remove(Duration::ZERO, REASON_SNAPSHOT_NEEDS_SPACE);
            }
        };
        task::spawn_blocking(delete_set_aside).await.expect("removing never panics");
    }

    if measure()? < needed_bytes {
        let why = format!("it needs at least {needed_bytes} bytes of free space");
        return Err(SnapshotError::from(io::Error::new(io::ErrorKind::StorageFull, why)));
    }
    Ok(())
}

/// Waits for a limited time until `dir` has room for the snapshot that was last rejected, if any. Asking earlier would
/// make the source export a snapshot for nothing.
pub(super) async fn wait_for_disk_space(dir: &Path, space: &DiskSpace) {
    let needed_bytes = space.refused_snapshot().map_or(0, |bytes| space.space_needed_for_snapshot(bytes));
    let begun = Instant::now();
    while Space::of(dir).is_ok_and(|now| now.free < needed_bytes) && begun.elapsed() < DISK_SPACE_WAIT_MAX {
        sleep(DISK_SPACE_CHECK_INTERVAL).await;
    }
}

/// Returns the download path in `dir` for this snapshot, and deletes the files of other snapshots.
pub(super) async fn prepare_download_path(offer: &SnapshotOffer, dir: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(dir).await?;
    let name = HEXLOWER.encode(&offer.digest[..16]);
    remove_downloads(dir, |file| file.file_prefix() != Some(name.as_ref())).await?;
    Ok(dir.join(name))
}

/// Deletes the files of unfinished transfers in `dir` that match `is_unwanted`.
pub(super) async fn remove_downloads(dir: &Path, is_unwanted: impl Fn(&Path) -> bool) -> io::Result<()> {
    let mut files = fs::read_dir(dir).await?;
    while let Some(file) = files.next_entry().await? {
        if is_unwanted(&file.path()) {
            fs::remove_file(file.path()).await?;
        }
    }
    Ok(())
}

/// Downloads a snapshot to `path`, resuming an earlier attempt if there was one. It verifies the whole file, since a
/// power cut may have damaged the earlier part. Returns the disk space that the import needs.
async fn fetch(source: &SnapshotSource, offer: &SnapshotOffer, path: &Path) -> Result<u64, SnapshotError> {
    let mut file = fs::OpenOptions::new().create(true).append(true).open(path).await?;
    let mut offset = file.metadata().await?.len();
    let mut unsynced_bytes = 0;

    while offset < offer.bytes {
        let data = source.fetch_chunk(offer, offset).await?;
        file.write_all(&data).await?;
        unsynced_bytes += data.len();
        if unsynced_bytes >= STEP_BYTES_MAX {
            file.sync_data().await?;
            unsynced_bytes = 0;
        }
        offset += data.len() as u64;
    }
    file.flush().await?;

    let fetched = path.to_owned();
    let verified =
        task::spawn_blocking(move || storage::disk_bytes_for_import(&fetched)).await.expect("verifying never panics");
    if verified.is_err() {
        // Delete the file that failed verification, so that the next download doesn't resume it.
        fs::remove_file(path).await?;
    }
    verified.map_err(|error| SnapshotError::from(error).in_transfer())
}

/// Replaces this node's state, on disk and in memory, by a received snapshot.
pub(super) async fn install(replica: &Replica, received: ReceivedSnapshot) -> Result<(), SnapshotError> {
    let _lock = replica.lock_store().await;
    let entry = received.metadata.applied.map(|last| last.index);

    let store = received.replace_store_rows(replica.store()).await?;
    let replica = replica.clone();
    let replace = move || replica.replace(store.clone(), |topics| load_with_retries(&store, topics));
    task::spawn_blocking(replace).await.expect("loading never panics")?;
    info!(entry, "installed a snapshot");
    Ok(())
}

/// Loads the state from `store`, and retries while file descriptors are exhausted, since the old state is already gone.
fn load_with_retries(store: &Store, mut topics: UnindexedTopics) -> Result<(Machine, StoreMetadata), SnapshotError> {
    loop {
        match loading::load(store, std::mem::take(&mut topics)) {
            Err(SnapshotError::Store(error)) if error.lacks_descriptors() => {
                std::thread::park_timeout(LOAD_RETRY_INTERVAL);
            }
            loaded => {
                return loaded
                    .inspect_err(|error| error!(error = error as &dyn std::error::Error, "can't load the snapshot"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::exports::SnapshotExports;
    use super::*;
    use crate::consensus::testing::serve_snapshots;
    use crate::consensus::types::LogId;
    use crate::storage::Change;

    #[tokio::test]
    async fn a_snapshot_that_a_power_cut_damaged_is_fetched_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(&dir.path().join("state")).expect("an empty store");
        let applied = Some(LogId { leader_id: 1.into(), index: 7 });
        let checkpoint_meta = StoreMetadata { applied, ..StoreMetadata::default() };
        let rows = (0..100_u8).map(|number| Change::Put { key: vec![number], value: vec![number; 60_000] });
        store.commit(rows).expect("written");
        let exports = SnapshotExports::default();
        let replica = Replica::new(Machine::new(), checkpoint_meta, store);
        let offer = exports.offer(&replica, applied).await.expect("exported");
        assert!(offer.bytes > 5 * CHUNK_BYTES as u64);
        let source = serve_snapshots(exports, |_, _| {}).await;

        let whole = dir.path().join("snapshot");
        fetch(&source, &offer, &whole).await.expect("fetched");
        let expected = fs::read(&whole).await.expect("there");
        // The length was written, the bytes weren't.
        let torn = [&expected[..CHUNK_BYTES], &[0; CHUNK_BYTES]].concat();
        for left in [&torn[..], &vec![0; expected.len()], &[&expected[..], b"more"].concat()] {
            fs::write(&whole, left).await.expect("written");
            let error = fetch(&source, &offer, &whole).await.expect_err("it is damaged");
            assert!(matches!(error, SnapshotError::Damaged), "{error}");
            fetch(&source, &offer, &whole).await.expect("fetched again");
            assert_eq!(fs::read(&whole).await.expect("there"), expected);
        }
        // An intact part is used.
        fs::write(&whole, &expected[..CHUNK_BYTES + 1]).await.expect("written");
        fetch(&source, &offer, &whole).await.expect("the rest");
        assert_eq!(fs::read(&whole).await.expect("there"), expected);
    }

    #[tokio::test]
    async fn a_checkpoint_that_is_exported_again_can_be_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(&dir.path().join("state")).expect("an empty store");
        let [applied, newer] = [7, 9].map(|index| Some(LogId { leader_id: 1.into(), index }));
        let replica = Replica::new(Machine::new(), StoreMetadata { applied, ..StoreMetadata::default() }, store);
        let exports = SnapshotExports::default();
        exports.offer(&replica, applied).await.expect("exported");
        let offer = exports.offer(&replica, newer).await.expect("the newest that it has");
        let chunk = exports.read(&ReadSnapshot { digest: offer.digest, offset: 0 }).await;
        assert_eq!(chunk.data.map(|data| data.len() as u64), Some(offer.bytes));
    }
}
