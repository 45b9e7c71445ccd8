//! The marker files of commands that change a data directory in several steps. A node doesn't start in between, since
//! it would serve a part of the data, or none.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use thiserror::Error;
use uuid::Uuid;

use super::{DataDir, DataDirError, Identity, NODE_FILE, io_error, node_file, remove_durably};
use crate::storage::Log;
use crate::storage::durable::{sync_directory, write_atomically, write_through};

/// An empty file, which counts only while the directory has no identity.
pub(super) const RESTORE_MARKER_FILE: &str = "restoring";

/// Holds the id of the new cluster, and counts only while that is the node's cluster. A release that doesn't know the
/// marker may have finished the recovery under another id.
pub(super) const RECOVERY_MARKER_FILE: &str = "recovering";

/// A command that has begun to change a data directory.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(crate) enum UnfinishedCommand {
    #[error("`repl backup restore` has not finished")]
    Restore,
    #[error("`repl recover` has not finished")]
    Recover,
}

impl UnfinishedCommand {
    /// The command that has left its marker in the data directory at `path`.
    pub(crate) fn at(path: &Path) -> Option<Self> {
        if path.join(RESTORE_MARKER_FILE).exists() && !path.join(NODE_FILE).exists() {
            Some(Self::Restore)
        } else {
            cluster_being_recovered(path).map(|_| Self::Recover)
        }
    }

    /// The error with which everything except this command refuses the data directory at `path`.
    pub(crate) fn refusal(self, path: &Path) -> DataDirError {
        io_error("the data is incomplete", path)(io::Error::other(self))
    }
}

impl DataDir {
    pub(crate) fn mark_restoring(&self) -> Result<(), DataDirError> {
        let file = self.path.join(RESTORE_MARKER_FILE);
        File::create(&file).and_then(|_| sync_directory(&self.path)).map_err(io_error("cannot write", &file))
    }

    pub(crate) fn unmark_restoring(&self) -> Result<(), DataDirError> {
        remove_durably(&self.path.join(RESTORE_MARKER_FILE))
    }

    /// Deletes the log and the store that an interrupted restore has written. The log's directory may be a volume with
    /// other files, whereas a restore has created that of the store.
    pub(crate) fn discard_unfinished_restore(&self) -> Result<(), DataDirError> {
        let log = self.log_dir();
        if log.exists() {
            Log::delete(&log).map_err(|error| io_error("cannot remove", &log)(io::Error::other(error)))?;
        }

        let state = self.state_dir();
        if state.exists() {
            fs::remove_dir_all(&state).map_err(io_error("cannot remove", &state))?;
        }
        Ok(())
    }

    /// Turns the marker of a restore into `node.json`, so that a crash leaves exactly one of the two.
    pub(crate) fn finish_restore(&self, identity: &Identity) -> Result<(), DataDirError> {
        let marker = self.path.join(RESTORE_MARKER_FILE);
        let file = self.path.join(NODE_FILE);
        write_through(&marker, &file, |out| out.write_all(node_file::encode(identity).as_bytes()))
            .map_err(io_error("cannot write", &file))
    }

    /// Marks the directory, and returns the id of the new cluster. The marker counts once the caller has saved that id.
    /// An interrupted recovery keeps its id, so that its marker never stops counting.
    pub(crate) fn mark_recovering(&self) -> Result<Uuid, DataDirError> {
        let cluster = cluster_being_recovered(&self.path).unwrap_or_else(Uuid::new_v4);
        let file = self.path.join(RECOVERY_MARKER_FILE);
        write_atomically(&file, |out| out.write_all(cluster.to_string().as_bytes()))
            .map_err(io_error("cannot write", &file))?;
        Ok(cluster)
    }

    pub(crate) fn unmark_recovering(&self) -> Result<(), DataDirError> {
        remove_durably(&self.path.join(RECOVERY_MARKER_FILE))
    }
}

fn cluster_being_recovered(path: &Path) -> Option<Uuid> {
    let marked = Uuid::try_parse(&fs::read_to_string(path.join(RECOVERY_MARKER_FILE)).ok()?).ok()?;
    let file = path.join(NODE_FILE);
    let identity = node_file::decode(&file, &fs::read_to_string(&file).ok()?).ok()?;
    (identity.cluster == marked).then_some(marked)
}
