//! Opening a store, without destroying anything that may still be needed.
//!
//! If both sled's file and its backup copy are damaged, the store may fall back to an older commit. Segments that are
//! missing from that commit's manifest may then hold the only copy of their rows. Only the caller can detect this, by
//! comparing the store with the log, so no file of the store changes before the caller's check has passed.

use std::path::Path;
use std::sync::Arc;

use super::contents::Contents;
use super::database::{FlushMode, LoadedDatabase, SledChanges};
use super::directory::{Directory, TemporaryDir};
use super::segments::Segments;
use super::{Store, StoreError, migration};

/// A possibly damaged store that is opened without cleanup or conversion, to find out what can be salvaged.
#[derive(Debug)]
pub(crate) struct SalvagedStore {
    /// The readable part of the store. Its first commit permanently drops the lost segments from the manifest.
    pub(crate) store: Store,
    /// An error message for each segment of metadata rows that is entirely unreadable.
    pub(crate) lost_segments: Vec<String>,
    /// Whether the store has an earlier format version. If so, the rows that a conversion would move to segments can't
    /// be read, and nothing may be committed.
    pub(crate) needs_conversion: bool,
}

impl Store {
    /// Opens a store without deleting orphan segments or converting its format. Returns `None` if it is
    /// [blank](Self::is_blank).
    ///
    /// # Errors
    /// As [`Self::open`]. [`StoreError::Damaged`] means that the manifest or all segments are lost.
    pub(crate) fn open_for_salvage(dir: &Path) -> Result<Option<SalvagedStore>, StoreError> {
        if Self::is_blank(dir) {
            return Ok(None);
        }
        let (salvaged, _) = Self::read(open_directory(dir)?, FlushMode::Synced)?;
        Ok(Some(salvaged))
    }

    /// Whether a directory has no part of a store, so that opening it creates one.
    pub(crate) fn is_blank(dir: &Path) -> bool {
        Directory::is_blank(dir)
    }

    /// Opens a store if `check` accepts it, even if its segments have [damage](Self::damage). `check` runs before any
    /// cleanup or conversion, and can read the rows that are in sled.
    ///
    /// # Errors
    /// As [`Self::open`], or the error of `check`. If `check` fails, no file has changed.
    pub(crate) fn open_with_check<E: From<StoreError>>(
        dir: &Path,
        check: impl FnOnce(&Self) -> Result<(), E>,
    ) -> Result<Self, E> {
        Self::open_in(dir, FlushMode::Synced, check)
    }

    /// Opens a store, and fails if any damage is found while opening it.
    pub(super) fn open_intact(dir: &Path, flush: FlushMode) -> Result<Self, StoreError> {
        Self::open_in(dir, flush, |store| store.damage().map_or(Ok(()), Err))
    }

    /// Deletes the segments that were unreadable when the store was opened, and any orphan segments that aren't in
    /// the manifest. The caller must make sure that they hold no retained data.
    pub(crate) fn forget_unreadable(&self) -> Result<(), StoreError> {
        let mut writer = self.lock_writer()?;
        let update = self.segments().update_dropping_unreadable();
        writer.orphan_segments.extend(&update.dropped_unreadable_segments);
        self.commit_update(&mut writer, update, &SledChanges::new())?;

        for number in writer.orphan_segments.drain(..) {
            self.inner.directory.remove_segment(number)?;
        }
        Ok(())
    }

    fn open_in<E: From<StoreError>>(
        dir: &Path,
        flush: FlushMode,
        check: impl FnOnce(&Self) -> Result<(), E>,
    ) -> Result<Self, E> {
        let directory = open_directory(dir)?;
        if Self::is_blank(dir) {
            return Ok(Self::create(directory, flush)?);
        }

        let (SalvagedStore { store, mut lost_segments, .. }, found) = Self::read(directory, flush)?;
        // The store must not be used with a metadata segment missing: if the file became readable again later, its
        // stale rows would reappear beside the rows that have replaced them.
        if let Some(why) = lost_segments.pop() {
            return Err(store.inner.directory.damaged(why).into());
        }

        check(&store)?;
        store.clean_up_and_convert(found)?;
        Ok(store)
    }

    fn create(directory: Arc<Directory>, flush: FlushMode) -> Result<Self, StoreError> {
        let store = Self::new(Contents::default(), 0, flush, directory);
        store.renew_database()?;
        store.inner.directory.scan_for_orphan_segments(&[])?;
        Ok(store)
    }

    fn read(directory: Arc<Directory>, flush: FlushMode) -> Result<(SalvagedStore, LoadedDatabase), StoreError> {
        let Some(database_number) = directory.newest_database_number()? else {
            return Err(directory.damaged("it has segments, but its database `state-<n>` is missing".to_owned()));
        };
        let dir = directory.database_path(database_number);
        migration::reject_unfinished_conversion(&dir)?;
        let found = LoadedDatabase::read(&dir, Some(TemporaryDir(directory.temporary_path())))?;

        let committed = &found.committed;
        let orphan_segments =
            directory.scan_for_orphan_segments(&Vec::from_iter(committed.manifest.keys().copied()))?;
        let mut segments = Segments::open(&directory, &committed.manifest)?;
        let lost_segments = segments.unreadable.extract_if(.., |lost| lost.is_metadata).map(|lost| lost.why).collect();
        segments.verify_newest()?;

        let contents = Contents { in_sled: Arc::clone(&committed.rows), segments };
        let store = Self::new(contents, database_number, flush, directory);
        store.lock_writer()?.orphan_segments = orphan_segments;
        Ok((SalvagedStore { store, lost_segments, needs_conversion: found.old_format_reader.is_some() }, found))
    }

    /// Removes what a crash has left, and converts a store of an earlier version.
    fn clean_up_and_convert(&self, found: LoadedDatabase) -> Result<(), StoreError> {
        self.inner.directory.remove_old_databases(self.lock_writer()?.database_number)?;
        if self.unreadable_segment_error().is_none() {
            // All segments are readable, so this call only deletes the segment files that the manifest doesn't list. It
            // commits nothing, so it is safe even if the store still has an old format.
            self.forget_unreadable()?;
        }

        match found.old_format_reader {
            Some(reader) => self.convert(reader)?,
            // Restore the redundancy of sled's file and its backup copy. If this fails, the first commit tries again.
            None if !found.has_current_backup_copy => drop(self.renew_database()),
            None => {}
        }
        Ok(())
    }
}

fn open_directory(path: &Path) -> Result<Arc<Directory>, StoreError> {
    let directory = Directory::open(path)?;
    directory.remove_temporary_databases()?;
    Ok(Arc::new(directory))
}
