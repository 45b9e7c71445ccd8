//! Why a log can't be opened, and why an open one has failed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;
use thiserror::Error;

use super::segment::FORMAT_VERSION;

/// Why a log can't be opened, read or written.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LogError {
    #[error("can't {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Acknowledged data is damaged. Skipping it would lose writes.
    #[error("{} is damaged at byte {offset}: {what}", file.display())]
    Damaged {
        file: PathBuf,
        /// Where the damage begins.
        offset: u64,
        what: &'static str,
    },
    /// A segment with entries that are not purged is missing.
    #[error("{} is missing", file.display())]
    Missing { file: PathBuf },
    #[error("{} has format version {found}, this build reads version {FORMAT_VERSION}", file.display())]
    Version { file: PathBuf, found: u32 },
}

impl LogError {
    /// Whether a file is missing, corrupt or on a bad sector, so that retrying won't help.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } | Self::Missing { .. } => true,
            Self::Io { action, source, .. } => *action == "read" && Errno::from_io_error(source) == Some(Errno::IO),
            Self::Version { .. } => false,
        }
    }

    /// Whether a write failed because the disk is full, and can therefore be retried. A failed fsync is never retried,
    /// because it is unknown what it has left on disk.
    pub(super) fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { action, source, .. }
            if *action != "sync" && matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }

    /// Returns a closure for `map_err` that adds the failed action and the path to an I/O error.
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Self::Io { action, path, source }
    }
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        let kind = match &error {
            LogError::Io { source, .. } => source.kind(),
            LogError::Damaged { .. } | LogError::Missing { .. } | LogError::Version { .. } => {
                io::ErrorKind::InvalidData
            }
        };
        Self::new(kind, error)
    }
}

/// A write or fsync has failed, and the log accepts no more changes. The node must stop. After a failed fsync it is
/// unknown what is on disk, and a second fsync may report success for pages that the kernel has dropped.
#[derive(Clone, Debug, Error)]
#[error("the log has failed")]
pub struct LogFailure(#[source] Arc<io::Error>);

impl LogFailure {
    pub(super) fn new(error: io::Error) -> Self {
        Self(Arc::new(error))
    }

    pub(super) fn to_io(&self) -> io::Error {
        io::Error::new(self.0.kind(), self.clone())
    }
}
