//! The checkpoint store: a sorted key-value store with atomic, durable commits.
//!
//! The store contains the state that is older than the Raft log. The state machine commits its changed rows together
//! with the index of the last applied entry, and the log can then be purged up to that index. The store is not on the
//! publish path: writing to it for each applied entry, or using it as the log, cost over half the throughput.
//!
//! Nearly all rows are in [segments](segment): files that are written once, and deleted when their last row is deleted.
//! *Packed* rows hold messages and idempotency keys, and *metadata* rows hold items such as topics and presence
//! members. sled stores the [manifest](segments), which says which rows of which segments are live. It also stores rows
//! of any other kind, of which a node has two. Memory use, disk use and the time to open the store therefore depend on
//! how much data is retained, not on how much was ever written.
//!
//! - *Atomic.* A [commit] syncs its segments, then one sled batch. A segment that no manifest names is an orphan, which
//!   [opening] removes once the manifest is known to be the newest.
//! - *Verified.* Each row has a checksum, which every read checks. Opening reads all of sled, the table of each
//!   segment, and the newest segments; a [scrub] reads the rest. No row is silently missing: damage is
//!   [`StoreError::Damaged`].
//! - *Redundant.* Everything except packed rows is stored twice.
//! - *Compact.* Segments are [rewritten](reclaim) when deleted rows take too much space, or have been in them for too
//!   long.
//! - *Cautious at startup.* Nothing is removed until the caller has compared the store with the log. An outdated
//!   manifest may omit segments that hold the only copy of their rows.
//! - *Trimmed.* A packed row that is copied to another segment or into an export loses its evicted records, but only
//!   those whose eviction is saved in the store. A restart needs every record that the last checkpoint retained.
//! - *Replaced by a rename.* An [import] fills a new database next to the old one.
//!
//! The [database] module explains what it takes to make sled 0.34 durable. The rows in sled are also kept in memory,
//! and each commit copies all of them, so there should be few.

mod bulk;
mod commit;
mod contents;
mod database;
mod directory;
mod error;
mod export;
mod frozen;
mod import;
mod import_journal;
mod index;
mod index_block;
mod iter;
mod key;
mod layout;
mod migration;
mod opening;
mod reclaim;
#[cfg(test)]
mod scale_tests;
mod scrub;
mod segment;
mod segments;
#[cfg(test)]
mod tests;
mod trim;

use std::fmt;
use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};

use self::commit::{WriteState, Writer, to_half_open_range};
use self::contents::Contents;
use self::database::FlushMode;
use self::directory::Directory;
use self::key::Key;
use self::segments::Segments;
use super::{SetAside, Space, durable};
use crate::platform::Pacer;
use crate::state::rows::PackedKey;

pub use self::error::StoreError;
pub use self::export::Export;
pub(crate) use self::export::exported_rows;
pub(crate) use self::frozen::{FrozenRows, VirtualExport};
pub(crate) use self::import::{Import, ResumableImport, Staging, disk_bytes_for_import};
pub(crate) use self::import_journal::ImportJournal;
pub(crate) use self::iter::Rows;
pub use self::layout::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
pub(crate) use self::opening::SalvagedStore;
pub(crate) use self::reclaim::DeadBytes;
pub(crate) use self::scrub::DamagedRow;

/// The store's format version. Stores of earlier versions kept more rows in sled, and are [converted](migration).
/// Stores of later versions are rejected.
const FORMAT_VERSION: u32 = 3;

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

/// One change of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Writes or replaces a row.
    Put {
        /// The key, of at most [`KEY_BYTES_MAX`] bytes.
        key: Vec<u8>,
        /// The value, of at most [`VALUE_BYTES_MAX`] bytes.
        value: Vec<u8>,
    },
    /// Deletes a row, if it exists.
    Delete { key: Vec<u8> },
    /// Deletes the rows in a range. Only matches keys that existed before this commit.
    DeleteRange {
        keys: RangeInclusive<Vec<u8>>,
        /// Whether to keep the last row in the range.
        keep_last: bool,
    },
}

/// A handle to the store. It is cheap to clone. The store closes when the last handle or [`Rows`] iterator is dropped.
/// All methods may block.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

/// The state that all handles share. The data that the locks protect is replaced in one step, so a panic leaves it
/// consistent.
struct Inner {
    /// The rows as of the last commit. Only the holder of the `writer` lock changes them.
    contents: RwLock<Contents>,
    writer: Mutex<Writer>,
    /// The store's locked directory. It is declared last, so that it is unlocked after the database is closed.
    directory: Arc<Directory>,
}

impl Store {
    /// Opens or creates the store in a directory, and converts one of an older version.
    ///
    /// # Errors
    /// [`StoreError::Locked`], [`StoreError::Version`], [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn open(dir: &Path) -> Result<Self, StoreError> {
        Self::open_intact(dir, FlushMode::Synced)
    }

    /// Opens a store whose commits to sled are *not* durable, for tests that show that a missing sync is detected.
    ///
    /// # Errors
    /// As [`Self::open`].
    #[doc(hidden)]
    pub fn open_without_sync(dir: &Path) -> Result<Self, StoreError> {
        Self::open_intact(dir, FlushMode::SledOnly)
    }

    /// Opens a store that calls `synced` after each sync of sled's file, for tests that cut the power in between.
    ///
    /// # Errors
    /// As [`Self::open`].
    #[doc(hidden)]
    pub fn open_with_sync_hook(dir: &Path, synced: impl Fn() + Send + Sync + 'static) -> Result<Self, StoreError> {
        Self::open_intact(dir, FlushMode::Notify(Arc::new(synced)))
    }

    fn new(contents: Contents, database_number: u64, flush: FlushMode, directory: Arc<Directory>) -> Self {
        let writer =
            Writer { state: WriteState::Open, database_number, database: None, flush, orphan_segments: Vec::new() };
        Self { inner: Arc::new(Inner { contents: contents.into(), writer: writer.into(), directory }) }
    }

    /// Renames a damaged store to `<dir>-damaged-<n>`, so that [`Self::open`] creates an empty one. Returns the new
    /// path. The operator can delete it.
    ///
    /// # Errors
    /// [`StoreError::Locked`], [`StoreError::Io`].
    pub fn quarantine(dir: &Path) -> Result<PathBuf, StoreError> {
        // The lock is released first, since some file systems can't rename a directory with an open file.
        drop(Directory::open(dir)?);
        SetAside::beside_store(dir).add(dir).map_err(StoreError::io("cannot rename", dir))
    }

    /// [Sets aside](Self::quarantine) the store in `dir`, and moves the one in `new_dir` there. Both must be closed.
    /// Returns where the old one is now.
    pub(crate) fn replace_with(dir: &Path, new_dir: &Path) -> Result<PathBuf, StoreError> {
        let aside = Self::quarantine(dir)?;
        let moved = fs::rename(new_dir, dir).and_then(|()| durable::sync_directory(durable::parent(dir)));
        moved.map_err(StoreError::io("cannot rename", new_dir))?;
        Ok(aside)
    }

    /// The damaged stores and logs that were set aside next to this store.
    pub(crate) fn set_aside_dirs(&self) -> SetAside {
        SetAside::beside_store(self.inner.directory.path())
    }

    /// Reads the value of a row, and verifies its checksum.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(key) = Key::parse(key) else {
            return Ok(self.contents().in_sled.get(key).map(|value| value.to_vec()));
        };
        let row = self.segments().get(key);
        row.map(|row| row.read()).transpose()
    }

    /// Reads and verifies the last row in a range, without scanning the range.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn last(&self, keys: &RangeInclusive<Vec<u8>>) -> Result<Option<Row>, StoreError> {
        let chunk = self.contents().chunk(&to_half_open_range(keys), true, 1);
        chunk.read().into_iter().next().map(|(key, value)| Ok((key, value?))).transpose()
    }

    /// Reads the packed row with this key, or else the preceding row of the same kind and topic. It doesn't wait for a
    /// commit in progress.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub(crate) fn packed_row(&self, key: &PackedKey) -> Result<Option<(PackedKey, Vec<u8>)>, StoreError> {
        let segments = self.segments();
        let row = segments.index.at_or_before(Key(*key)).map(|found| segments.row(found));
        drop(segments);

        row.map(|row| Ok((row.key.0, row.read()?))).transpose()
    }

    /// Builds the error that reports `what` as missing from the store.
    pub(crate) fn missing_data_error(&self, what: &str) -> StoreError {
        self.inner.directory.damaged(format!("{what} is missing"))
    }

    /// Whether there is a packed row with this key, even a damaged one.
    pub(crate) fn has_packed_row(&self, key: &PackedKey) -> bool {
        self.segments().get(Key(*key)).is_some()
    }

    /// Iterates over the rows from `from` up to `to_exclusive`, in ascending or reverse key order, and verifies each
    /// row. The cost is one index lookup plus the rows that are read. Each row is consistent, but rows that are
    /// committed during the iteration may or may not be included.
    #[must_use]
    pub fn range(&self, from: &[u8], to_exclusive: &[u8], reverse: bool) -> Rows {
        Rows::new(self.clone(), from.to_vec()..to_exclusive.to_vec(), reverse)
    }

    /// Iterates over all rows in ascending key order, and verifies each row.
    #[must_use]
    pub fn all(&self) -> Rows {
        Rows::new(self.clone(), layout::all_keys(), false)
    }

    /// Calls `each` with the key and the [summary](crate::state::rows::encode_message_index) of every packed row, in no
    /// particular order. It reads only the segments' tables of contents, and blocks commits meanwhile.
    ///
    /// # Errors
    /// An error of `each`, or a [`StoreError::Damaged`] or [`StoreError::Io`] that `map_error` has converted.
    pub(crate) fn for_each_summary<E>(
        &self,
        map_error: impl Fn(StoreError) -> E,
        mut each: impl FnMut(&PackedKey, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let segments = self.segments();
        for usage in segments.all().filter(|usage| !usage.segment.is_metadata()) {
            let table = usage.segment.read_table().map_err(&map_error)?;
            for (row, entry) in table.entries() {
                if usage.is_live(row) {
                    each(&entry.key.0, entry.summary)?;
                }
            }
        }
        Ok(())
    }

    /// The size of the store on disk, in bytes.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn size_on_disk(&self) -> Result<u64, StoreError> {
        let in_sled = self.inner.directory.database_bytes()?;
        Ok(in_sled + self.segments_bytes())
    }

    /// The total size of the segment files, which make up nearly all of the store. Does no I/O.
    pub(crate) fn segments_bytes(&self) -> u64 {
        self.segments().file_bytes()
    }

    /// The size and free space of the file system that holds the store.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub(crate) fn space(&self) -> Result<Space, StoreError> {
        let dir = self.inner.directory.path();
        Space::of(dir).map_err(StoreError::io("cannot read", dir))
    }

    /// Paces the writes of segments, and the reads of many rows. Reading a single row for a client is never paced.
    pub(crate) fn pacer(&self) -> &Pacer {
        &self.inner.directory.pacer
    }

    fn contents(&self) -> RwLockReadGuard<'_, Contents> {
        self.inner.contents.read()
    }

    fn segments(&self) -> MappedRwLockReadGuard<'_, Segments> {
        RwLockReadGuard::map(self.contents(), |contents| &contents.segments)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dir", &self.inner.directory.path()).finish_non_exhaustive()
    }
}
