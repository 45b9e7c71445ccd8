//! Commits to the store. A commit first writes new segments, and then one sled batch with the manifest and the rows
//! that sled stores.

use std::io;
use std::ops::{Range, RangeInclusive};

use parking_lot::MutexGuard;
use tracing::debug;

use super::database::{BATCH_RESERVATION_BYTES_MIN, Database, FlushMode, SledChanges, release_reserved_space};
use super::key::Key;
use super::segments::{Update, UpdateBuilder};
use super::{Change, Store, StoreError, layout};

/// The state that is needed only for writing. Its mutex serializes commits.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) state: WriteState,
    /// The number `n` of the current database's directory, `state-<n>`.
    pub(super) database_number: u64,
    /// The database for commits, or `None` until this process has created one. A database from an earlier process is
    /// never written to: sled can open a damaged file without losing a row, and then append at an offset that it won't
    /// read again.
    pub(super) database: Option<Database>,
    pub(super) flush: FlushMode,
    /// The numbers of the segments that are on disk but not in the manifest. They are deleted only once the manifest
    /// lists no unreadable segment, since they might hold the only copy of its rows.
    pub(super) orphan_segments: Vec<u64>,
}

/// Whether commits are possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteState {
    Open,
    /// A commit has failed in sled. What is on disk is unknown until the store is opened again.
    Failed,
    /// An import has replaced this store.
    Replaced,
}

impl Store {
    /// Applies the changes in order, all or nothing, durably. Readers see all of them or none.
    ///
    /// # Errors
    /// [`StoreError::TooLarge`]: nothing has changed. [`StoreError::Replaced`]. After [`StoreError::Io`], or any error
    /// of sled, further commits may be refused.
    pub fn commit(&self, changes: impl IntoIterator<Item = Change>) -> Result<(), StoreError> {
        let mut writer = self.lock_writer()?;
        let (update, rows) = self.prepare(changes)?;
        self.commit_update(&mut writer, update, &rows)
    }

    /// Whether a commit has failed with an unknown outcome. If this is false, failed commits have changed nothing.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.lock_writer(), Err(StoreError::Io { .. }))
    }

    /// Reserves disk space for sled's part of the next commits, so that they don't fail halfway if another program
    /// fills the disk. Returns `false` if there isn't enough space. Reservations are not cumulative. Segments need no
    /// reservation: if they don't fit, the commit fails before it has changed anything, and can be retried.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::Replaced`].
    pub fn reserve(&self, bytes: u64) -> Result<bool, StoreError> {
        match self.database(&mut *self.lock_writer()?).and_then(|database| database.reserve(bytes)) {
            Err(error) if error.is_disk_full() => Ok(false),
            reserved => reserved.map(|()| true),
        }
    }

    /// Whether a commit that writes `bytes` is likely to fit on the disk. This also [reserves](Self::reserve) the
    /// minimum space that sled needs for a commit.
    pub(crate) fn has_room_for(&self, bytes: u64) -> Result<bool, StoreError> {
        Ok(self.reserve(BATCH_RESERVATION_BYTES_MIN)? && self.space()?.free >= bytes)
    }

    /// Estimates how much a commit writes to sled and its backup copy if every segment's manifest record changes. Does
    /// no I/O.
    pub(crate) fn manifest_bytes(&self) -> u64 {
        self.segments().all().map(|usage| 1024 + usage.segment.rows() as u64 / 2).sum()
    }

    /// Writes sled's rows and the manifest to a new database, which replaces the current one.
    pub(crate) fn renew_database(&self) -> Result<(), StoreError> {
        self.replace_database(&mut *self.lock_writer()?)
    }

    /// Writes new segments, and collects the changes to the rows that are stored in sled.
    fn prepare(&self, changes: impl IntoIterator<Item = Change>) -> Result<(Update, SledChanges), StoreError> {
        let contents = self.contents();
        let mut builder = UpdateBuilder::new(&contents.segments, &self.inner.directory);
        let mut rows = SledChanges::new();

        for change in changes {
            match change {
                Change::Put { key, value } => {
                    layout::check_row_size(&key, &value)?;
                    match Key::parse(&key) {
                        Some(key) => builder.put(key, &value)?,
                        None => drop(rows.insert(key, Some(value.into()))),
                    }
                }
                Change::Delete { key } => match Key::parse(&key) {
                    Some(key) => builder.delete(key),
                    None => drop(rows.insert(key, None)),
                },
                Change::DeleteRange { keys, keep_last } => {
                    let end = keys.end();
                    let keys = to_half_open_range(&keys);
                    let mut in_sled: Vec<_> = contents.range_in_sled(&keys).map(|(key, _)| key).collect();
                    let mut in_segments: Vec<_> = contents.segments.index.range(&keys).collect();

                    // The last row of the range may be either in a segment or in sled.
                    let is_last = |(key, _): &mut (Key, _)| in_sled.last().is_none_or(|other| ***other < **key);
                    if keep_last && let Some((kept, location)) = in_segments.pop_if(is_last) {
                        // A packed row's key names its first message. If the kept row begins before `end`, it still
                        // contains evicted data, which a sweep must erase later.
                        if *kept != **end {
                            builder.note_eviction(location);
                        }
                    } else if keep_last {
                        in_sled.pop();
                    }

                    rows.extend(in_sled.into_iter().map(|key| (key.clone(), None)));
                    for (key, _) in in_segments {
                        builder.delete(key);
                    }
                }
            }
        }

        Ok((builder.finish()?, rows))
    }

    /// Commits an update whose segment files are already written, together with changes to the rows in sled.
    pub(super) fn commit_update(
        &self,
        writer: &mut Writer,
        update: Update,
        rows: &SledChanges,
    ) -> Result<(), StoreError> {
        let manifest = update.manifest();
        if rows.is_empty() && manifest.is_empty() {
            return Ok(());
        }

        let commit = |writer: &mut Writer| {
            let database = self.database(writer)?;
            let batch = database.prepare(rows, &manifest)?;
            // Even a failed commit may reach the disk, so the new segment files must be kept from here on.
            update.keep_files_on_drop();
            database.commit(batch).inspect_err(|_| writer.state = WriteState::Failed)
        };

        let in_sled = match commit(writer) {
            // sled has found damage in its file. A new database supersedes whatever the failed commit has written.
            Err(StoreError::Damaged { .. }) => self.replace_database(writer).and_then(|()| commit(writer)),
            committed => committed,
        }?;

        // Dropping the old index and the emptied segments is slow, so the lock is released first.
        let mut contents = self.inner.contents.write();
        contents.in_sled = in_sled;
        let replaced = contents.segments.apply(update);
        drop(contents);
        drop(replaced);
        Ok(())
    }

    /// Returns the database for the next commit. Creates a new one if this process has none yet, or if the current one
    /// is oversized.
    pub(super) fn database<'a>(&self, writer: &'a mut Writer) -> Result<&'a mut Database, StoreError> {
        if writer.database.as_ref().is_none_or(Database::is_oversized) {
            match self.replace_database(writer) {
                Err(error) if writer.database.is_some() && writer.state == WriteState::Open => {
                    debug!(error = &error as &dyn std::error::Error, "going on with the old database");
                }
                renewed => renewed?,
            }
        }
        Ok(writer.database.as_mut().expect("it was renewed, or there is an old one"))
    }

    fn replace_database(&self, writer: &mut Writer) -> Result<(), StoreError> {
        if writer.database.is_none() {
            release_reserved_space(&self.inner.directory.database_path(writer.database_number));
        }
        let new = Database::create(&self.inner.directory.temporary_path(), writer.flush.clone(), &self.contents())?;
        self.install(writer, new)
    }

    /// Makes a new database the current one.
    pub(super) fn install(&self, writer: &mut Writer, new: Database) -> Result<(), StoreError> {
        let directory = &self.inner.directory;

        // Installing renames the database's directory. If that fails, it is unknown which database a restart would
        // find, so the state stays `Failed`.
        writer.state = WriteState::Failed;
        writer.database_number += 1;
        let new = new.install(&directory.database_path(writer.database_number))?;
        writer.state = WriteState::Open;
        writer.database = Some(new);

        // An old database that can't be removed now is removed when the store is opened again.
        let _ = directory.remove_old_databases(writer.database_number);
        Ok(())
    }

    /// Takes the writer lock, which waits for other commits. Fails if the store no longer accepts commits.
    pub(super) fn lock_writer(&self) -> Result<MutexGuard<'_, Writer>, StoreError> {
        let writer = self.inner.writer.lock();
        match writer.state {
            WriteState::Open => Ok(writer),
            WriteState::Failed => {
                let error = io::Error::other("an earlier commit failed");
                Err(StoreError::io("no further commits are possible", self.inner.directory.path())(error))
            }
            WriteState::Replaced => Err(StoreError::Replaced),
        }
    }
}

/// Converts an inclusive range of keys to the equivalent half-open range.
pub(super) fn to_half_open_range(keys: &RangeInclusive<Vec<u8>>) -> Range<Vec<u8>> {
    keys.start().clone()..layout::key_after(keys.end())
}
