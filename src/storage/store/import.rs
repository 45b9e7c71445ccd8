//! Imports: a store's rows are replaced by those of an exported file.

use std::path::Path;
use std::sync::Arc;

use super::commit::WriteState;
use super::contents::Contents;
use super::database::{self, Database, FlushMode};
use super::export::Reader;
use super::segment::disk_bytes;
use super::{Store, StoreError};

/// A staged import: new segments and a new database that aren't installed yet. Dropping it deletes their files.
#[derive(Debug)]
pub(crate) struct Import {
    contents: Contents,
    database: Database,
}

/// Verifies an exported file, and returns the disk space that importing it needs. The result includes the part of the
/// file that the import can't free as it reads.
///
/// # Errors
/// As [`verify_export`](super::verify_export).
pub(crate) fn disk_bytes_for_import(file: &Path) -> Result<u64, StoreError> {
    let reader = Reader::open(file)?;
    let bytes = database::NEW_DATABASE_BYTES + reader.unfreed_bytes()?;
    reader.rows().try_fold(bytes, |bytes, row| row.map(|(key, value)| bytes + disk_bytes(&key, &value)))
}

impl Store {
    /// Replaces all rows with those of an exported file. The rows are verified and written to new files in bounded
    /// steps. The new files then replace the old ones atomically, so a crash leaves either the old rows or the new
    /// rows. Use the returned store from then on. `self` still reads the old rows, and frees their disk space when its
    /// last clone is dropped.
    ///
    /// # Errors
    /// [`StoreError::BadExport`], [`StoreError::Version`], [`StoreError::TooLarge`]: nothing has changed.
    /// [`StoreError::Replaced`]. After [`StoreError::Io`] nothing has changed, unless the last step has failed: then
    /// commits are refused, and the store has the old or the new rows when it is opened again.
    pub fn import(&self, file: &Path) -> Result<Self, StoreError> {
        let import = self.stage_import(Reader::open(file)?)?;
        self.finish_import(import)
    }

    /// Writes the rows of an exported file to new files, without changing the store or delaying a commit. The exported
    /// file is destroyed, because its disk space is freed as it is read.
    ///
    /// # Errors
    /// As [`Self::import`].
    pub(crate) fn begin_import(&self, file: &Path) -> Result<Import, StoreError> {
        self.stage_import(Reader::open(file)?.with_hole_punching()?)
    }

    /// Atomically replaces the store with a staged import, and returns the new store. This needs no disk space.
    ///
    /// # Errors
    /// As [`Self::import`].
    pub(crate) fn finish_import(&self, Import { contents, database }: Import) -> Result<Self, StoreError> {
        let mut writer = self.lock_writer()?;
        contents.segments.keep_files_on_drop();
        let new = Self::new(contents, writer.database_number, FlushMode::Synced, Arc::clone(&self.inner.directory));

        // If the installation fails, a restart may find either store, so the old one must accept no more commits.
        writer.state = WriteState::Failed;
        new.install(&mut *new.lock_writer()?, database)?;
        writer.state = WriteState::Replaced;
        writer.database = None;

        for usage in self.segments().all() {
            usage.retire();
        }
        Ok(new)
    }

    fn stage_import(&self, reader: Reader<'_>) -> Result<Import, StoreError> {
        let directory = &self.inner.directory;
        let mut contents = Contents::default();
        contents.add_rows(directory, reader.rows())?;
        let database = Database::create(&directory.temporary_path(), FlushMode::Synced, &contents)?;
        Ok(Import { contents, database })
    }
}
