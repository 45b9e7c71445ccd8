//! Imports: a store's rows are replaced by those of an exported file.

use std::cell::RefCell;
use std::io::Read;
use std::iter;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::commit::WriteState;
use super::contents::{Contents, ReadRow};
use super::database::{self, Database, FlushMode};
use super::directory::Directory;
use super::export::Reader;
use super::iter::CHUNK_BYTES;
use super::segment::disk_bytes;
use super::{Row, Store, StoreError, layout};

/// A staged import: new segments and a new database that aren't installed yet. Dropping it deletes their files.
#[derive(Debug)]
pub(crate) struct Import {
    contents: Contents,
    database: Database,
}

/// An import whose rows are being written to new segments. Dropping it deletes their files.
pub(crate) struct Staging<'a> {
    directory: &'a Arc<Directory>,
    staged: RefCell<Contents>,
    unstaged: RefCell<Box<dyn Iterator<Item = Result<Row, StoreError>> + 'a>>,
}

impl<'a> Staging<'a> {
    fn new(store: &'a Store, reader: Reader<'a, impl Read + 'a>) -> Self {
        Self {
            directory: &store.inner.directory,
            staged: RefCell::default(),
            unstaged: RefCell::new(Box::new(reader.rows())),
        }
    }

    /// Iterates over all rows in ascending key order. It stages them on demand, and reads each segment back while that
    /// is still in the page cache. Several iterators may be in use at once. After an error, the import must be dropped.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Result<Row, StoreError>> {
        let mut unread_keys = layout::all_keys();
        let mut read_ahead = Vec::<ReadRow>::new().into_iter();
        iter::from_fn(move || {
            if read_ahead.as_slice().is_empty() {
                match self.read_chunk(&mut unread_keys) {
                    Ok(rows) => read_ahead = rows.into_iter(),
                    Err(error) => return Some(Err(error)),
                }
            }
            read_ahead.next().map(|(key, value)| Ok((key, value?)))
        })
    }

    /// Stages the remaining rows, and creates the new database.
    ///
    /// # Errors
    /// As [`Store::import`].
    pub(crate) fn finish(self) -> Result<Import, StoreError> {
        let mut contents = self.staged.into_inner();
        contents.add_rows(self.directory, self.unstaged.into_inner())?;
        let database = Database::create(&self.directory.temporary_path(), FlushMode::Synced, &contents)?;
        Ok(Import { contents, database })
    }

    /// Reads the first rows of `keys`, and removes them from that range. The result is empty at the end of the export.
    fn read_chunk(&self, keys: &mut Range<Vec<u8>>) -> Result<Vec<ReadRow>, StoreError> {
        let mut staged = self.staged.borrow_mut();
        loop {
            let rows = staged.chunk(keys, false, CHUNK_BYTES).read();
            if let Some((last, _)) = rows.last() {
                keys.start = layout::key_after(last);
                return Ok(rows);
            }

            if !staged.add_segment(self.directory, &mut *self.unstaged.borrow_mut())? {
                return Ok(Vec::new());
            }
        }
    }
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
        let import = Staging::new(self, Reader::open(file)?).finish()?;
        self.finish_import(import)
    }

    /// Writes the rows of an exported file to new files, without changing the store or delaying a commit. The exported
    /// file is destroyed, because its disk space is freed as it is read.
    ///
    /// # Errors
    /// As [`Self::import`].
    pub(crate) fn begin_import(&self, file: &Path) -> Result<Import, StoreError> {
        Staging::new(self, Reader::open(file)?.with_hole_punching()?).finish()
    }

    /// Begins to import an export that is read from `input`, without changing the store or delaying a commit.
    ///
    /// # Errors
    /// As [`Self::import`].
    pub(crate) fn begin_streamed_import<'a>(&'a self, input: impl Read + 'a) -> Result<Staging<'a>, StoreError> {
        Ok(Staging::new(self, Reader::new(self.inner.directory.path(), input)?))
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
}
