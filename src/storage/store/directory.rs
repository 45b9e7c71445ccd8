//! The store's directory: its lock, and the databases and segments in it.
//!
//! ```text
//! lock        held by the process that uses the store
//! temp-<n>    a database that is not in place yet, or a copy of the current one while it is read
//! state-<n>   the database with the highest number is the current one
//! segments/   the segments in the manifest, and segments that are being written or are still being read
//! ```
//!
//! One rename therefore replaces the whole store. Leftovers of a crash are removed when the store is opened.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};

use super::error::StoreError;
use super::segment::SEGMENT_BYTES_MAX;
use crate::platform::Pacer;
use crate::storage::Space;
use crate::storage::durable::{DirectoryLock, create_directory, sync_directory};

/// The directory in which releases before version 3 of the store built new databases. It is deleted if it is found.
const LEGACY_STAGING_DIR: &str = "building";
const TEMPORARY_DIR_PREFIX: &str = "temp-";
const DATABASE_DIR_PREFIX: &str = "state-";
const SEGMENTS_DIR: &str = "segments";

/// The file name suffixes of a segment and of its copy. Only segments of metadata rows have a copy.
const SEGMENT_SUFFIXES: [&str; 2] = [".rows", ".copy"];

/// Limits the size of segments on a small disk, so that a segment can still be rewritten when free space has fallen to
/// the watermark, which is an eighth of such a disk.
const SEGMENTS_PER_DISK_MIN: u64 = 32;

/// A locked directory. Dropping it unlocks it.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    /// The size at which a segment is full. Rows that are stored twice count twice.
    pub(super) segment_bytes: u64,
    pub(super) pacer: Pacer,
    last_segment_number: AtomicU64,
    retired: Mutex<BTreeMap<u64, RetiredSegment>>,
    _lock: DirectoryLock,
}

/// A segment that is no longer in the manifest, but whose file is kept for a reader.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetiredSegment {
    pub(super) bytes: u64,
    /// A lower bound on when the data in this segment was deleted. It shows how long that data has awaited erasure.
    pub(super) unswept_since: Instant,
}

/// The path of a directory that is deleted when this value is dropped.
#[derive(Debug)]
pub(super) struct TemporaryDir(pub(super) PathBuf);

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // If this fails, the directory is removed when the store is opened again.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Directory {
    /// Creates the directory if necessary, and locks it.
    pub(super) fn open(path: &Path) -> Result<Self, StoreError> {
        create_directory(path).map_err(StoreError::io("cannot create", path))?;
        let lock = DirectoryLock::acquire(path).map_err(StoreError::io("cannot lock", path))?;
        let lock = lock.ok_or_else(|| StoreError::Locked { dir: path.to_owned() })?;

        let disk_bytes = Space::of(path).map_err(StoreError::io("cannot read", path))?.size;
        let segment_bytes = SEGMENT_BYTES_MAX.min(disk_bytes / SEGMENTS_PER_DISK_MIN);
        Ok(Self {
            path: path.to_owned(),
            segment_bytes,
            pacer: Pacer::default(),
            last_segment_number: AtomicU64::new(0),
            retired: Mutex::default(),
            _lock: lock,
        })
    }

    /// Whether there is neither a database nor a segment at this path.
    pub(super) fn is_blank(path: &Path) -> bool {
        let has_none = |found: io::Result<Vec<u64>>| match found {
            Ok(numbers) => numbers.is_empty(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        has_none(list_numbers(path, DATABASE_DIR_PREFIX, "")) && has_none(segment_numbers(&path.join(SEGMENTS_DIR)))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The highest `n` among the `state-<n>` directories, which identifies the current sled database.
    pub(super) fn newest_database_number(&self) -> Result<Option<u64>, StoreError> {
        Ok(list_numbers(&self.path, DATABASE_DIR_PREFIX, "")
            .map_err(StoreError::io("cannot read", &self.path))?
            .into_iter()
            .max())
    }

    pub(super) fn database_path(&self, number: u64) -> PathBuf {
        self.path.join(format!("{DATABASE_DIR_PREFIX}{number}"))
    }

    /// The length of the current database's files.
    pub(super) fn database_bytes(&self) -> Result<u64, StoreError> {
        let dir = self.database_path(self.newest_database_number()?.unwrap_or(0));
        let sum = || -> io::Result<u64> { fs::read_dir(&dir)?.map(|entry| Ok(entry?.metadata()?.len())).sum() };
        sum().map_err(StoreError::io("cannot read", &dir))
    }

    /// Returns an unused path for a temporary database.
    pub(super) fn temporary_path(&self) -> PathBuf {
        self.path.join(format!("{TEMPORARY_DIR_PREFIX}{}", self.next_segment_number()))
    }

    /// Removes all databases except the current one.
    pub(super) fn remove_old_databases(&self, current: u64) -> Result<(), StoreError> {
        let cannot_remove = || StoreError::io("cannot remove old databases", &self.path);
        for number in list_numbers(&self.path, DATABASE_DIR_PREFIX, "").map_err(cannot_remove())? {
            if number != current {
                remove_dir_if_exists(&self.database_path(number)).map_err(cannot_remove())?;
            }
        }
        Ok(())
    }

    /// Removes all temporary databases. It must not be called while one of them is in use.
    pub(super) fn remove_temporary_databases(&self) -> Result<(), StoreError> {
        let cannot_remove = || StoreError::io("cannot remove old databases", &self.path);
        for number in list_numbers(&self.path, TEMPORARY_DIR_PREFIX, "").map_err(cannot_remove())? {
            remove_dir_if_exists(&self.path.join(format!("{TEMPORARY_DIR_PREFIX}{number}"))).map_err(cannot_remove())?;
        }
        remove_dir_if_exists(&self.path.join(LEGACY_STAGING_DIR)).map_err(cannot_remove())
    }

    /// The paths of a segment's file and of its copy.
    pub(super) fn segment_paths(&self, number: u64) -> [PathBuf; 2] {
        SEGMENT_SUFFIXES.map(|suffix| self.path.join(SEGMENTS_DIR).join(format!("{number:016}{suffix}")))
    }

    /// Returns the numbers of the segments that are on disk but not in the sorted list `in_manifest`. It must be called
    /// before any segment is created, because it also creates the segments' directory and finds the highest number in
    /// use.
    pub(super) fn scan_for_orphan_segments(&self, in_manifest: &[u64]) -> Result<Vec<u64>, StoreError> {
        let dir = self.path.join(SEGMENTS_DIR);
        if !in_manifest.is_empty() && !dir.exists() {
            return Err(self.damaged(format!("{} is missing", dir.display())));
        }

        let found = create_directory(&dir).and_then(|()| segment_numbers(&dir));
        let found = found.map_err(StoreError::io("cannot read", &dir))?;

        let highest = found.iter().chain(in_manifest).copied().max().unwrap_or(0);
        self.last_segment_number.fetch_max(highest, Ordering::Relaxed);

        Ok(found.into_iter().filter(|number| in_manifest.binary_search(number).is_err()).collect())
    }

    pub(super) fn remove_segment(&self, number: u64) -> Result<(), StoreError> {
        for path in self.segment_paths(number) {
            remove_file_if_exists(&path).map_err(StoreError::io("cannot remove", &path))?;
        }
        Ok(())
    }

    /// Locks the map of the segments that have left the manifest but are still being read, keyed by segment number.
    pub(super) fn retired_segments(&self) -> MutexGuard<'_, BTreeMap<u64, RetiredSegment>> {
        self.retired.lock()
    }

    /// The number for a new segment.
    pub(super) fn next_segment_number(&self) -> u64 {
        self.last_segment_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Fsyncs the segments' directory, so that the directory entries of new segments are durable.
    pub(super) fn sync_segments(&self) -> Result<(), StoreError> {
        let dir = self.path.join(SEGMENTS_DIR);
        sync_directory(&dir).map_err(StoreError::io("cannot sync", &dir))
    }

    pub(super) fn damaged(&self, what: String) -> StoreError {
        StoreError::Damaged { dir: self.path.clone(), what }
    }
}

/// The sorted numbers of the segments that have a file or a copy in `dir`.
fn segment_numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let [files, copies] = SEGMENT_SUFFIXES.map(|suffix| list_numbers(dir, "", suffix));
    Ok(Vec::from_iter(files?.into_iter().chain(copies?).collect::<BTreeSet<_>>()))
}

/// Lists the numbers `n` for which `dir` has an entry named `<prefix><n><suffix>`.
fn list_numbers(dir: &Path, prefix: &str, suffix: &str) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        numbers.extend(
            name.to_str().and_then(|name| name.strip_prefix(prefix)?.strip_suffix(suffix)?.parse::<u64>().ok()),
        );
    }
    Ok(numbers)
}

pub(super) fn remove_file_if_exists(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn remove_dir_if_exists(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
