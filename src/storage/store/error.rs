//! Errors of the store, and what its caller can do about them.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::storage::descriptors;

#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store is already open, in this process or in another one.
    #[error("the store in {} is in use", dir.display())]
    Locked { dir: PathBuf },
    /// The format version is unsupported. Use the version of this program that wrote the data.
    #[error("{} has format version {found}, this program supports version {known}", path.display())]
    Version {
        /// The store's directory, or the exported file.
        path: PathBuf,
        found: u32,
        known: u32,
    },
    /// Rows are missing or damaged. If the store can't be opened, [move it away](super::Store::quarantine), and fill a
    /// new one from another node.
    #[error("the store in {} is damaged: {what}", dir.display())]
    Damaged { dir: PathBuf, what: String },
    /// An exported file is incomplete or corrupt, and must be fetched again. The store is unchanged.
    #[error("{} is not a complete backup or snapshot: {what}", file.display())]
    BadExport { file: PathBuf, what: String },
    /// A key or a value exceeds its size limit. The store is unchanged.
    #[error("a {what} of {len_bytes} bytes is too large for the store")]
    TooLarge {
        /// The part that is too large: `"key"` or `"value"`.
        what: &'static str,
        len_bytes: usize,
    },
    /// An import has replaced this store. Use the store that [`super::Store::import`] has returned.
    #[error("the store was replaced by an import")]
    Replaced,
    /// An I/O error, or an earlier commit has failed. Whether a failed commit is in the store is unknown until the
    /// store is opened again.
    #[error("{}: {doing}", path.display())]
    Io {
        /// The action that failed.
        doing: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl StoreError {
    pub(crate) fn is_disk_full(&self) -> bool {
        let is_full = |kind| matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        matches!(self, Self::Io { source, .. } if is_full(source.kind()))
    }

    pub(crate) fn lacks_descriptors(&self) -> bool {
        matches!(self, Self::Io { source, .. } if descriptors::is_exhausted(source))
    }

    /// Returns a closure for `map_err` that adds the failed action and the path to an I/O error.
    pub(super) fn io<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Self + use<'a> {
        move |source| Self::Io { doing: action, path: path.to_owned(), source }
    }
}
