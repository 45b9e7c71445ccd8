//! The checkpoint store: a sorted key-value store with atomic, durable commits.
//!
//! It contains the state older than the Raft log: the state machine commits the changed rows together with the index of
//! the last applied entry, and then the log can be purged up to there. It doesn't know the meaning of rows. It is not
//! involved in a publish: writing to it for each applied entry, or using it as the log, cost over half the throughput.
//!
//! It is built on sled 0.34, with these rules, which are explained where they are implemented:
//!
//! - *One tree, one batch.* A commit is one sled batch, which is atomic even in a crash. The batch of commit *k*+1 never
//!   overwrites what *k* needs: sled reuses a part of its file only after the batch that freed it is completely written, and
//!   that batch is synced before the next one begins.
//! - *Reads don't write.* sled reorganises its tree during any access. Each commit makes it do so immediately, in a second
//!   batch that is synced like the first, before any reader can access the tree (`database.rs`).
//! - *Synced.* Each commit ends with `sync_data` on sled's file, because sled's own flush is not durable (`database.rs`).
//! - *Small values.* Larger ones are split (`layout.rs`), because sled never syncs what it stores in separate files.
//! - *Verified.* Each row has a checksum, and so have all rows together. Opening the store reads everything, so that damage
//!   is reported then, as [`StoreError::Damaged`], and no row is silently missing. Reading verifies again.
//! - *Replaced by a rename.* An import fills a new database next to the old one (`directory.rs`).
//!
//! While sled applies a batch, it blocks all readers of the process (one lock for all databases), and it frees the memory
//! for a batch only at the end: 100,000 rows of 200 bytes take half a second and 400 MB. So callers should commit often, with
//! about ten thousand rows each.

mod database;
mod directory;
mod error;
mod export;
mod iter;
mod layout;

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use self::database::{Batch, Database, Flush};
use self::directory::Directory;
use self::export::{Reader, Writer};
use self::layout::StoreChecksum;
use super::durable::write_atomically;

pub use self::error::StoreError;
pub use self::export::{Export, exported_rows, verify_export};
pub use self::iter::Rows;
pub use self::layout::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// The version of the rows in sled. Others are refused.
const FORMAT_VERSION: u32 = 1;

/// A key and its value.
pub type Row = (Vec<u8>, Vec<u8>);

/// One change of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Writes or replaces a row.
    Put {
        /// At most [`KEY_BYTES_MAX`].
        key: Vec<u8>,
        /// At most [`VALUE_BYTES_MAX`].
        value: Vec<u8>,
    },
    /// Deletes a row, if it exists.
    Delete { key: Vec<u8> },
    /// Deletes the rows in a range. Only matches keys that existed before this commit.
    DeleteRange {
        keys: RangeInclusive<Vec<u8>>,
        /// Whether to keep the last of them.
        keep_last: bool,
    },
}

/// A handle to the store. Cheap to clone. The store is closed with the last clone or [`Rows`]. All methods block.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
}

struct Inner {
    database: RwLock<Database>,
    /// Locked during commits, exports and imports.
    writer: Mutex<WriteState>,
    /// Incremented by each import.
    generation: u64,
    /// The last field, so that the directory is unlocked after the database is closed.
    directory: Arc<Directory>,
}

/// Whether commits are possible.
#[derive(Clone, Copy, Debug)]
enum WriteState {
    Open(StoreChecksum),
    /// A commit has failed. What is on disk is unknown until the store is opened again.
    Failed,
    Replaced,
}

impl Store {
    /// Opens or creates the store in a directory. Reads every row.
    ///
    /// # Errors
    /// [`StoreError::Locked`], [`StoreError::Version`], [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn open(dir: &Path) -> Result<Self, StoreError> {
        Self::open_with(dir, Flush::Synced)
    }

    /// Opens a store whose commits are *not* durable, for tests that show that a missing sync is detected.
    ///
    /// # Errors
    /// As [`Self::open`].
    #[doc(hidden)]
    pub fn open_without_sync(dir: &Path) -> Result<Self, StoreError> {
        Self::open_with(dir, Flush::SledOnly)
    }

    /// Opens a store that calls `synced` after each sync of its file, for tests that cut the power in between.
    ///
    /// # Errors
    /// As [`Self::open`].
    #[doc(hidden)]
    pub fn open_with_sync_hook(dir: &Path, synced: impl Fn() + Send + Sync + 'static) -> Result<Self, StoreError> {
        Self::open_with(dir, Flush::Notify(Box::new(synced)))
    }

    fn open_with(dir: &Path, flush: Flush) -> Result<Self, StoreError> {
        let directory = Directory::open(dir)?;
        let (database, checksum, generation) = if let Some(generation) = directory.newest()? {
            let (database, checksum) = Database::open(&directory.database_path(generation), flush)?;
            (database, checksum, generation)
        } else {
            let mut database = Database::create(&directory.reset_staging()?, flush)?;
            directory.install(1)?;
            database.moved_to(directory.database_path(1));
            (database, StoreChecksum::default(), 1)
        };
        directory.remove_leftovers(generation)?;
        Ok(Self::new(database, checksum, generation, Arc::new(directory)))
    }

    fn new(database: Database, checksum: StoreChecksum, generation: u64, directory: Arc<Directory>) -> Self {
        let (database, writer) = (RwLock::new(database), Mutex::new(WriteState::Open(checksum)));
        Self { inner: Arc::new(Inner { database, writer, generation, directory }) }
    }

    /// Renames a damaged store to `<dir>-damaged-<n>`, so that [`Self::open`] creates an empty one. Returns the new path. The
    /// operator can delete it.
    ///
    /// # Errors
    /// [`StoreError::Locked`], [`StoreError::Io`].
    pub fn quarantine(dir: &Path) -> Result<PathBuf, StoreError> {
        Directory::open(dir)?.quarantine()
    }

    /// Applies the changes in order, all or nothing, durably. Readers see all of them or none.
    ///
    /// # Errors
    /// [`StoreError::TooLarge`], or [`StoreError::Damaged`] if a row to change is damaged: nothing has changed.
    /// [`StoreError::Replaced`]. After [`StoreError::Io`], or any error of sled, further commits are refused.
    pub fn commit(&self, changes: impl IntoIterator<Item = Change>) -> Result<(), StoreError> {
        let (mut writer, mut checksum) = self.write()?;
        let mut rows = BTreeMap::new();
        for change in changes {
            match change {
                Change::Put { key, value } => drop(rows.insert(key, Some(value))),
                Change::Delete { key } => drop(rows.insert(key, None)),
                Change::DeleteRange { keys, keep_last } => {
                    let mut found = self.database().keys(&keys)?;
                    if keep_last {
                        found.pop();
                    }
                    rows.extend(found.into_iter().map(|key| (key, None)));
                }
            }
        }
        if rows.is_empty() {
            return Ok(());
        }
        let mut batch = Batch::default();
        for (key, value) in rows {
            // A row's header has its checksum and length.
            let old = self.database().header(&key)?;
            if let Some(old) = old {
                checksum.remove(&key, old);
            }
            match (value, old) {
                (Some(value), old) => checksum.add(&key, batch.put(&key, &value, old)?),
                (None, Some(old)) => batch.remove(&key, old),
                (None, None) => {}
            }
        }
        batch.set_checksum(checksum);
        *writer = WriteState::Failed;
        let mut database = self.inner.database.write().unwrap_or_else(PoisonError::into_inner);
        database.apply(batch.clone())?;
        database.sync()?;
        database.rebalance(batch)?;
        drop(database);
        self.database().sync()?;
        *writer = WriteState::Open(checksum);
        Ok(())
    }

    /// The value of a row, verified.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.database().get(key)
    }

    /// The last row in a range, verified. Costs a seek.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub fn last(&self, keys: &RangeInclusive<Vec<u8>>) -> Result<Option<Row>, StoreError> {
        self.database().last(keys)
    }

    /// The rows from `from` up to `to_exclusive`, verified, sorted by key, or in reverse. Costs a seek, and then only what is
    /// read. Each row is consistent. Rows that are committed during the iteration may or may not be included.
    #[must_use]
    pub fn range(&self, from: &[u8], to_exclusive: &[u8], reverse: bool) -> Rows {
        Rows::new(self.clone(), layout::header_key(from)..layout::header_key(to_exclusive), reverse)
    }

    /// All rows, as in [`Self::range`].
    #[must_use]
    pub fn all(&self) -> Rows {
        Rows::new(self.clone(), layout::all_header_keys(), false)
    }

    /// The size of the store on disk, in bytes.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn size_on_disk(&self) -> Result<u64, StoreError> {
        let dir = self.inner.directory.database_path(self.inner.generation);
        let sum = || -> io::Result<u64> { fs::read_dir(&dir)?.map(|entry| Ok(entry?.metadata()?.len())).sum() };
        sum().map_err(StoreError::io("cannot read", &dir))
    }

    /// Reserves disk space for the next commits, so that they don't fail halfway if something else fills the disk. `false` if
    /// there isn't enough. Reservations are not cumulative.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn reserve(&self, bytes: u64) -> Result<bool, StoreError> {
        self.database().reserve(bytes)
    }

    /// Writes all rows to one file, durably. An existing file is replaced when the new one is complete. Commits wait until
    /// then, so the export is consistent; readers don't. Needs memory for one block and the largest row.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Replaced`], [`StoreError::Io`].
    pub fn export(&self, file: &Path) -> Result<Export, StoreError> {
        let _commits_wait = self.write()?;
        let written = write_atomically(file, |out| {
            let mut writer = Writer::new(out)?;
            for row in self.all() {
                let (key, value) = row.map_err(ExportError::Store)?;
                writer.row(&key, &value)?;
            }
            Ok(writer.finish(file)?)
        });
        written.map_err(|error| match error {
            ExportError::Store(error) => error,
            ExportError::Io(error) => StoreError::io("cannot export to", file)(error),
        })
    }

    /// Replaces all rows with those of an exported file. They are verified and written to a new database, in bounded batches.
    /// Then it replaces the old one, atomically: a crash leaves the old rows or the new ones. Use the returned store from then
    /// on. This one still reads the old rows, and frees their disk space when its last clone is dropped.
    ///
    /// # Errors
    /// [`StoreError::BadExport`], [`StoreError::Version`], [`StoreError::TooLarge`]: nothing has changed.
    /// [`StoreError::Replaced`]. After [`StoreError::Io`] nothing has changed, unless the last step has failed: then commits
    /// are refused, and the store has the old or the new rows when it is opened again.
    pub fn import(&self, file: &Path) -> Result<Self, StoreError> {
        let (mut writer, _) = self.write()?;
        let directory = &self.inner.directory;
        let staging = directory.reset_staging()?;
        let generation = self.inner.generation + 1;
        let (mut database, checksum) = fill(&staging, file).inspect_err(|_| {
            // If this fails, the leftovers only cost disk space until the next import or start.
            let _ = directory.reset_staging();
        })?;
        *writer = WriteState::Failed;
        directory.install(generation)?;
        database.moved_to(directory.database_path(generation));
        *writer = WriteState::Replaced;
        // The import is complete. What can't be removed now is removed when the store is opened again.
        let _ = directory.remove_leftovers(generation);
        Ok(Self::new(database, checksum, generation, Arc::clone(directory)))
    }

    /// Ignores poisoning: what the lock protects is replaced in one step, so a panic leaves it consistent.
    fn database(&self) -> RwLockReadGuard<'_, Database> {
        self.inner.database.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> Result<(MutexGuard<'_, WriteState>, StoreChecksum), StoreError> {
        let writer = self.inner.writer.lock().unwrap_or_else(PoisonError::into_inner);
        match *writer {
            WriteState::Open(checksum) => Ok((writer, checksum)),
            WriteState::Failed => {
                let error = io::Error::other("an earlier commit failed");
                Err(StoreError::io("no further commits are possible", self.inner.directory.path())(error))
            }
            WriteState::Replaced => Err(StoreError::Replaced),
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("dir", &self.inner.directory.path())
            .field("generation", &self.inner.generation)
            .finish()
    }
}

enum ExportError {
    Store(StoreError),
    Io(io::Error),
}

impl From<io::Error> for ExportError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Creates a database with the rows of an exported file, synced.
fn fill(dir: &Path, file: &Path) -> Result<(Database, StoreChecksum), StoreError> {
    let mut reader = Reader::open(file)?;
    let mut database = Database::create(dir, Flush::Synced)?;
    let mut checksum = StoreChecksum::default();
    while let Some(rows) = reader.next_block()? {
        let mut batch = Batch::default();
        for (key, value) in rows {
            checksum.add(&key, batch.put(&key, &value, None)?);
        }
        batch.set_checksum(checksum);
        database.apply(batch.clone())?;
        database.rebalance(batch)?;
    }
    database.sync()?;
    Ok((database, checksum))
}
