//! Snapshots for nodes that need entries which are purged from the log.
//!
//! A snapshot is the store's rows (key-value records) at one checkpoint, exported to a file that never changes. The
//! receiver reads it in chunks, at its own pace, and can resume after an interruption. The leader tells a follower to
//! fetch it and [`install`] it; a node that has lost its store asks for one at startup.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::fs;
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tracing::info;

use super::codec::{self, CodecError};
use super::replica::{Replica, StoreMetadata};
use super::types::{LogId, SnapshotMeta};
use super::wire::{ReadSnapshot, SnapshotChunk, SnapshotOffer, kind};
use crate::rpc::{CallError, Peer};
use crate::state::{self, Machine, RestoreError, rows};
use crate::storage::{self, Row, Store, StoreError};

/// Chunk size. Small enough for its timeout on a slow link, and all the memory that a transfer needs.
const CHUNK_BYTES: usize = 1024 * 1024;

/// Timeout of one chunk. 1 MiB in 10 s is 100 KB/s: with less, a follower could not keep up anyway.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// A snapshot could not be fetched or installed. Retrying is safe.
#[derive(Debug, Error)]
pub enum SnapshotError {
    #[error("the snapshot's source doesn't respond")]
    Source(#[from] CallError),
    #[error("the snapshot's source uses an incompatible protocol version")]
    Wire(#[from] CodecError),
    /// The source has replaced it by a newer one.
    #[error("the snapshot is gone at its source")]
    Gone,
    /// A chunk is corrupt, or the partial file of an earlier attempt is.
    #[error("the snapshot was damaged in transit or on disk")]
    Damaged,
    #[error("the snapshot's file can't be read or written")]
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

/// The snapshot that this node keeps for others: the last one exported, as long as the log has all later entries.
#[derive(Clone, Debug)]
pub(super) struct SnapshotExports {
    dir: PathBuf,
    current: Arc<std::sync::Mutex<Option<(SnapshotOffer, PathBuf)>>>,
    /// Held during an export.
    exporting: Arc<Mutex<()>>,
}

impl SnapshotExports {
    /// Empties `dir`.
    pub(super) fn open(dir: PathBuf) -> io::Result<Self> {
        if dir.exists() {
            std::fs::remove_dir_all(&dir)?;
        }
        std::fs::create_dir_all(&dir)?;
        Ok(Self { dir, current: Arc::default(), exporting: Arc::default() })
    }

    /// The metadata of the current snapshot. Followers get this one rather than the newest checkpoint, so that an interrupted
    /// transfer can resume.
    pub(super) fn current(&self) -> Option<SnapshotMeta> {
        self.current.lock().expect(LOCK).as_ref().map(|(offer, _)| offer.meta.clone())
    }

    /// Deletes the current snapshot if purging the log up to `entry` would leave a gap after it.
    pub(super) fn delete_before(&self, entry: u64) {
        let mut current = self.current.lock().expect(LOCK);
        if let Some((_, file)) =
            current.take_if(|(offer, _)| offer.meta.last_log_id.is_none_or(|last| last.index < entry))
        {
            // If that fails, the next start removes the file.
            let _ = std::fs::remove_file(file);
        }
    }

    /// A snapshot that holds at least the entries up to `min_id`: the current one, or else the last checkpoint.
    pub(super) async fn offer(&self, replica: &Replica, min_id: Option<LogId>) -> Result<SnapshotOffer, SnapshotError> {
        let _exporting = self.exporting.lock().await;
        if let Some((offer, _)) = self.current.lock().expect(LOCK).as_ref()
            && offer.meta.last_log_id >= min_id
        {
            return Ok(offer.clone());
        }
        // No checkpoint may change the rows between reading the metadata and the export.
        let _lock = replica.lock_store().await;
        let meta: SnapshotMeta = replica.last_checkpoint().into();
        let last = meta.last_log_id.ok_or(SnapshotError::NoOffer)?;
        let file = self.dir.join(format!("{}.snapshot", last.index));
        let (store, path) = (replica.store(), file.clone());
        let export = tokio::task::spawn_blocking(move || store.export(&path)).await.expect("an export never panics")?;
        info!(entry = last.index, bytes = export.bytes, "exported a snapshot");
        let offer = SnapshotOffer { meta, bytes: export.bytes, digest: export.digest };
        let old = self.current.lock().expect(LOCK).replace((offer.clone(), file.clone()));
        if let Some((_, old)) = old.filter(|(_, old)| *old != file) {
            let _ = fs::remove_file(old).await;
        }
        Ok(offer)
    }

    /// Exports the store to an unnamed file, which disappears when it is closed. However long reading it takes, it delays
    /// neither checkpoints nor followers.
    pub(super) async fn export_temp_file(&self, replica: &Replica) -> Result<std::fs::File, SnapshotError> {
        let _exporting = self.exporting.lock().await;
        let _lock = replica.lock_store().await;
        let (store, path) = (replica.store(), self.dir.join("backup"));
        let export = tokio::task::spawn_blocking(move || {
            store.export(&path)?;
            let file = std::fs::File::open(&path)?;
            std::fs::remove_file(&path)?;
            Ok(file)
        });
        export.await.expect("an export never panics")
    }

    pub(super) async fn read(&self, request: &ReadSnapshot) -> io::Result<SnapshotChunk> {
        let path = match self.current.lock().expect(LOCK).as_ref() {
            Some((offer, path)) if offer.digest == request.digest => path.clone(),
            _ => return Ok(SnapshotChunk { data: None, crc32c: 0 }),
        };
        let mut file = fs::File::open(path).await?;
        file.seek(io::SeekFrom::Start(request.offset)).await?;
        let mut data = Vec::with_capacity(CHUNK_BYTES);
        file.take(CHUNK_BYTES as u64).read_to_end(&mut data).await?;
        Ok(SnapshotChunk { crc32c: crc32c::crc32c(&data), data: Some(Bytes::from(data)) })
    }
}

const LOCK: &str = "nothing panics under this lock";

/// Fetches an offered snapshot into `dir`, and resumes an earlier attempt. Verifies the whole file, since a power cut may have
/// damaged the earlier part, and openraft stops the node if a snapshot can't be installed.
pub(super) async fn fetch(source: &Peer, offer: &SnapshotOffer, dir: &Path) -> Result<PathBuf, SnapshotError> {
    fs::create_dir_all(dir).await?;
    let name: String = offer.digest.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
    let path = dir.join(name);
    let mut others = fs::read_dir(dir).await?;
    while let Some(other) = others.next_entry().await? {
        if other.path() != path {
            fs::remove_file(other.path()).await?;
        }
    }
    let mut file = fs::OpenOptions::new().create(true).append(true).open(&path).await?;
    let mut offset = file.metadata().await?.len();
    while offset < offer.bytes {
        let request = codec::encode(&ReadSnapshot { digest: offer.digest, offset });
        let reply = source.call(kind::READ_SNAPSHOT, request, CHUNK_TIMEOUT).await?;
        let chunk: SnapshotChunk = codec::decode(&reply)?;
        let data = chunk.data.ok_or(SnapshotError::Gone)?;
        if data.is_empty() || crc32c::crc32c(&data) != chunk.crc32c {
            return Err(SnapshotError::Damaged);
        }
        file.write_all(&data).await?;
        offset += data.len() as u64;
    }
    file.flush().await?;
    let fetched = path.clone();
    let verified = tokio::task::spawn_blocking(move || storage::verify_export(&fetched));
    if let Err(error) = verified.await.expect("verifying never panics") {
        // The next attempt starts from scratch.
        fs::remove_file(&path).await?;
        return Err(match error {
            StoreError::BadExport { .. } => SnapshotError::Damaged,
            error => error.into(),
        });
    }
    Ok(path)
}

/// Replaces this node's state, on disk and in memory, by a received snapshot.
pub(super) async fn install(replica: &Replica, file: PathBuf, meta: &SnapshotMeta) -> io::Result<()> {
    let _lock = replica.lock_store().await;
    let old = replica.store();
    let imported = tokio::task::spawn_blocking(move || import(&old, &file)).await.expect("an import never panics");
    let (store, machine, checkpoint_meta) = imported.map_err(io::Error::other)?;
    if SnapshotMeta::from(checkpoint_meta.clone()) != *meta {
        return Err(io::Error::other("the snapshot does not match the offered metadata"));
    }
    info!(entry = meta.last_log_id.map(|last| last.index), "installed a snapshot");
    replica.replace(machine, checkpoint_meta, store);
    Ok(())
}

/// Replaces a store's rows by the content of `file`, and reads them.
pub(super) fn import(store: &Store, file: &Path) -> Result<(Store, Machine, StoreMetadata), SnapshotError> {
    let store = store.import(file);
    // Delete the file either way: if it is damaged, the next attempt must not resume it.
    std::fs::remove_file(file)?;
    let store = store?;
    let (machine, checkpoint_meta) = load(&store)?;
    Ok((store, machine, checkpoint_meta))
}

/// Reads the state machine and Raft's metadata from a store.
pub(super) fn load(store: &Store) -> Result<(Machine, StoreMetadata), SnapshotError> {
    read(store.all())
}

/// Reads the state machine and Raft's metadata from all rows. Without rows, nothing was applied.
pub(super) fn read(
    rows: impl Iterator<Item = Result<Row, StoreError>>,
) -> Result<(Machine, StoreMetadata), SnapshotError> {
    let mut metadata_row = None;
    let rows = rows.inspect(|row| {
        if let Ok((key, value)) = row
            && *key == [rows::RESERVED_CONSENSUS]
        {
            metadata_row = Some(value.clone());
        }
    });
    let machine = Machine::restore(rows).map_err(|error| match error {
        RestoreError::Read(error) => SnapshotError::Store(error),
        RestoreError::Row { source: source @ state::CodecError::Version { .. }, .. } => SnapshotError::Version(source),
        error => SnapshotError::Rows(error.to_string()),
    })?;
    let checkpoint_meta = metadata_row.map(|row| codec::decode(&row)).transpose()?.unwrap_or_default();
    Ok((machine, checkpoint_meta))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::super::testing::endpoint;
    use super::*;
    use crate::rpc::{Channel, Connection, Target};
    use crate::storage::Change;

    /// A node that serves its snapshots.
    async fn source(exports: SnapshotExports) -> Peer {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound").to_string();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.expect("a caller");
            let mut connection = Connection::accept(&endpoint(1), stream, |_| None).await.expect("a peer");
            while let Some(request) = connection.next_request().await {
                let chunk = exports.read(&codec::decode(&request.payload).expect("a request")).await.expect("readable");
                request.replier.respond(codec::encode(&chunk)).expect("within the size limit");
            }
        });
        Peer::new(endpoint(1), Target::new(address, None, Channel::Snapshot))
    }

    #[tokio::test]
    async fn a_snapshot_that_a_power_cut_damaged_is_fetched_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(&dir.path().join("state")).expect("an empty store");
        let applied = Some(LogId { leader_id: 1.into(), index: 7 });
        let checkpoint_meta = StoreMetadata { applied, ..StoreMetadata::default() };
        let rows = (0..100_u8).map(|number| Change::Put { key: vec![number], value: vec![number; 60_000] });
        store.commit(rows).expect("written");
        let exports = SnapshotExports::open(dir.path().join("export")).expect("an empty directory");
        let replica = Replica::new(Machine::new(), checkpoint_meta, store);
        let offer = exports.offer(&replica, applied).await.expect("exported");
        assert!(offer.bytes > 5 * CHUNK_BYTES as u64);
        let source = source(exports).await;

        let incoming = dir.path().join("incoming");
        let whole = fetch(&source, &offer, &incoming).await.expect("fetched");
        let expected = fs::read(&whole).await.expect("there");
        // The length was written, the bytes weren't.
        let torn = [&expected[..CHUNK_BYTES], &[0; CHUNK_BYTES]].concat();
        for left in [&torn[..], &vec![0; expected.len()], &[&expected[..], b"more"].concat()] {
            fs::write(&whole, left).await.expect("written");
            let error = fetch(&source, &offer, &incoming).await.expect_err("it is damaged");
            assert!(matches!(error, SnapshotError::Damaged), "{error}");
            assert_eq!(fetch(&source, &offer, &incoming).await.expect("fetched again"), whole);
            assert_eq!(fs::read(&whole).await.expect("there"), expected);
        }
        // An intact part is used.
        fs::write(&whole, &expected[..CHUNK_BYTES + 1]).await.expect("written");
        fetch(&source, &offer, &incoming).await.expect("the rest");
        assert_eq!(fs::read(&whole).await.expect("there"), expected);
    }

    #[tokio::test]
    async fn a_checkpoint_that_is_exported_again_can_be_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(&dir.path().join("state")).expect("an empty store");
        let [applied, newer] = [7, 9].map(|index| Some(LogId { leader_id: 1.into(), index }));
        let replica = Replica::new(Machine::new(), StoreMetadata { applied, ..StoreMetadata::default() }, store);
        let exports = SnapshotExports::open(dir.path().join("export")).expect("an empty directory");
        exports.offer(&replica, applied).await.expect("exported");
        let offer = exports.offer(&replica, newer).await.expect("the newest that it has");
        let chunk = exports.read(&ReadSnapshot { digest: offer.digest, offset: 0 }).await.expect("the file exists");
        assert_eq!(chunk.data.map(|data| data.len() as u64), Some(offer.bytes));
    }
}
