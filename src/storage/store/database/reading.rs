//! Reads a database that an earlier process has written.

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, iter, thread};

use tracing::warn;

use super::{CHECKSUM_KEY, COMMIT_COUNT_KEY, CommittedContents, Sled, VERSION_KEY, damaged, strip_crc, sync_files};
use crate::storage::Space;
use crate::storage::durable::{parent, sync_directory};
use crate::storage::store::directory::TemporaryDir;
use crate::storage::store::key::Key;
use crate::storage::store::layout::{self, RowHeader, StoreChecksum};
use crate::storage::store::{FORMAT_VERSION, Row, StoreError, segment};

/// How long sled's threads may keep its file locked after the last handle was dropped.
const LOCK_RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Copying sled's files requires free space of twice their size, plus this reserve for the log.
const HEADROOM_BYTES: u64 = 8 * 1024 * 1024;

/// The largest database that is copied before it is read. A database of an earlier version can be too large to copy in
/// a few seconds.
const SCRATCH_COPY_BYTES_MAX: u64 = 2 * 1024 * 1024 * 1024;

/// The result of reading a database at startup.
#[derive(Debug)]
pub(in crate::storage::store) struct LoadedDatabase {
    /// The database's contents, excluding rows that belong in segments.
    pub(in crate::storage::store) committed: CommittedContents,
    /// The open database, if it has an earlier format version and must be converted.
    pub(in crate::storage::store) old_format_reader: Option<Reader>,
    /// Whether both sled's file and the backup copy contain the last commit.
    pub(in crate::storage::store) has_current_backup_copy: bool,
}

/// A database that is open for reading.
#[derive(Debug)]
pub(in crate::storage::store) struct Reader {
    sled: Sled,
    /// The disk space that the database's rows would take in segments.
    pub(in crate::storage::store) segments_bytes: u64,
    /// The temporary copy that sled has opened in place of the original files, if there is one.
    scratch_copy: Option<TemporaryDir>,
}

impl LoadedDatabase {
    /// Reads and verifies a whole database. sled modifies the files that it opens, so they are first copied to
    /// `scratch_copy` if there is room.
    pub(in crate::storage::store) fn read(dir: &Path, scratch_copy: Option<TemporaryDir>) -> Result<Self, StoreError> {
        // After a kill, the last commit may be only in the page cache. It must be durable before the files that it has
        // made obsolete are removed.
        sync_files(dir).and_then(|()| sync_directory(parent(dir))).map_err(StoreError::io("cannot sync", dir))?;

        let scratch_copy = if let Some(scratch_copy) = scratch_copy
            && copy_files(dir, &scratch_copy.0).is_ok()
        {
            Some(scratch_copy)
        } else {
            None
        };
        let found = Reader::open(dir, scratch_copy).and_then(Reader::check).map_err(|error| match error {
            StoreError::Damaged { what, .. } => damaged(dir, what),
            StoreError::Io { source, .. } if segment::is_bad_sector(&source) => damaged(dir, source.to_string()),
            StoreError::Version { found, known, .. } => StoreError::Version { path: dir.to_owned(), found, known },
            error => error,
        });

        // Fall back to the backup copy if sled's file is damaged, or older than the copy.
        let Some(committed) = CommittedContents::load(dir) else { return found };
        let error = match found {
            Ok(found) if found.committed.commits >= committed.commits => {
                return Ok(Self { has_current_backup_copy: found.committed.commits == committed.commits, ..found });
            }
            Ok(_) => damaged(dir, "it lacks its last commit".into()),
            Err(error @ StoreError::Damaged { .. }) => error,
            Err(error) => return Err(error),
        };
        warn!(error = &error as &dyn std::error::Error, "the store's database is damaged; using its copy");
        Ok(Self { committed, old_format_reader: None, has_current_backup_copy: false })
    }
}

impl Reader {
    pub(super) fn open(dir: &Path, scratch_copy: Option<TemporaryDir>) -> Result<Self, StoreError> {
        let dir = scratch_copy.as_ref().map_or(dir, |scratch_copy| &scratch_copy.0);
        wait_until_closed(dir)?;
        remove_unfinished_snapshots(dir).map_err(StoreError::io("cannot clean up", dir))?;
        Ok(Self { sled: Sled::start(dir)?, segments_bytes: 0, scratch_copy })
    }

    /// All rows, verified and sorted.
    pub(in crate::storage::store) fn rows(&self) -> impl Iterator<Item = Result<Row, StoreError>> {
        let all = layout::all_keys();
        self.entries(layout::header_key(&all.start), layout::header_key(&all.end)).map(|entry| {
            let (key, stored) = entry?;
            let key = layout::row_key(&key);
            let damaged = || damaged(&self.sled.dir, format!("the row \"{}\" is damaged", key.escape_ascii()));

            let (header, first) = RowHeader::decode(&stored).ok_or_else(damaged)?;
            let mut value = first.to_vec();
            for number in header.fragment_numbers() {
                let fragment = self.sled.call_catching_panics(|db| db.get(layout::fragment_key(key, number)))?;
                value.extend_from_slice(&fragment.ok_or_else(damaged)?);
            }

            if header.matches_row(key, &value) { Ok((key.to_vec(), value)) } else { Err(damaged()) }
        })
    }

    /// Reads all rows and compares them with the database's checksum. sled's recovery silently skips what it can't
    /// read, so nothing less proves that no row is missing.
    pub(super) fn check(mut self) -> Result<LoadedDatabase, StoreError> {
        let version = u32::from_le_bytes(self.read_internal_entry(VERSION_KEY)?);
        if !(1..=FORMAT_VERSION).contains(&version) {
            return Err(StoreError::Version { path: self.sled.dir.clone(), found: version, known: FORMAT_VERSION });
        }

        let is_current = version == FORMAT_VERSION;
        let commits = if is_current { u64::from_le_bytes(self.read_internal_entry(COMMIT_COUNT_KEY)?) } else { 0 };
        let mut committed = CommittedContents { commits, ..CommittedContents::default() };
        let mut checksum = StoreChecksum::default();

        let mut segments_bytes = 0;
        for row in self.rows() {
            let (key, value) = row?;
            checksum.add(&key, RowHeader::new(&key, &value)?);
            segments_bytes += segment::disk_bytes(&key, &value);
            if Key::parse(&key).is_none() {
                Arc::make_mut(&mut committed.rows).insert(key, value.into());
            }
        }

        for entry in self.entries(layout::segment_key(0), layout::segment_key(u64::MAX)) {
            let (key, record) = entry?;
            checksum.add(&key, RowHeader::new(&key, &record)?);
            if let Some(number) = key.last_chunk() {
                committed.manifest.insert(u64::from_be_bytes(*number), (*record).into());
            }
        }

        let expected = StoreChecksum::decode(self.read_internal_entry(CHECKSUM_KEY)?);
        if checksum != expected {
            let what =
                format!("{} rows were committed, found {}, and their checksum is wrong", expected.rows, checksum.rows);
            return Err(damaged(&self.sled.dir, what));
        }

        if self.scratch_copy.is_none() {
            // sled has modified the original files: it has rewritten its index, and zeroed anything that a crash left
            // after the last commit.
            self.sled.sync_all()?;
        }

        self.segments_bytes = segments_bytes;
        let old_format_reader = if is_current { None } else { Some(self) };
        Ok(LoadedDatabase { committed, old_format_reader, has_current_backup_copy: false })
    }

    fn entries(
        &self,
        from: Vec<u8>,
        to: Vec<u8>,
    ) -> impl Iterator<Item = Result<(sled::IVec, sled::IVec), StoreError>> {
        let mut entries = self.sled.db.range(from..to);
        iter::from_fn(move || self.sled.call_catching_panics(|_| entries.next().transpose()).transpose())
    }

    fn read_internal_entry<const LEN: usize>(&self, name: &str) -> Result<[u8; LEN], StoreError> {
        let stored = self.sled.call_catching_panics(|db| db.get(layout::internal_key(name)))?;
        let payload = stored.and_then(|stored| strip_crc(name, &stored)?.try_into().ok());
        payload.ok_or_else(|| damaged(&self.sled.dir, format!("its row `{name}` is missing or damaged")))
    }
}

/// Copies a database's files to a new directory. sled's subdirectory for large values is always empty, and is skipped.
fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    let mut files = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    files.retain(|entry| entry.path().is_file());
    let bytes: u64 = files.iter().map(|file| file.metadata().map_or(0, |metadata| metadata.len())).sum();
    if bytes > SCRATCH_COPY_BYTES_MAX || Space::of(from)?.free < 2 * bytes + HEADROOM_BYTES {
        return Err(io::ErrorKind::StorageFull.into());
    }

    fs::create_dir(to)?;
    for file in files {
        fs::copy(file.path(), to.join(file.file_name()))?;
    }
    Ok(())
}

/// Removes incomplete snapshots of sled's index. sled writes a snapshot when it opens a database, and would treat a
/// snapshot that a crash has interrupted as damage.
fn remove_unfinished_snapshots(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "generating") {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Waits until sled's threads, which may briefly outlive the last handle, have unlocked its file. No other process can
/// hold that lock, because this process has locked the store's directory.
pub(super) fn wait_until_closed(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join("db");
    // NFS grants an exclusive lock only on a file that is open for writing: see flock(2).
    let file = match File::options().write(true).open(&path) {
        // A missing file must be reported here, because sled would silently create an empty database in its place.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(damaged(dir, "its file `db` is missing".into()));
        }
        result => result.map_err(StoreError::io("cannot open", &path))?,
    };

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

#[cfg(test)]
mod tests {
    use super::super::{Database, FlushMode, add_crc};
    use super::*;
    use crate::fuzz::tmpfs_dir;
    use crate::storage::store::Store;
    use crate::storage::store::contents::Contents;
    use crate::storage::store::tests::{files, metadata_key, rows};

    #[test]
    fn a_conversion_changes_nothing_if_sled_skips_a_row_that_it_has_returned_before() {
        let dir = tmpfs_dir();
        let [old, state] = ["old", "state"].map(|name| dir.path().join(name));

        // Version 2 kept the metadata rows in sled, and had no backup copy.
        let in_sled = (0..3).map(|number| (metadata_key(number), vec![7_u8].into())).collect();
        let contents = Contents { in_sled: Arc::new(in_sled), ..Contents::default() };
        let database = Database::create(&dir.path().join("new"), FlushMode::Synced, &contents).expect("creates");
        let version = add_crc(VERSION_KEY, &2_u32.to_le_bytes());
        database.sled.db.insert(layout::internal_key(VERSION_KEY), version).expect("writes");
        database.sled.sync_all().expect("syncs");
        drop(database.install(&old).expect("renames"));
        fs::remove_file(old.join("copy")).expect("removes");

        let reader = LoadedDatabase::read(&old, None).expect("intact").old_format_reader.expect("an earlier version");
        reader.sled.db.remove(layout::header_key(&metadata_key(1))).expect("removes").expect("was there");
        let store = Store::open(&state).expect("opens");
        assert!(matches!(store.convert(reader), Err(StoreError::Damaged { .. })));
        assert!(rows(&store).is_empty() && files(&state).is_empty() && state.join("state-1").exists());
    }
}
