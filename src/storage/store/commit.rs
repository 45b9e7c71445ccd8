//! Commits: new segments first, then one sled batch with the other rows and the manifest.

use std::cell::LazyCell;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Instant;

use super::database::{Batch, SledChanges};
use super::segment::Segment;
use super::segments::{Edit, Update};
use super::view::Views;
use super::{Change, Store, StoreError, layout};
use crate::state::rows::{PACKED_ROWS, packed_key};

/// What only the one writer uses.
#[derive(Debug)]
pub(super) struct Writer {
    pub(super) state: WriteState,
    /// The number of sled's directory.
    pub(super) generation: u64,
    /// When it was last replaced by a copy.
    pub(super) copied_at: Option<Instant>,
    /// Whether sled writes to a file from before the start that was not scrubbed since.
    pub(super) is_reopened: bool,
    /// The numbers of segments that the manifest doesn't name. They are kept while one that it names is unreadable.
    pub(super) leftovers: Vec<u64>,
    pub(super) views: Views,
}

/// Whether commits are possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteState {
    Open,
    /// A commit has failed in sled. What is on disk is unknown until the store is opened again.
    Failed,
    Replaced,
}

impl Store {
    /// Applies the changes in order, all or nothing, durably. Readers see all of them or none.
    ///
    /// # Errors
    /// [`StoreError::TooLarge`], or [`StoreError::Damaged`] if a row to change is damaged: nothing has changed.
    /// [`StoreError::Replaced`]. After [`StoreError::Io`], or any error of sled, further commits may be refused.
    pub fn commit(&self, changes: impl IntoIterator<Item = Change>) -> Result<(), StoreError> {
        let mut writer = self.write()?;
        // A node has no other rows among the packed ones. One seek shows that, and saves one for each topic that has evicted.
        let packed = PACKED_ROWS.start.to_vec()..PACKED_ROWS.end.to_vec();
        let is_unmixed = LazyCell::new(|| self.database().chunk(&packed, false).is_ok_and(|rows| rows.is_empty()));
        let (update, rows) = self.prepare(changes, |keys| {
            let is_packed = packed.contains(&keys.start) && packed.contains(&keys.end) && *is_unmixed;
            if is_packed { Ok(Vec::new()) } else { self.database().keys(keys) }
        })?;
        self.complete(&mut writer, update, rows)
    }

    /// Whether a commit has failed halfway. If not, one that returned an error has changed nothing.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.write(), Err(StoreError::Io { .. }))
    }

    /// Writes the packed rows to new segments, and collects the others. `in_sled` finds the keys of those in a range.
    pub(super) fn prepare(
        &self,
        changes: impl IntoIterator<Item = Change>,
        in_sled: impl Fn(&Range<Vec<u8>>) -> Result<Vec<Vec<u8>>, StoreError>,
    ) -> Result<(Update, SledChanges), StoreError> {
        let segments = self.segments();
        let (mut edit, mut rows) = (Edit::new(&segments, &self.inner.directory), SledChanges::new());
        for change in changes {
            match change {
                Change::Put { key, value } => match packed_key(&key) {
                    Some(key) => layout::check_value(&value).and_then(|_| edit.put(&key, &value))?,
                    None => drop(rows.insert(key, Some(value))),
                },
                Change::Delete { key } => match packed_key(&key) {
                    Some(key) => edit.delete(&key),
                    None => drop(rows.insert(key, None)),
                },
                Change::DeleteRange { keys, keep_last } => {
                    let (last, mut keys) = (keys.end(), half_open(&keys));
                    let found = in_sled(&keys)?;
                    if keep_last {
                        let packed = segments.index.range(&keys).next_back();
                        // It is kept for the record at the end of the range, and begins with earlier ones.
                        packed.filter(|(key, _)| key != last.as_slice()).inspect(|(_, place)| edit.shorten(*place));
                        keys.end = packed.map(|(key, _)| key.to_vec()).max(found.last().cloned()).unwrap_or_default();
                    }
                    rows.extend(found.into_iter().filter(|key| *key < keys.end).map(|key| (key, None)));
                    edit.delete_range(&keys);
                }
            }
        }
        Ok((edit.finish()?, rows))
    }

    /// Commits an update whose segments are written, together with rows in sled.
    pub(super) fn complete(&self, writer: &mut Writer, update: Update, rows: SledChanges) -> Result<(), StoreError> {
        let manifest = update.manifest();
        if rows.is_empty() && manifest.is_empty() {
            return Ok(());
        }
        writer.views.preserve(&self.database(), &rows)?;
        let batch = Batch::of(&self.database(), rows, manifest)?;
        writer.state = WriteState::Failed;
        update.keep();
        let mut database = self.database_mut();
        let resizing = database.apply(batch)?;
        database.sync()?;
        database.rebalance(resizing)?;
        let emptied = self.apply(update);
        drop(database);
        self.database().sync()?;
        drop(emptied);
        writer.state = WriteState::Open;
        Ok(())
    }

    /// As [`Segments::apply`](super::Segments::apply), with pauses: threads that serve publishes need the same lock.
    pub(super) fn apply(&self, update: Update) -> Vec<Arc<Segment>> {
        update.into_steps().flat_map(|step| self.segments_mut().apply(step)).collect()
    }

    /// Waits for other commits.
    pub(super) fn write(&self) -> Result<MutexGuard<'_, Writer>, StoreError> {
        let writer = self.inner.writer.lock().unwrap_or_else(PoisonError::into_inner);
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

/// The same keys, with an exclusive end.
pub(super) fn half_open(keys: &RangeInclusive<Vec<u8>>) -> Range<Vec<u8>> {
    keys.start().clone()..layout::key_after(keys.end())
}
