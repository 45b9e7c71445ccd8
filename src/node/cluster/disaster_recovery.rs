//! Backups, and new clusters from a backup or from one node of a cluster that has lost its majority.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;
use uuid::Uuid;

use crate::consensus::{self, BackupSummary, NewClusterError, RecoveryPoint, SnapshotError};
use crate::node::Node;
use crate::node::startup::is_empty;
use crate::storage::{DataDir, DataDirError, Identity, Log, LogOptions, VirtualExport};

/// Why no new cluster was created.
#[derive(Debug, Error)]
pub enum DisasterRecoveryError {
    /// A backup is only restored to an empty directory.
    #[error("{} is not empty: choose another data directory, or move away what is in it", path.display())]
    NotEmpty { path: PathBuf },
    #[error("{} holds no node that belongs to a cluster", path.display())]
    NoNode { path: PathBuf },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// Restoring a backup or forcing a new cluster has failed.
    #[error(transparent)]
    Refound(#[from] NewClusterError),
}

impl Node {
    /// Writes a backup of this node's applied state to an anonymous temporary file.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub async fn back_up(&self) -> Result<tokio::fs::File, SnapshotError> {
        Ok(tokio::fs::File::from_std(self.inner.consensus.back_up().await?))
    }

    /// A backup of this node's applied state, which is read from the store as it is sent.
    pub(crate) async fn backup(&self) -> Result<Backup, SnapshotError> {
        Ok(Backup { export: Arc::new(self.inner.consensus.export().await?), offset: 0 })
    }
}

/// A backup that is being read.
#[derive(Debug)]
pub(crate) struct Backup {
    export: Arc<VirtualExport>,
    offset: u64,
}

impl Backup {
    /// How much of it is in memory at a time.
    const CHUNK_BYTES: usize = 256 * 1024;

    pub(crate) fn bytes(&self) -> u64 {
        self.export.bytes()
    }

    /// Empty at the end.
    pub(crate) async fn next_chunk(&mut self) -> Result<Vec<u8>, SnapshotError> {
        let (export, offset) = (Arc::clone(&self.export), self.offset);
        let read = tokio::task::spawn_blocking(move || export.read(offset, Self::CHUNK_BYTES));
        let chunk = read.await.expect("reading never panics")?;
        self.offset += chunk.len() as u64;
        Ok(chunk)
    }
}

/// Restores a backup to a data directory, for the only node of a new cluster. Blocks.
///
/// # Errors
/// See [`DisasterRecoveryError`]. Nothing was written, unless the disk failed halfway: then the node doesn't start, and the
/// directory can be removed.
pub fn restore_backup(backup: &Path, data_dir: &Path) -> Result<BackupSummary, DisasterRecoveryError> {
    if !is_empty(data_dir) {
        return Err(DisasterRecoveryError::NotEmpty { path: data_dir.to_owned() });
    }
    // Checks the backup before anything is created.
    consensus::inspect_backup(backup)?;
    let dir = DataDir::open(data_dir)?;
    let log = Log::open(&dir.log_dir(), LogOptions::default()).map_err(NewClusterError::from)?;
    let (summary, node) = consensus::restore(backup, &log, &dir.state_dir())?;
    // Written last, since a node with a log and without an identity doesn't start.
    dir.write_identity(&Identity { cluster: Uuid::new_v4(), node })?;
    Ok(summary)
}

/// Turns a stopped node into a new single-node cluster that keeps its data. `None` if it is already the only node of
/// its cluster: then nothing has changed. Blocks.
///
/// # Errors
/// See [`DisasterRecoveryError`]. Nothing was written, unless the disk failed halfway: then retrying completes it.
pub fn force_new_cluster(data_dir: &Path) -> Result<Option<RecoveryPoint>, DisasterRecoveryError> {
    let no_node = || DisasterRecoveryError::NoNode { path: data_dir.to_owned() };
    if is_empty(data_dir) {
        return Err(no_node());
    }
    let dir = DataDir::open(data_dir)?;
    let node = dir.identity()?.ok_or_else(no_node)?.node;
    if is_empty(&dir.log_dir()) {
        return Err(no_node());
    }
    let log = Log::open(&dir.log_dir(), LogOptions::default()).map_err(NewClusterError::from)?;
    let new = consensus::force_new_cluster(&log, &dir.state_dir(), node, || {
        // Written first, since a node that is its own leader must not be mistaken for the old cluster.
        let identity = Identity { cluster: Uuid::new_v4(), node };
        dir.write_identity(&identity).and_then(|()| dir.save_peers(&[])).map_err(io::Error::other)
    })?;
    Ok(new)
}
