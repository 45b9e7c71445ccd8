//! Snapshots for nodes that need entries which are purged from the log.
//!
//! A snapshot is the store's rows (key-value records) at one checkpoint, in the format of an exported file. The
//! receiver reads it in chunks, at its own pace, and can resume after an interruption. The leader tells a follower to
//! fetch it and [`install`] it; a node that has lost its store asks for one at startup.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;
use tokio::fs;
use tokio::io::AsyncWriteExt;
use tracing::info;

use super::replica::{Replica, StoreMetadata};
use crate::consensus::codec::{self, CodecError};
use crate::consensus::transport::call::AskError;
use crate::consensus::transport::wire::{ReadSnapshot, SnapshotOffer};
use crate::consensus::types::SnapshotMeta;
use crate::rpc::{CallError, Peer};
use crate::state::{self, Machine, MachineBuilder, RestoreError, rows};
use crate::storage::{self, Row, Space, Store, StoreError};

/// Chunk size. Small enough for its timeout on a slow link, and all the memory that a transfer needs.
pub(super) const CHUNK_BYTES: usize = 1024 * 1024;

/// Timeout of one chunk. 1 MiB in 10 s is 100 KB/s: with less, a follower could not keep up anyway.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// The most that an import writes before it has freed as much of its file.
const IMPORT_BYTES: u64 = 32 * 1024 * 1024;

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

impl From<AskError> for SnapshotError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Call(error) => Self::Source(error),
            AskError::Undecodable(error) => Self::Wire(error),
        }
    }
}

/// Fetches an offered snapshot into `dir`, and resumes an earlier attempt. Verifies the whole file, since a power cut may have
/// damaged the earlier part, and openraft stops the node if a snapshot can't be installed.
pub(in crate::consensus) async fn fetch(
    source: &Peer,
    offer: &SnapshotOffer,
    dir: &Path,
) -> Result<PathBuf, SnapshotError> {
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
    let needed = offer.bytes.saturating_sub(offset) + IMPORT_BYTES.min(offer.bytes);
    if Space::of(dir)?.free < needed {
        fs::remove_file(&path).await?;
        let why = format!("it needs {} bytes of free space", offer.bytes);
        return Err(io::Error::new(io::ErrorKind::StorageFull, why).into());
    }
    while offset < offer.bytes {
        let chunk = source.ask(&ReadSnapshot { digest: offer.digest, offset }, CHUNK_TIMEOUT).await?;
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
    let store = store.import_and_destroy(file);
    // Delete the file either way: if it is damaged, the next attempt must not resume it.
    std::fs::remove_file(file)?;
    let store = store?;
    let (machine, checkpoint_meta) = load(&store)?;
    Ok((store, machine, checkpoint_meta))
}

/// Reads the state machine and Raft's metadata from a store, without reading its messages.
pub(in crate::consensus) fn load(store: &Store) -> Result<(Machine, StoreMetadata), SnapshotError> {
    let before = store.range(&[], &rows::MESSAGE_ROWS.start, false);
    let after = store.range(&rows::MESSAGE_ROWS.end, &[u8::MAX], false);
    read_with(before.chain(after), |builder| {
        store.for_each_summary(RestoreError::Read, |key, summary| builder.summary(key, summary))
    })
}

/// Reads the state machine and Raft's metadata from all rows. Without rows, nothing was applied.
pub(in crate::consensus) fn read(
    rows: impl Iterator<Item = Result<Row, StoreError>>,
) -> Result<(Machine, StoreMetadata), SnapshotError> {
    read_with(rows, |_| Ok(()))
}

fn read_with(
    rows: impl Iterator<Item = Result<Row, StoreError>>,
    add_summaries: impl FnOnce(&mut MachineBuilder) -> Result<(), RestoreError<StoreError>>,
) -> Result<(Machine, StoreMetadata), SnapshotError> {
    let mut metadata_row = None;
    let rows = rows.inspect(|row| {
        if let Ok((key, value)) = row
            && *key == [rows::RESERVED_CONSENSUS]
        {
            metadata_row = Some(value.clone());
        }
    });
    let machine = MachineBuilder::read(rows).and_then(|mut builder| {
        add_summaries(&mut builder)?;
        Ok(builder.finish()?)
    });
    let machine = machine.map_err(|error| match error {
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

    use super::super::exports::SnapshotExports;
    use super::*;
    use crate::consensus::testing::endpoint;
    use crate::consensus::types::LogId;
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
        let exports = SnapshotExports::default();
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
        let exports = SnapshotExports::default();
        exports.offer(&replica, applied).await.expect("exported");
        let offer = exports.offer(&replica, newer).await.expect("the newest that it has");
        let chunk = exports.read(&ReadSnapshot { digest: offer.digest, offset: 0 }).await.expect("the file exists");
        assert_eq!(chunk.data.map(|data| data.len() as u64), Some(offer.bytes));
    }
}
