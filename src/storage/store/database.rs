//! A sled database in a directory. Only this file uses sled.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;

use super::error::StoreError;
use super::layout::{self, RowHeader, StoreChecksum};
use super::{FORMAT_VERSION, Row};
use crate::storage::durable::sync_directory;

/// For sled's page cache. It needs about as much again while it works.
const CACHE_BYTES: u64 = 64 * 1024 * 1024;

/// How long sled's threads may keep its file locked after the last handle was dropped.
const LOCK_RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// A chunk of a range ends when it has this many rows, or this many bytes of values.
const CHUNK_ROWS: usize = 64;
const CHUNK_BYTES: usize = 256 * 1024;

const VERSION: &str = "version";
/// The on-disk key for the checksum of all rows.
const CHECKSUM: &str = "tally";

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

/// Changes that are applied together.
#[derive(Clone, Default)]
pub(super) struct Batch(sled::Batch);

impl Database {
    /// Creates an empty database. The directory must not exist.
    pub(super) fn create(dir: &Path, flush: Flush) -> Result<Self, StoreError> {
        let db = start(dir)?;
        let path = dir.join("db");
        let file = File::open(&path).map_err(StoreError::io("cannot open", &path))?;
        let mut database = Self { db, file, dir: dir.to_owned(), flush };
        let mut batch = Batch::default();
        batch.0.insert(layout::meta_key(VERSION), add_crc(VERSION, &FORMAT_VERSION.to_le_bytes()));
        batch.set_checksum(StoreChecksum::default());
        database.apply(batch)?;
        database.sync_all()?;
        Ok(database)
    }

    /// To be called when its directory was renamed.
    pub(super) fn moved_to(&mut self, dir: PathBuf) {
        self.dir = dir;
    }

    /// Opens a database and reads all of it, to detect damage before anything is served.
    pub(super) fn open(dir: &Path, flush: Flush) -> Result<(Self, StoreChecksum), StoreError> {
        let path = dir.join("db");
        let file = match File::open(&path) {
            // sled would create a new one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(damaged(dir, "its file `db` is missing".into()));
            }
            result => result.map_err(StoreError::io("cannot open", &path))?,
        };
        wait_for_lock_release(dir, &file)?;
        let database = Self { db: start(dir)?, file, dir: dir.to_owned(), flush };
        database.check_version()?;
        let checksum = database.check_rows()?;
        // Opening has rewritten sled's index of the file, and zeroed what a crash had left after the last commit.
        database.sync_all()?;
        Ok((database, checksum))
    }

    /// Applies a batch, atomically. It is not durable yet. Call [`Self::rebalance`] after it is synced.
    pub(super) fn apply(&mut self, batch: Batch) -> Result<(), StoreError> {
        self.guard(|| self.db.apply_batch(batch.0))
    }

    /// Makes sled split and merge the tree nodes that a batch has filled or emptied. Otherwise it does so at the next access,
    /// even a read: outside of any batch, and not synced before the next batch overwrites what those nodes were made from.
    /// Power cuts then lost rows of old commits. Applying the same batch again changes no rows, so that sled only writes the
    /// changed nodes, as one batch.
    pub(super) fn rebalance(&mut self, batch: Batch) -> Result<(), StoreError> {
        self.apply(batch)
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
        match fallocate(&file, FallocateFlags::KEEP_SIZE, metadata.len(), bytes) {
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(true),
            Err(Errno::NOSPC | Errno::DQUOT) => Ok(false),
            Err(error) => Err(failed()(error.into())),
        }
    }

    /// The header of a row (its checksum and length), without reading the remaining parts of its value.
    pub(super) fn header(&self, key: &[u8]) -> Result<Option<RowHeader>, StoreError> {
        match self.stored(&layout::header_key(key))? {
            Some(stored) => Ok(Some(self.decode(key, &stored)?.0)),
            None => Ok(None),
        }
    }

    /// A row's value, verified against its checksum.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.stored(&layout::header_key(key))? {
            Some(stored) => self.assemble(key, &stored).map(|(_, value)| Some(value)),
            None => Ok(None),
        }
    }

    /// The last row in a range, verified.
    pub(super) fn last(&self, keys: &RangeInclusive<Vec<u8>>) -> Result<Option<Row>, StoreError> {
        let Some((header, first)) = self.guard(|| self.headers(keys).next_back().transpose())? else { return Ok(None) };
        let key = layout::row_key(&header).to_vec();
        let (_, value) = self.assemble(&key, &first)?;
        Ok(Some((key, value)))
    }

    /// The keys of the rows in a range.
    pub(super) fn keys(&self, keys: &RangeInclusive<Vec<u8>>) -> Result<Vec<Vec<u8>>, StoreError> {
        let headers = self.headers(keys).keys();
        let found = self.guard(|| headers.collect::<sled::Result<Vec<_>>>())?;
        Ok(found.iter().map(|header| layout::row_key(header).to_vec()).collect())
    }

    fn headers(&self, keys: &RangeInclusive<Vec<u8>>) -> sled::Iter {
        self.db.range(layout::header_key(keys.start())..=layout::header_key(keys.end()))
    }

    /// The first rows in a range of header keys, verified, or the last ones in reverse order. Empty if there are none.
    pub(super) fn chunk(&self, headers: &Range<Vec<u8>>, reverse: bool) -> Result<Vec<Row>, StoreError> {
        let mut rows = Vec::new();
        if headers.start >= headers.end {
            return Ok(rows);
        }
        let mut stored = self.db.range(headers.clone());
        let mut bytes = 0;
        while rows.len() < CHUNK_ROWS && bytes < CHUNK_BYTES {
            let next = self.guard(|| if reverse { stored.next_back() } else { stored.next() }.transpose())?;
            let Some((header, first)) = next else { break };
            let key = layout::row_key(&header).to_vec();
            let (_, value) = self.assemble(&key, &first)?;
            bytes += value.len();
            rows.push((key, value));
        }
        Ok(rows)
    }

    fn check_version(&self) -> Result<(), StoreError> {
        let found = u32::from_le_bytes(self.meta(VERSION)?);
        if found == FORMAT_VERSION {
            Ok(())
        } else {
            Err(StoreError::Version { path: self.dir.clone(), found, known: FORMAT_VERSION })
        }
    }

    /// sled's recovery skips what it can't read, so all rows have to be read to know that none is missing.
    fn check_rows(&self) -> Result<StoreChecksum, StoreError> {
        let expected = StoreChecksum::decode(self.meta(CHECKSUM)?);
        let mut found = StoreChecksum::default();
        let mut stored = self.db.range(layout::all_header_keys());
        while let Some((header, first)) = self.guard(|| stored.next().transpose())? {
            let key = layout::row_key(&header);
            let (header, _) = self.assemble(key, &first)?;
            found.add(key, header);
        }
        if found == expected {
            Ok(found)
        } else {
            Err(self.damaged(format!(
                "{} rows were committed, found {}, and their checksum is wrong",
                expected.rows, found.rows
            )))
        }
    }

    fn meta<const LEN: usize>(&self, name: &str) -> Result<[u8; LEN], StoreError> {
        let stored = self.stored(&layout::meta_key(name))?;
        let payload = stored.and_then(|stored| strip_crc(name, &stored));
        payload.ok_or_else(|| self.damaged(format!("its row `{name}` is missing or damaged")))
    }

    fn assemble(&self, key: &[u8], stored: &[u8]) -> Result<(RowHeader, Vec<u8>), StoreError> {
        let (header, first) = self.decode(key, stored)?;
        let mut value = first.to_vec();
        for number in header.parts() {
            let Some(part) = self.stored(&layout::part_key(key, number))? else { break };
            value.extend_from_slice(&part);
        }
        if header.verifies(key, &value) { Ok((header, value)) } else { Err(self.damaged_row(key)) }
    }

    fn decode<'a>(&self, key: &[u8], stored: &'a [u8]) -> Result<(RowHeader, &'a [u8]), StoreError> {
        RowHeader::decode(stored).ok_or_else(|| self.damaged_row(key))
    }

    fn stored(&self, key: &[u8]) -> Result<Option<sled::IVec>, StoreError> {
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
    /// Writes a row, replacing the one with the header `old`. Returns the new header.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8], old: Option<RowHeader>) -> Result<RowHeader, StoreError> {
        let header = RowHeader::new(key, value)?;
        for (key, value) in header.encode(key, value) {
            self.0.insert(key, value);
        }
        for number in old.map(RowHeader::parts).unwrap_or_default().skip_while(|number| header.parts().contains(number))
        {
            self.0.remove(layout::part_key(key, number));
        }
        Ok(header)
    }

    /// Removes a row and its parts.
    pub(super) fn remove(&mut self, key: &[u8], old: RowHeader) {
        self.0.remove(layout::header_key(key));
        for number in old.parts() {
            self.0.remove(layout::part_key(key, number));
        }
    }

    /// Sets the checksum of all rows after this batch. Needed in each batch that changes rows.
    pub(super) fn set_checksum(&mut self, checksum: StoreChecksum) {
        self.0.insert(layout::meta_key(CHECKSUM), add_crc(CHECKSUM, &checksum.encode()));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_row_that_shrinks_or_is_deleted_leaves_no_parts() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut database = Database::create(&dir.path().join("db"), Flush::Synced).expect("creates");
        let empty = database.db.len();
        for last in [None, Some(vec![2; 10]), Some(vec![2; 5_000])] {
            let mut batch = Batch::default();
            batch.put(b"key", &[1; 50_000], None).expect("fits");
            database.apply(batch).expect("applies");
            assert_eq!(database.db.len(), empty + 13);

            let mut batch = Batch::default();
            let old = database.header(b"key").expect("reads");
            match &last {
                Some(value) => batch.put(b"key", value, old).map(drop).expect("fits"),
                None => batch.remove(b"key", old.expect("is there")),
            }
            database.apply(batch).expect("applies");
            assert_eq!(database.get(b"key").expect("reads"), last);
            assert_eq!(database.db.len(), empty + last.map_or(0, |value| 1 + value.len() / 4096));
        }
    }

    /// Writes and removes large rows in a mixed order, so that nodes split and merge, and calls `check` after each batch.
    fn after_each_batch(check: impl Fn(&mut Database, Batch)) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut database = Database::create(&dir.path().join("db"), Flush::Synced).expect("creates");
        let key = |number: u32| {
            let mut key = vec![b'k'; layout::KEY_BYTES_MAX];
            key.splice(layout::KEY_BYTES_MAX - 4.., number.to_be_bytes());
            key
        };
        for round in 0..6_u32 {
            let mut batch = Batch::default();
            for number in (0..600).map(|number| number * 7919 % 600) {
                let is_removed =
                    if round.is_multiple_of(2) { number % 5 == round % 5 } else { number % 5 != round % 5 };
                match (database.header(&key(number)).expect("reads"), is_removed) {
                    (Some(old), true) => batch.remove(&key(number), old),
                    (old, _) => drop(batch.put(&key(number), &[1; 9_000], old).expect("fits")),
                }
            }
            database.apply(batch.clone()).expect("applies");
            database.sync().expect("syncs");
            check(&mut database, batch);
        }
    }

    #[test]
    fn sled_keeps_everything_in_the_one_file_that_is_synced() {
        after_each_batch(|database, _| {
            assert_eq!(fs::read_dir(database.dir.join("blobs")).expect("reads").count(), 0);
        });
    }

    #[test]
    fn reading_a_rebalanced_database_writes_nothing() {
        let read_all_then_flush = |database: &Database| {
            database.db.iter().for_each(|row| drop(row.expect("reads")));
            database.db.flush()
        };
        after_each_batch(|database, batch| {
            database.rebalance(batch).expect("rebalances");
            database.sync().expect("syncs");
            assert_eq!(read_all_then_flush(database), Ok(0));
        });
        after_each_batch(|database, _| {
            assert_ne!(read_all_then_flush(database), Ok(0), "without a rebalance, reads cause writes");
        });
    }

    /// Damages sled's rows. Returns the results of reading a row, and of opening the store.
    fn check_damage(damage: impl FnOnce(&sled::Db)) -> (Result<Option<Vec<u8>>, StoreError>, String) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("db");
        let mut database = Database::create(&path, Flush::Synced).expect("creates");
        let mut checksum = StoreChecksum::default();
        let mut batch = Batch::default();
        for key in [b"a", b"b", b"c"] {
            checksum.add(key, batch.put(key, &[key[0]; 10_000], None).expect("fits"));
        }
        batch.set_checksum(checksum);
        database.apply(batch).expect("applies");
        damage(&database.db);
        let read = database.get(b"b");
        database.sync().expect("syncs");
        drop(database);
        match Database::open(&path, Flush::Synced) {
            Err(StoreError::Damaged { what, .. }) => (read, what),
            Err(error) => panic!("{error}"),
            Ok(_) => panic!("the damage was not detected"),
        }
    }

    #[test]
    fn a_damaged_row_is_never_returned() {
        let changed = |key: Vec<u8>| {
            move |db: &sled::Db| {
                let mut stored = db.get(&key).expect("reads").expect("is there").to_vec();
                *stored.last_mut().expect("not empty") ^= 1;
                db.insert(&key, stored).expect("writes");
            }
        };
        let removed = |key: Vec<u8>| move |db: &sled::Db| drop(db.remove(key).expect("removes").expect("was there"));
        for (read, what) in [
            check_damage(changed(layout::header_key(b"b"))),
            check_damage(changed(layout::part_key(b"b", 1))),
            check_damage(removed(layout::part_key(b"b", 2))),
        ] {
            assert!(matches!(read, Err(StoreError::Damaged { .. })), "{read:?}");
            assert_eq!(what, "the row \"b\" is damaged");
        }
    }

    #[test]
    fn missing_and_outdated_rows_are_detected_when_the_store_is_opened() {
        let (read, what) = check_damage(|db| drop(db.remove(layout::header_key(b"b")).expect("removes")));
        assert!(matches!(read, Ok(None)), "reading one row can't detect it: {read:?}");
        assert_eq!(what, "3 rows were committed, found 2, and their checksum is wrong");

        let (read, what) = check_damage(|db| {
            let old = RowHeader::new(b"b", b"an earlier value").expect("fits");
            for (key, stored) in old.encode(b"b", b"an earlier value") {
                db.insert(key, stored).expect("writes");
            }
        });
        assert!(matches!(read, Ok(Some(_))), "reading one row can't detect it: {read:?}");
        assert_eq!(what, "3 rows were committed, found 3, and their checksum is wrong");
    }

    #[test]
    fn another_version_is_refused() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("db");
        let database = Database::create(&path, Flush::Synced).expect("creates");
        database.db.insert(layout::meta_key(VERSION), add_crc(VERSION, &7_u32.to_le_bytes())).expect("writes");
        database.sync().expect("syncs");
        drop(database);
        let refused = Database::open(&path, Flush::Synced);
        assert!(matches!(refused, Err(StoreError::Version { found: 7, known: FORMAT_VERSION, .. })));
    }
}
