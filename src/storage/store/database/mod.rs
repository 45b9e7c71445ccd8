//! A sled database in a directory. Only this file uses sled, version 0.34, by these rules:
//!
//! - *One tree, one batch.* A commit is one sled batch, which is atomic even in a crash. The batch of commit *k*+1 never
//!   overwrites what *k* needs: sled reuses a part of its file only after the batch that freed it is completely written, and
//!   that batch is synced before the next one begins.
//! - *Reads don't write:* see [`Database::rebalance`].
//! - *Synced* by a call of our own: see [`Flush::Synced`].
//! - *Small values.* Larger ones are [split](layout), because sled never syncs what it stores in separate files.

mod files;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::fstatvfs;
use rustix::io::Errno;
use sled::IVec;

pub(super) use self::files::FilesCopy;
use super::error::StoreError;
use super::layout::{self, RowHeader, StoreChecksum};
use super::segments::ManifestChanges;
use super::{FORMAT_VERSION, Row};
use crate::platform;
use crate::state::rows::{PackedKey, packed_key};
use crate::storage::durable::sync_directory;

/// For sled's page cache. It needs about as much again while it works. With less, a checkpoint reads its pages several times.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// How long sled's threads may keep its file locked after the last handle was dropped.
const LOCK_RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// A chunk of a range ends when it has this many rows, or this many bytes of values.
pub(super) const CHUNK_ROWS: usize = 64;
pub(super) const CHUNK_BYTES: usize = 256 * 1024;

/// The rows of one batch while a database is filled. sled needs 4 MiB of memory for them.
const FILL_ROWS: usize = 1024;

/// A file beside a database that never had messages. In one of version 1, unused pages may keep their text for ever.
const NO_MESSAGES: &str = "no-messages";

const VERSION: &str = "version";
/// The on-disk key for the checksum of all rows.
const CHECKSUM: &str = "tally";

/// Rows to write. `None` deletes one.
pub(super) type SledChanges = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Gets the key and the value of each row that isn't packed, in order, before it is known that none is missing.
pub(super) type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]);

/// What a flush does.
pub(super) enum Flush {
    /// Makes the data durable. sled 0.34 only calls `sync_file_range` on Linux, which neither flushes the disk's cache nor
    /// syncs the length of the file. Simulated power cuts then lost acknowledged commits nearly every time.
    Synced,
    /// Only does what sled does. For tests that show that a missing sync is detected.
    SledOnly,
    /// As `Synced`, then calls this function. For tests that cut the power between syncs.
    Notify(Box<dyn Fn() + Send + Sync>),
}

/// An open database. [`Self::apply`] is exclusive, so that reads see whole commits.
pub(super) struct Database {
    db: sled::Db,
    /// A second handle to sled's only data file.
    file: File,
    dir: PathBuf,
    flush: Flush,
    totals: Totals,
}

/// Sums over all rows and the manifest.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    checksum: StoreChecksum,
    /// Of keys and values. Not stored.
    bytes: u64,
}

impl Totals {
    fn add(&mut self, key: &[u8], header: RowHeader) {
        self.checksum.add(key, header);
        self.bytes += key.len() as u64 + header.value_len();
    }

    fn remove(&mut self, key: &[u8], header: RowHeader) {
        self.checksum.remove(key, header);
        self.bytes = self.bytes.saturating_sub(key.len() as u64 + header.value_len());
    }
}

/// What opening finds besides the rows that stay in sled.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The records of the segments, by number.
    pub(super) manifest: Vec<(u64, Vec<u8>)>,
    pub(super) unconverted: Unconverted,
}

/// The packed rows of a database of version 1.
#[derive(Debug, Default)]
pub(super) struct Unconverted {
    /// Sorted.
    pub(super) keys: Vec<PackedKey>,
    pub(super) checksum: StoreChecksum,
}

impl Drop for Database {
    /// sled syncs its file when the last handle is dropped, and panics if that fails. Then the node would end without
    /// reporting the real error. Leaking a handle avoids it, and loses nothing: commits have synced all that matters.
    fn drop(&mut self) {
        if self.file.sync_all().is_err() {
            #[allow(clippy::mem_forget, reason = "so that sled's own drop never runs")]
            std::mem::forget(self.db.clone());
        }
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("dir", &self.dir).finish_non_exhaustive()
    }
}

/// Changes that are applied together.
pub(super) struct Batch {
    changes: sled::Batch,
    resizing: Resizing,
    /// After these changes.
    totals: Totals,
}

/// The changes of a batch that add or remove keys of sled. It splits and merges a node by their number alone.
#[derive(Default)]
pub(super) struct Resizing(sled::Batch);

impl Database {
    /// Creates an empty database. The directory must not exist.
    pub(super) fn create(dir: &Path, flush: Flush) -> Result<Self, StoreError> {
        let db = start(dir)?;
        let path = dir.join("db");
        let file = File::create(dir.join(NO_MESSAGES)).and_then(|_| File::open(&path));
        let file = file.map_err(StoreError::io("cannot open", &path))?;
        let mut database = Self { db, file, dir: dir.to_owned(), flush, totals: Totals::default() };
        database.apply(Batch::of(&database, BTreeMap::new(), Vec::new())?)?;
        database.sync_all()?;
        Ok(database)
    }

    /// Makes sled write down where the pages of a closed database are, durably, and closes it again.
    pub(super) fn write_snapshot(dir: &Path) -> Result<(), StoreError> {
        let path = dir.join("db");
        let open = || File::open(&path).map_err(StoreError::io("cannot open", &path));
        wait_for_lock_release(dir, &open()?)?;
        Self { db: start(dir)?, file: open()?, dir: dir.to_owned(), flush: Flush::Synced, totals: Totals::default() }
            .sync_all()?;
        wait_for_lock_release(dir, &open()?)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn may_have_had_messages(&self) -> bool {
        !self.dir.join(NO_MESSAGES).exists()
    }

    /// To be called when its directory was renamed.
    pub(super) fn moved_to(&mut self, dir: PathBuf) {
        self.dir = dir;
    }

    /// Opens a database and reads all of it, to detect damage before anything is served.
    pub(super) fn open(dir: &Path, flush: Flush, visit: Visitor<'_>) -> Result<(Self, Found), StoreError> {
        let path = dir.join("db");
        let file = match File::open(&path) {
            // sled would create a new one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(damaged(dir, "its file `db` is missing".into()));
            }
            result => result.map_err(StoreError::io("cannot open", &path))?,
        };
        wait_for_lock_release(dir, &file)?;
        remove_unfinished_snapshots(dir).map_err(StoreError::io("cannot clean up", dir))?;
        let mut database = Self { db: start(dir)?, file, dir: dir.to_owned(), flush, totals: Totals::default() };
        database.check_version()?;
        let found = database.check_rows(visit)?;
        // Opening has rewritten sled's index of the file, and zeroed what a crash had left after the last commit.
        database.sync_all()?;
        Ok((database, found))
    }

    /// Applies a batch, atomically. It is not durable yet. Call [`Self::rebalance`] after it is synced.
    pub(super) fn apply(&mut self, batch: Batch) -> Result<Resizing, StoreError> {
        self.totals = batch.totals;
        self.guard(|| self.db.apply_batch(batch.changes)).map(|()| batch.resizing)
    }

    /// Makes sled split and merge the tree nodes that a batch has filled or emptied. Otherwise it does so at the next access,
    /// even a read: outside of any batch, and not synced before the next batch overwrites what those nodes were made from.
    /// Power cuts then lost rows of old commits. Applying the same changes again alters no rows, so that sled only writes the
    /// changed nodes, as one batch.
    pub(super) fn rebalance(&mut self, resizing: Resizing) -> Result<(), StoreError> {
        self.guard(|| self.db.apply_batch(resizing.0))
    }

    /// Changes a database that is not in place yet, and so needs neither one batch nor a sync in between.
    pub(super) fn fill(&mut self, rows: SledChanges, mut manifest: ManifestChanges) -> Result<(), StoreError> {
        let mut rows = rows.into_iter();
        while rows.len() > 0 || !manifest.is_empty() {
            let batch = Batch::of(self, rows.by_ref().take(FILL_ROWS).collect(), std::mem::take(&mut manifest))?;
            let resizing = self.apply(batch)?;
            self.rebalance(resizing)?;
        }
        Ok(())
    }

    /// Makes everything that was applied durable.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        self.guard(|| self.db.flush())?;
        if !matches!(self.flush, Flush::SledOnly) {
            self.file.sync_data().map_err(StoreError::io("cannot sync", &self.dir))?;
        }
        if let Flush::Notify(synced) = &self.flush {
            synced();
        }
        Ok(())
    }

    /// Reserves disk blocks after the end of sled's file. If the file system can't do that, only checks the free space. Unused
    /// blocks stay reserved.
    pub(super) fn reserve(&self, bytes: u64) -> Result<bool, StoreError> {
        let path = self.dir.join("db");
        let failed = || StoreError::io("cannot reserve disk space for", &path);
        let file = OpenOptions::new().write(true).open(&path).map_err(failed())?;
        let metadata = file.metadata().map_err(failed())?;
        let reserved = (metadata.blocks() * 512).saturating_sub(metadata.len());
        let free = fstatvfs(&file).map(|stat| stat.f_bavail.saturating_mul(stat.f_frsize));
        // Checked first, because a failed call keeps the blocks it has got so far.
        if free.map_err(io::Error::from).map_err(failed())?.saturating_add(reserved) < bytes {
            return Ok(false);
        }
        match platform::reserve_blocks(&file, metadata.len(), bytes) {
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(true),
            Err(Errno::NOSPC | Errno::DQUOT) => Ok(false),
            Err(error) => Err(failed()(error.into())),
        }
    }

    /// Changes with each commit.
    pub(super) fn checksum(&self) -> StoreChecksum {
        self.totals.checksum
    }

    /// The length of all keys and values.
    pub(super) fn content_bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// The length of all files.
    pub(super) fn file_bytes(&self) -> Result<u64, StoreError> {
        let sum = || -> io::Result<u64> { fs::read_dir(&self.dir)?.map(|entry| Ok(entry?.metadata()?.len())).sum() };
        sum().map_err(StoreError::io("cannot read", &self.dir))
    }

    /// The header of a row (its checksum and length), without reading the remaining parts of its value.
    fn header(&self, key: &[u8]) -> Result<Option<RowHeader>, StoreError> {
        match self.stored(&layout::header_key(key))? {
            Some(stored) => Ok(Some(self.decode(key, &stored)?.0)),
            None => Ok(None),
        }
    }

    /// A row's value, verified against its checksum.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.stored(&layout::header_key(key))? {
            Some(stored) => self.assemble(key, &stored).map(|(_, value)| Some(value.into_owned())),
            None => Ok(None),
        }
    }

    /// The value of a row that is known to exist.
    pub(super) fn existing(&self, key: &[u8]) -> Result<Vec<u8>, StoreError> {
        self.get(key)?.ok_or_else(|| self.damaged_row(key))
    }

    /// The last row in a range, verified.
    pub(super) fn last(&self, keys: &Range<Vec<u8>>) -> Result<Option<Row>, StoreError> {
        let Some((header, first)) = self.guard(|| self.headers(keys).next_back().transpose())? else { return Ok(None) };
        let key = layout::row_key(&header).to_vec();
        let (_, value) = self.assemble(&key, &first)?;
        Ok(Some((key, value.into_owned())))
    }

    /// The keys of the rows in a range.
    pub(super) fn keys(&self, keys: &Range<Vec<u8>>) -> Result<Vec<Vec<u8>>, StoreError> {
        let found = self.guard(|| self.headers(keys).collect::<sled::Result<Vec<_>>>())?;
        Ok(found.iter().map(|(header, _)| layout::row_key(header).to_vec()).collect())
    }

    fn headers(&self, keys: &Range<Vec<u8>>) -> impl DoubleEndedIterator<Item = sled::Result<(IVec, IVec)>> + use<> {
        let headers = layout::header_key(&keys.start)..layout::header_key(&keys.end);
        (!headers.is_empty()).then(|| self.db.range(headers)).into_iter().flatten()
    }

    /// The first rows in a range, verified, or the last ones in reverse order. Empty if there are none.
    pub(super) fn chunk(&self, keys: &Range<Vec<u8>>, reverse: bool) -> Result<Vec<Row>, StoreError> {
        let mut rows = Vec::new();
        let mut stored = self.headers(keys);
        let mut bytes = 0;
        while rows.len() < CHUNK_ROWS && bytes < CHUNK_BYTES {
            let next = self.guard(|| if reverse { stored.next_back() } else { stored.next() }.transpose())?;
            let Some((header, first)) = next else { break };
            let key = layout::row_key(&header).to_vec();
            let (_, value) = self.assemble(&key, &first)?;
            bytes += value.len();
            rows.push((key, value.into_owned()));
        }
        Ok(rows)
    }

    fn check_version(&self) -> Result<(), StoreError> {
        let found = u32::from_le_bytes(self.meta(VERSION)?);
        if (1..=FORMAT_VERSION).contains(&found) {
            Ok(())
        } else {
            Err(StoreError::Version { path: self.dir.clone(), found, known: FORMAT_VERSION })
        }
    }

    /// sled's recovery skips what it can't read, so all rows have to be read to know that none is missing.
    fn check_rows(&mut self, visit: Visitor<'_>) -> Result<Found, StoreError> {
        let expected = StoreChecksum::decode(self.meta(CHECKSUM)?);
        let (mut totals, mut found) = (Totals::default(), Found::default());
        let mut rows = self.headers(&layout::all_keys());
        while let Some((header, first)) = self.guard(|| rows.next().transpose())? {
            let key = layout::row_key(&header);
            let (header, value) = self.assemble(key, &first)?;
            totals.add(key, header);
            if let Some(packed) = packed_key(key) {
                found.unconverted.keys.push(packed);
                found.unconverted.checksum.add(key, header);
            } else {
                visit(key, &value);
            }
        }
        let mut records = self.db.range(layout::segment_key(0)..=layout::segment_key(u64::MAX));
        while let Some((key, record)) = self.guard(|| records.next().transpose())? {
            totals.add(&key, RowHeader::new(&key, &record)?);
            found.manifest.extend(key.last_chunk().map(|number| (u64::from_be_bytes(*number), record.to_vec())));
        }
        self.totals = totals;
        if totals.checksum == expected {
            Ok(found)
        } else {
            Err(self.damaged(format!(
                "{} rows were committed, found {}, and their checksum is wrong",
                expected.rows, totals.checksum.rows
            )))
        }
    }

    fn meta<const LEN: usize>(&self, name: &str) -> Result<[u8; LEN], StoreError> {
        let stored = self.stored(&layout::meta_key(name))?;
        let payload = stored.and_then(|stored| strip_crc(name, &stored));
        payload.ok_or_else(|| self.damaged(format!("its row `{name}` is missing or damaged")))
    }

    fn assemble<'a>(&self, key: &[u8], stored: &'a [u8]) -> Result<(RowHeader, Cow<'a, [u8]>), StoreError> {
        let (header, first) = self.decode(key, stored)?;
        let mut value = Cow::Borrowed(first);
        for number in header.parts() {
            let Some(part) = self.stored(&layout::part_key(key, number))? else { break };
            value.to_mut().extend_from_slice(&part);
        }
        if header.verifies(key, &value) { Ok((header, value)) } else { Err(self.damaged_row(key)) }
    }

    fn decode<'a>(&self, key: &[u8], stored: &'a [u8]) -> Result<(RowHeader, &'a [u8]), StoreError> {
        RowHeader::decode(stored).ok_or_else(|| self.damaged_row(key))
    }

    fn stored(&self, key: &[u8]) -> Result<Option<IVec>, StoreError> {
        self.guard(|| self.db.get(key))
    }

    /// Makes all files durable, with their names. Afterwards sled only writes to `db`.
    fn sync_all(&self) -> Result<(), StoreError> {
        self.sync()?;
        let sync = || {
            for entry in fs::read_dir(&self.dir)? {
                File::open(entry?.path())?.sync_all()?;
            }
            sync_directory(&self.dir)
        };
        sync().map_err(StoreError::io("cannot sync", &self.dir))
    }

    fn guard<T>(&self, call: impl FnOnce() -> sled::Result<T>) -> Result<T, StoreError> {
        guard(&self.dir, call)
    }

    fn damaged(&self, what: String) -> StoreError {
        damaged(&self.dir, what)
    }

    fn damaged_row(&self, key: &[u8]) -> StoreError {
        self.damaged(format!("the row \"{}\" is damaged", key.escape_ascii()))
    }
}

impl Batch {
    /// The changes to the rows and the manifest of a database. `None` removes one.
    pub(super) fn of(database: &Database, rows: SledChanges, manifest: ManifestChanges) -> Result<Self, StoreError> {
        let mut batch =
            Self { changes: sled::Batch::default(), resizing: Resizing::default(), totals: database.totals };
        for (key, value) in rows {
            let (old, new) =
                (database.header(&key)?, value.as_ref().map(|value| RowHeader::new(&key, value)).transpose()?);
            let resizes = old.map(RowHeader::parts) != new.map(RowHeader::parts);
            if let Some(old) = old {
                batch.totals.remove(&key, old);
                batch.remove(&layout::header_key(&key), resizes);
                old.parts().for_each(|number| batch.remove(&layout::part_key(&key, number), resizes));
            }
            if let Some((header, value)) = new.zip(value) {
                batch.totals.add(&key, header);
                header.encode(&key, &value).for_each(|(key, part)| batch.insert(key, part, resizes));
            }
        }
        for (number, record) in manifest {
            let key = layout::segment_key(number);
            if let Some(old) = database.stored(&key)? {
                batch.totals.remove(&key, RowHeader::new(&key, &old)?);
                batch.remove(&key, true);
            }
            if let Some(record) = record {
                batch.totals.add(&key, RowHeader::new(&key, &record)?);
                batch.insert(key, record, true);
            }
        }
        batch.changes.insert(layout::meta_key(CHECKSUM), add_crc(CHECKSUM, &batch.totals.checksum.encode()));
        // A database of version 1 without packed rows needs no other conversion.
        batch.changes.insert(layout::meta_key(VERSION), add_crc(VERSION, &FORMAT_VERSION.to_le_bytes()));
        Ok(batch)
    }

    fn insert(&mut self, key: Vec<u8>, value: Vec<u8>, resizes: bool) {
        let (key, value) = (IVec::from(key), IVec::from(value));
        if resizes {
            self.resizing.0.insert(key.clone(), value.clone());
        }
        self.changes.insert(key, value);
    }

    fn remove(&mut self, key: &[u8], resizes: bool) {
        if resizes {
            self.resizing.0.remove(key);
        }
        self.changes.remove(key);
    }
}

fn start(dir: &Path) -> Result<sled::Db, StoreError> {
    let config = sled::Config::new()
        .path(dir)
        .mode(sled::Mode::LowSpace)
        .cache_capacity(CACHE_BYTES)
        // Each commit flushes; there is nothing to flush in between.
        .flush_every_ms(None);
    guard(dir, || config.open())
}

/// sled writes a snapshot of its index when it opens, and would take one that a crash has interrupted for damage.
fn remove_unfinished_snapshots(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "generating") {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Calls sled, and returns its panics as [`StoreError::Damaged`]: it panics on some damaged files. This is unwind safe: the
/// closures only read, or end with the one call whose failure closes the store for commits.
fn guard<T>(dir: &Path, call: impl FnOnce() -> sled::Result<T>) -> Result<T, StoreError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        // The file is truncated.
        Ok(Err(sled::Error::Io(error))) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(damaged(dir, error.to_string()))
        }
        Ok(Err(sled::Error::Io(error))) => Err(StoreError::io("sled cannot read or write", dir)(error)),
        Ok(Err(error)) => Err(damaged(dir, error.to_string())),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Err(damaged(dir, format!("sled panicked: {}", text.unwrap_or("unknown reason"))))
        }
    }
}

fn damaged(dir: &Path, what: String) -> StoreError {
    StoreError::Damaged { dir: dir.to_owned(), what }
}

/// Waits until sled's threads have released the lock of its file. They may outlive the last handle for a moment. No other
/// process can have it, since it would need the lock of the directory.
fn wait_for_lock_release(dir: &Path, file: &File) -> Result<(), StoreError> {
    let deadline = Instant::now() + LOCK_RELEASE_TIMEOUT;
    loop {
        match file.try_lock() {
            Ok(()) => return file.unlock().map_err(StoreError::io("cannot unlock", dir)),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                thread::park_timeout(Duration::from_millis(1));
            }
            Err(TryLockError::WouldBlock) => return Err(StoreError::Locked { dir: dir.to_owned() }),
            Err(TryLockError::Error(error)) => return Err(StoreError::io("cannot lock", dir)(error)),
        }
    }
}

/// Adds a checksum to a metadata row.
fn add_crc(name: &str, payload: &[u8]) -> Vec<u8> {
    let crc = crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), payload);
    [&crc.to_le_bytes(), payload].concat()
}

fn strip_crc<const LEN: usize>(name: &str, stored: &[u8]) -> Option<[u8; LEN]> {
    let payload = stored.get(4..)?;
    (add_crc(name, payload) == stored).then_some(payload)?.try_into().ok()
}
