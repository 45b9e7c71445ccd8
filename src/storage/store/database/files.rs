//! Copies of a database's files. sled writes to what it opens, and cuts off all that follows any damage.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::platform;
use crate::storage::Space;
use crate::storage::durable::sync_directory;

/// A copy leaves this much free, for what sled and the log write meanwhile.
const SLACK_BYTES: u64 = 8 * 1024 * 1024;

/// A copy that is not synced, and so costs little. Dropping it removes it.
#[derive(Debug)]
pub(in crate::storage::store) struct FilesCopy(PathBuf);

impl FilesCopy {
    /// Copies the files in `from` to the new directory `to`. Fails if they don't fit twice.
    pub(in crate::storage::store) fn make(from: &Path, to: PathBuf) -> io::Result<Self> {
        let files = files(from)?;
        let bytes: u64 = files.iter().map(|file| file.metadata().map_or(0, |metadata| metadata.len())).sum();
        if Space::of(from)?.free < 2 * bytes + SLACK_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        fs::create_dir(&to)?;
        let copy = Self(to);
        files.iter().try_for_each(|file| fs::copy(file.path(), copy.0.join(file.file_name())).map(drop))?;
        Ok(copy)
    }

    /// As [`Self::make`], but from the disk rather than its cache, if the kernel agrees.
    pub(in crate::storage::store) fn read_from_disk(from: &Path, to: PathBuf) -> io::Result<Self> {
        for file in files(from)? {
            platform::evict_from_cache(&File::open(file.path())?);
        }
        Self::make(from, to)
    }

    pub(in crate::storage::store) fn dir(&self) -> &Path {
        &self.0
    }

    /// Makes the copied files the only ones in `dir`, durably.
    pub(in crate::storage::store) fn put_back(self, dir: &Path) -> io::Result<()> {
        for file in files(dir)?.iter().filter(|file| !self.0.join(file.file_name()).exists()) {
            fs::remove_file(file.path())?;
        }
        for file in files(&self.0)? {
            File::open(file.path())?.sync_all()?;
            fs::rename(file.path(), dir.join(file.file_name()))?;
        }
        sync_directory(dir)
    }
}

impl Drop for FilesCopy {
    fn drop(&mut self) {
        // If this fails, it is removed when the store is opened again.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Without sled's directory for large values, which stays empty.
fn files(dir: &Path) -> io::Result<Vec<fs::DirEntry>> {
    let entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries.into_iter().filter(|entry| entry.path().is_file()).collect())
}
