//! Imports: a store's rows are replaced by those of an exported file.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::commit::WriteState;
use super::database::{Database, Flush};
use super::export::Reader;
use super::segment::{BYTES_MAX, ROWS_MAX};
use super::segments::{Segments, Usage};
use super::{Change, Row, Store, StoreError};
use crate::state::rows::packed_key;

/// The rows of an exported file in new files, which are not in place yet. Dropping it removes them.
#[derive(Debug)]
pub(crate) struct Import(Option<Store>);

impl Import {
    /// To read the rows.
    pub(crate) fn store(&self) -> &Store {
        self.0.as_ref().expect("it is taken only at the end")
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        let Some(store) = self.0.take() else { return };
        store.segments().all().for_each(Usage::retire);
        let dir = store.database().dir().to_owned();
        drop(store);
        // If this fails, the leftovers only cost disk space until the next start.
        let _ = fs::remove_dir_all(dir);
    }
}

impl Store {
    /// Replaces all rows with those of an exported file. They are verified and written to new files, in bounded steps.
    /// Then these replace the old ones, atomically: a crash leaves the old rows or the new ones. Use the returned store from
    /// then on. This one still reads the old rows, and frees their disk space when its last clone is dropped.
    ///
    /// # Errors
    /// [`StoreError::BadExport`], [`StoreError::Version`], [`StoreError::TooLarge`]: nothing has changed.
    /// [`StoreError::Replaced`]. After [`StoreError::Io`] nothing has changed, unless the last step has failed: then commits
    /// are refused, and the store has the old or the new rows when it is opened again.
    pub fn import(&self, file: &Path) -> Result<Self, StoreError> {
        let import = self.stage(Reader::open(file)?)?;
        self.finish_import(import)
    }

    /// The first step of [`Self::import`], which changes nothing and delays no commit. Frees the file's disk space as it is read,
    /// so that its rows never take twice their size.
    ///
    /// # Errors
    /// As [`Self::import`].
    pub(crate) fn begin_import(&self, file: &Path) -> Result<Import, StoreError> {
        self.stage(Reader::open(file)?.destroying()?)
    }

    /// The last step of [`Self::import`], which needs no space.
    ///
    /// # Errors
    /// As [`Self::import`].
    pub(crate) fn finish_import(&self, mut import: Import) -> Result<Self, StoreError> {
        let (mut writer, directory) = (self.write()?, &self.inner.directory);
        let (new, generation) = (import.0.take().expect("it is taken only here"), writer.generation + 1);
        writer.state = WriteState::Failed;
        directory.install(new.database().dir(), generation)?;
        let moved = directory.database_path(generation);
        new.database_mut().moved_to(moved);
        new.write()?.generation = generation;
        writer.state = WriteState::Replaced;
        self.segments().all().for_each(Usage::retire);
        // The import is complete. What can't be removed now is removed when the store is opened again.
        let _ = directory.remove_leftovers(generation);
        Ok(new)
    }

    fn stage(&self, reader: Reader<'_>) -> Result<Import, StoreError> {
        let (directory, dir) = (Arc::clone(&self.inner.directory), self.inner.directory.temporary_path());
        let database = Database::create(&dir, Flush::Synced).inspect_err(|_| drop(fs::remove_dir_all(&dir)))?;
        let import = Import(Some(Self::new(database, Segments::default(), 0, directory)));
        import.store().fill(reader).map(|()| import)
    }

    /// Adds as many rows at a time as fit into one segment.
    fn fill(&self, mut reader: Reader<'_>) -> Result<(), StoreError> {
        let (mut pending, mut bytes) = (Vec::new(), 0);
        while let Some(rows) = reader.next_block()? {
            let block_bytes: u64 = rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
            if bytes + block_bytes > BYTES_MAX || pending.len() + rows.len() > ROWS_MAX {
                self.add(std::mem::take(&mut pending))?;
                bytes = 0;
            }
            bytes += block_bytes;
            pending.extend(rows);
        }
        self.add(pending)
    }

    /// Unlike a commit it isn't atomic, which saves most of sled's memory.
    fn add(&self, rows: Vec<Row>) -> Result<(), StoreError> {
        if !self.reserve_for(rows.iter().filter(|(key, _)| packed_key(key).is_none()).count())? {
            return Err(StoreError::io("cannot import", self.inner.directory.path())(
                io::ErrorKind::StorageFull.into(),
            ));
        }
        let changes = rows.into_iter().map(|(key, value)| Change::Put { key, value });
        let (update, rows) = self.prepare(changes, |_| Ok(Vec::new()))?;
        self.database_mut().fill(rows, update.manifest())?;
        update.keep();
        self.segments_mut().apply(update);
        // The next reservation begins where sled has written to.
        self.database().sync()
    }
}
