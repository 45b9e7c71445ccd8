//! Imports: a store's rows are replaced by those of an exported file.

use std::path::Path;
use std::sync::Arc;

use super::commit::WriteState;
use super::contents::Contents;
use super::database::{self, Database, Flush};
use super::export::Reader;
use super::segment::disk_bytes;
use super::segments::Usage;
use super::{Store, StoreError};

/// The rows of an exported file in new files, which are not in place yet. Dropping it removes them.
#[derive(Debug)]
pub(crate) struct Import {
    contents: Contents,
    database: Database,
}

/// As [`verify_export`](super::verify_export), and returns the disk space that an import of the file takes, with what is
/// left of the file by then.
///
/// # Errors
/// As that.
pub(crate) fn import_bytes(file: &Path) -> Result<u64, StoreError> {
    let reader = Reader::open(file)?;
    let bytes = database::BYTES_MIN + reader.unfreed_bytes()?;
    reader.rows().try_fold(bytes, |bytes, row| row.map(|(key, value)| bytes + disk_bytes(&key, &value)))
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

    /// The first step of [`Self::import`], which changes nothing and delays no commit. Frees the file's disk space as it is read.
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
    pub(crate) fn finish_import(&self, Import { contents, database }: Import) -> Result<Self, StoreError> {
        let mut writer = self.write()?;
        contents.segments.keep();
        let new = Self::new(contents, writer.generation, Flush::Synced, Arc::clone(&self.inner.directory));
        writer.state = WriteState::Failed;
        new.install(&mut *new.write()?, database)?;
        (writer.state, writer.database) = (WriteState::Replaced, None);
        self.segments().all().for_each(Usage::retire);
        Ok(new)
    }

    fn stage(&self, reader: Reader<'_>) -> Result<Import, StoreError> {
        let (directory, mut contents) = (&self.inner.directory, Contents::default());
        contents.fill(directory, reader.rows())?;
        let database = Database::create(&directory.temporary_path(), Flush::Synced, &contents)?;
        Ok(Import { contents, database })
    }
}
