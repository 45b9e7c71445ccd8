//! Imports: a store's rows are replaced by those of an exported file.

use std::cell::RefCell;
use std::io::Read;
use std::iter;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::commit::WriteState;
use super::contents::Contents;
use super::database::{self, Database, FlushMode};
use super::directory::Directory;
use super::export::{self, Reader};
use super::frozen::FrozenRows;
use super::import_journal::ImportJournal;
use super::iter::CHUNK_BYTES;
use super::segment::disk_bytes;
use super::{Row, Store, StoreError, layout};

/// A staged import: new segments and a new database that aren't installed yet. Dropping it deletes their files.
#[derive(Debug)]
pub(crate) struct Import {
    contents: Contents,
    database: Database,
}

/// An import that keeps a [journal](ImportJournal), with the rows that it has restored from an earlier attempt.
pub(crate) struct ResumableImport<'a> {
    store: &'a Store,
    journal: ImportJournal,
    restored: Contents,
}

impl<'a> ResumableImport<'a> {
    /// Encodes the beginning of the export from the restored rows, so that the caller only has to fetch the rest.
    pub(crate) fn replay(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        let blocks = FrozenRows::new(self.restored.clone()).into_full_blocks();
        blocks.enumerate().map(|(index, block)| match index {
            0 => [&export::HEADER, block.bytes()].concat(),
            _ => block.bytes().to_vec(),
        })
    }

    /// Begins to stage the export, which `input` must provide from its first byte. Restored rows aren't written again.
    pub(crate) fn stage(self, input: impl Read + 'a) -> Result<Staging<'a>, StoreError> {
        let mut staging = Staging::new(self.store, Reader::new(self.store.inner.directory.path(), input)?);

        let stager = staging.0.get_mut();
        if let Some((last, _)) = self.restored.chunk(&layout::all_keys(), true, 1).read().first() {
            stager.unverified_keys.end = layout::key_after(last);
        }
        stager.staged = self.restored;
        stager.journal = Some(self.journal);
        Ok(staging)
    }
}

/// An import whose rows are being written to new segments. Dropping it deletes their files from the store.
pub(crate) struct Staging<'a>(RefCell<Stager<'a>>);

/// The state that the iterators of a [`Staging`] share.
struct Stager<'a> {
    directory: &'a Arc<Directory>,
    /// The rows of the export that haven't been read yet.
    input: Box<dyn Iterator<Item = Result<Row, StoreError>> + 'a>,
    staged: Contents,
    /// The keys of the staged rows that were restored from the journal, and not yet compared with the export.
    unverified_keys: Range<Vec<u8>>,
    journal: Option<ImportJournal>,
}

impl<'a> Staging<'a> {
    fn new(store: &'a Store, reader: Reader<'a, impl Read + 'a>) -> Self {
        Self(RefCell::new(Stager {
            directory: &store.inner.directory,
            input: Box::new(reader.rows()),
            staged: Contents::default(),
            unverified_keys: Range::default(),
            journal: None,
        }))
    }

    /// Iterates over all rows in ascending key order. It stages them on demand, and reads each segment back while that
    /// is still in the page cache. Several iterators may be in use at once. After an error, the import must be dropped.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Result<Row, StoreError>> {
        let mut unread_keys = layout::all_keys();
        let mut read_ahead = Vec::<Row>::new().into_iter();
        iter::from_fn(move || {
            if read_ahead.as_slice().is_empty() {
                match self.0.borrow_mut().read_chunk(&mut unread_keys) {
                    Ok(rows) => read_ahead = rows.into_iter(),
                    Err(error) => return Some(Err(error)),
                }
            }
            read_ahead.next().map(Ok)
        })
    }

    /// Stages the remaining rows, and creates the new database.
    pub(crate) fn finish(self) -> Result<Import, StoreError> {
        let mut stager = self.0.into_inner();
        while !stager.unverified_keys.is_empty() {
            stager.read_chunk(&mut stager.unverified_keys.clone())?;
        }
        while stager.stage_segment()? {}

        let database = Database::create(&stager.directory.temporary_path(), FlushMode::Synced, &stager.staged)?;
        Ok(Import { contents: stager.staged, database })
    }
}

impl Stager<'_> {
    /// Reads the first rows of `keys`, and removes them from that range. The result is empty at the end of the export.
    fn read_chunk(&mut self, keys: &mut Range<Vec<u8>>) -> Result<Vec<Row>, StoreError> {
        loop {
            let rows = self.staged.chunk(keys, false, CHUNK_BYTES).read();
            if let Some((last, _)) = rows.last() {
                keys.start = layout::key_after(last);
                return rows.into_iter().map(|(key, value)| self.verify_if_restored((key, value?))).collect();
            }

            if !self.stage_segment()? {
                return Ok(Vec::new());
            }
        }
    }

    /// Compares a restored row with the next row of the export, so that the export's digest covers it too.
    fn verify_if_restored(&mut self, row: Row) -> Result<Row, StoreError> {
        let (key, _) = &row;
        if self.unverified_keys.contains(key) {
            if self.input.next().transpose()?.as_ref() != Some(&row) {
                let what = "it differs from the part that was imported earlier".to_owned();
                return Err(StoreError::BadExport { file: self.directory.path().to_owned(), what });
            }
            self.unverified_keys.start = layout::key_after(key);
        }
        Ok(row)
    }

    /// Writes rows until a segment is full, or the export ends. Returns whether there were any.
    fn stage_segment(&mut self) -> Result<bool, StoreError> {
        let has_added = self.staged.add_segment(self.directory, &mut self.input)?;
        if has_added && let Some(journal) = &mut self.journal {
            journal.record(&self.staged);
        }
        Ok(has_added)
    }
}

/// Verifies an exported file, and returns the disk space that importing it needs. The result includes the part of the
/// file that the import can't free as it reads.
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
    pub(crate) fn begin_import(&self, file: &Path) -> Result<Import, StoreError> {
        Staging::new(self, Reader::open(file)?.with_hole_punching()?).finish()
    }

    /// Begins an import, or resumes the one that `journal` has recorded, without changing the store or delaying a commit.
    /// It calls `on_progress` as it restores and checks the journal's segments.
    pub(crate) fn begin_resumable_import(
        &self,
        mut journal: ImportJournal,
        on_progress: impl Fn(),
    ) -> ResumableImport<'_> {
        let restored = journal.restore(&self.inner.directory, on_progress);
        ResumableImport { store: self, journal, restored }
    }

    /// Atomically replaces the store with a staged import, and returns the new store. This needs no disk space.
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
