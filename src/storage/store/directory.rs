//! The store's directory: its lock, and the databases and segments in it.
//!
//! ```text
//! lock        held by the process that uses the store
//! temp-<n>    a database that is not in place yet, or a copy of the current one while it is read
//! state-<n>   the database with the highest number is the current one
//! segments/   the segments that it names, and those that are being written or still read
//! ```
//!
//! So one rename replaces the whole store. Leftovers of a crash are removed when the store is opened.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::error::StoreError;
use super::segment::BYTES_MAX;
use crate::storage::Space;
use crate::storage::durable::{DirectoryLock, create_directory, sync_directory};

/// Releases before version 3 of the store built their databases here.
const STAGING: &str = "building";
const TEMPORARY: &str = "temp-";
const STATE: &str = "state-";
const SEGMENTS: &str = "segments";

/// Of a segment's file, and of its copy if it has one.
const SEGMENT_SUFFIXES: [&str; 2] = [".rows", ".copy"];

/// A segment can be rewritten at the watermark, which is an eighth of a small disk.
const SEGMENTS_PER_DISK_MIN: u64 = 32;

/// A locked directory. Dropping it unlocks it.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    /// A segment is closed when its rows reach this length, with their copy.
    pub(super) segment_bytes: u64,
    last_segment: AtomicU64,
    retired: Mutex<BTreeMap<u64, Retired>>,
    _lock: DirectoryLock,
}

/// A segment that no manifest names any more, and whose file something still reads.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retired {
    pub(super) bytes: u64,
    /// See [`super::segments::Usage::unswept_since`].
    pub(super) unswept_since: Instant,
}

/// The path of a directory, which is removed with this value.
#[derive(Debug)]
pub(super) struct Temporary(pub(super) PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        // If this fails, it is removed when the store is opened again.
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
        let segment_bytes = BYTES_MAX.min(disk_bytes / SEGMENTS_PER_DISK_MIN);
        Ok(Self {
            path: path.to_owned(),
            segment_bytes,
            last_segment: AtomicU64::new(0),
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
        has_none(numbers(path, STATE, "")) && has_none(segment_numbers(&path.join(SEGMENTS)))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The number of the current database.
    pub(super) fn newest(&self) -> Result<Option<u64>, StoreError> {
        Ok(numbers(&self.path, STATE, "").map_err(StoreError::io("cannot read", &self.path))?.into_iter().max())
    }

    pub(super) fn database_path(&self, number: u64) -> PathBuf {
        self.path.join(format!("{STATE}{number}"))
    }

    /// The length of the current database's files.
    pub(super) fn database_bytes(&self) -> Result<u64, StoreError> {
        let dir = self.database_path(self.newest()?.unwrap_or(0));
        let sum = || -> io::Result<u64> { fs::read_dir(&dir)?.map(|entry| Ok(entry?.metadata()?.len())).sum() };
        sum().map_err(StoreError::io("cannot read", &dir))
    }

    /// A path that nothing else uses, for a database.
    pub(super) fn temporary_path(&self) -> PathBuf {
        self.path.join(format!("{TEMPORARY}{}", self.next_segment()))
    }

    /// Removes all databases except the current one.
    pub(super) fn remove_old_databases(&self, current: u64) -> Result<(), StoreError> {
        let remove_one = |number: &u64| if *number == current { Ok(()) } else { remove(&self.database_path(*number)) };
        let removed = numbers(&self.path, STATE, "").and_then(|numbers| numbers.iter().try_for_each(remove_one));
        removed.map_err(StoreError::io("cannot remove old databases", &self.path))
    }

    /// Removes the databases at temporary paths. None may be in use.
    pub(super) fn remove_temporary(&self) -> Result<(), StoreError> {
        let remove_one = |number: &u64| remove(&self.path.join(format!("{TEMPORARY}{number}")));
        let removed = numbers(&self.path, TEMPORARY, "").and_then(|numbers| numbers.iter().try_for_each(remove_one));
        let removed = removed.and_then(|()| remove(&self.path.join(STAGING)));
        removed.map_err(StoreError::io("cannot remove old databases", &self.path))
    }

    /// Of a segment's file, and of its copy.
    pub(super) fn segment_paths(&self, number: u64) -> [PathBuf; 2] {
        SEGMENT_SUFFIXES.map(|suffix| self.path.join(SEGMENTS).join(format!("{number:016}{suffix}")))
    }

    /// The numbers of the segments that are on disk and not `named`. Must be called before a new one is made.
    pub(super) fn other_segments(&self, named: &[u64]) -> Result<Vec<u64>, StoreError> {
        let dir = self.path.join(SEGMENTS);
        if !named.is_empty() && !dir.exists() {
            return Err(self.damaged(format!("{} is missing", dir.display())));
        }
        let found = create_directory(&dir).and_then(|()| segment_numbers(&dir));
        let found = found.map_err(StoreError::io("cannot read", &dir))?;
        self.last_segment.fetch_max(found.iter().chain(named).copied().max().unwrap_or(0), Ordering::Relaxed);
        Ok(found.into_iter().filter(|number| named.binary_search(number).is_err()).collect())
    }

    pub(super) fn remove_segment(&self, number: u64) -> Result<(), StoreError> {
        self.segment_paths(number).iter().try_for_each(|path| match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(StoreError::io("cannot remove", path)),
        })
    }

    /// By the numbers of their segments.
    pub(super) fn retired(&self) -> MutexGuard<'_, BTreeMap<u64, Retired>> {
        self.retired.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number for a new segment.
    pub(super) fn next_segment(&self) -> u64 {
        self.last_segment.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Makes the names of new segments durable.
    pub(super) fn sync_segments(&self) -> Result<(), StoreError> {
        let dir = self.path.join(SEGMENTS);
        sync_directory(&dir).map_err(StoreError::io("cannot sync", &dir))
    }

    pub(super) fn damaged(&self, what: String) -> StoreError {
        StoreError::Damaged { dir: self.path.clone(), what }
    }
}

/// Sorted.
fn segment_numbers(dir: &Path) -> io::Result<Vec<u64>> {
    let [files, copies] = SEGMENT_SUFFIXES.map(|suffix| numbers(dir, "", suffix));
    Ok(Vec::from_iter(files?.into_iter().chain(copies?).collect::<BTreeSet<_>>()))
}

/// The numbers in the names of a directory that have this prefix and suffix.
fn numbers(dir: &Path, prefix: &str, suffix: &str) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        numbers.extend(
            name.to_str().and_then(|name| name.strip_prefix(prefix)?.strip_suffix(suffix)?.parse::<u64>().ok()),
        );
    }
    Ok(numbers)
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
