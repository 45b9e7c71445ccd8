//! Opening a store, without destroying anything that may still be needed.
//!
//! After damage, sled falls back to an older commit without a word. Then segments that its manifest doesn't name may hold the only
//! copy of their rows. Only the caller can tell, by comparing the store with the log. Until it has, no file is removed, and if it
//! refuses the store, sled's files are put back as they were.

use std::path::Path;
use std::sync::Arc;

use tracing::warn;

use super::database::{Database, FilesCopy, Flush, Found, SledChanges, Visitor};
use super::directory::Directory;
use super::scrub::ignore_damage;
use super::segment::{Segment, TableEntry};
use super::segments::Segments;
use super::{Change, Store, StoreError};
use crate::state::eviction;
use crate::state::rows::PackedKey;

/// A larger database is opened without a copy, which would take more than a few seconds.
const COPIED_BYTES_MAX: u64 = 2 * 1024 * 1024 * 1024;

impl Store {
    /// Whether a directory has no part of a store, so that opening it creates one.
    pub(crate) fn is_blank(dir: &Path) -> bool {
        Directory::is_blank(dir)
    }

    /// As [`Self::open`], but `check` decides whether the store is used. It may have [damage](Self::damage) in its segments.
    /// `check` can read the rows that aren't packed.
    ///
    /// # Errors
    /// As [`Self::open`], or that of `check`: then no file has changed.
    pub(crate) fn open_if<E: From<StoreError>>(
        dir: &Path,
        visit: Visitor<'_>,
        check: impl FnOnce(&Self) -> Result<(), E>,
    ) -> Result<Self, E> {
        Self::open_in(&Arc::new(Directory::open(dir)?), Flush::Synced, visit, check)
    }

    /// Refuses a store with any damage that opening finds.
    pub(super) fn open_intact(directory: &Arc<Directory>, flush: Flush) -> Result<Self, StoreError> {
        Self::open_in(directory, flush, &mut |_, _| {}, |store| store.damage().map_or(Ok(()), Err))
    }

    /// Removes the segments that were unreadable when the store was opened. Nothing that is retained may be in them.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub(crate) fn forget_unreadable(&self) -> Result<(), StoreError> {
        let mut writer = self.write()?;
        let update = self.segments().without_unreadable();
        writer.leftovers.extend(&update.forgotten);
        self.complete(&mut writer, update, SledChanges::new())?;
        writer.leftovers.drain(..).try_for_each(|number| self.inner.directory.remove_segment(number))
    }

    fn open_in<E: From<StoreError>>(
        directory: &Arc<Directory>,
        flush: Flush,
        visit: Visitor<'_>,
        check: impl FnOnce(&Self) -> Result<(), E>,
    ) -> Result<Self, E> {
        let Some(generation) = directory.newest()? else { return Ok(Self::create(Arc::clone(directory), flush)?) };
        let dir = directory.database_path(generation);
        let is_small = dir.join("db").metadata().is_ok_and(|metadata| metadata.len() <= COPIED_BYTES_MAX);
        let staging = directory.reset_staging()?;
        let original = is_small.then(|| FilesCopy::make(&dir, staging).ok()).flatten();
        let checked = Self::read(directory, generation, flush, visit).map_err(E::from);
        let checked = checked.and_then(|(store, found)| check(&store).map(|()| (store, found)));
        if let Some(Err(error)) = original.filter(|_| checked.is_err()).map(|original| original.put_back(&dir)) {
            warn!(error = &error as &dyn std::error::Error, "can't undo what sled has written to {}", dir.display());
        }
        let (store, found) = checked?;
        Ok(store.tidy(generation, &found)?)
    }

    fn create(directory: Arc<Directory>, flush: Flush) -> Result<Self, StoreError> {
        if !Directory::is_blank(directory.path()) {
            return Err(directory.damaged("it has segments, but its database `state-<n>` is missing".to_owned()));
        }
        let mut database = Database::create(&directory.reset_staging()?, flush)?;
        directory.install(database.dir(), 1)?;
        database.moved_to(directory.database_path(1));
        directory.other_segments(&[])?;
        Ok(Self::new(database, Segments::default(), 1, directory))
    }

    fn read(
        directory: &Arc<Directory>,
        generation: u64,
        flush: Flush,
        visit: Visitor<'_>,
    ) -> Result<(Self, Found), StoreError> {
        let (database, found) = Database::open(&directory.database_path(generation), flush, visit)?;
        let named: Vec<u64> = found.manifest.iter().map(|(number, _)| *number).collect();
        let leftovers = directory.other_segments(&named)?;
        let segments = Segments::open(directory, &found.manifest)?;
        segments.verify_newest()?;
        let store = Self::new(database, segments, generation, Arc::clone(directory));
        let mut writer = store.write()?;
        (writer.leftovers, writer.is_reopened) = (leftovers, true);
        drop(writer);
        Ok((store, found))
    }

    /// Removes what a crash has left, and converts a store of version 1.
    fn tidy(self, generation: u64, found: &Found) -> Result<Self, StoreError> {
        match self.unreadable() {
            Some(_) => self.adopt_leftovers()?,
            None => self.forget_unreadable()?,
        }
        self.inner.directory.remove_temporary()?;
        self.finish_conversion(generation)?;
        self.inner.directory.remove_leftovers(generation)?;
        if found.unconverted.keys.is_empty() { Ok(self) } else { self.convert(&found.unconverted) }
    }

    /// A commit that sled has lost may have moved the rows of an unreadable segment to a leftover. Takes them back from there.
    /// Leftovers that can't be read stay.
    fn adopt_leftovers(&self) -> Result<(), StoreError> {
        let (directory, mut leftovers) = (&self.inner.directory, std::mem::take(&mut self.write()?.leftovers));
        // Oldest first: a later copy of a row may have lost more of its beginning.
        leftovers.sort_unstable();
        for number in leftovers {
            let Some((segment, table)) = Segment::find(directory, number)? else {
                self.write()?.leftovers.push(number);
                continue;
            };
            let mut lacking = Vec::new();
            for (row, TableEntry { key, .. }) in table.entries() {
                if let Some(value) = ignore_damage(segment.read(row, &key))? {
                    lacking.extend(self.lacking_part(key, value)?);
                }
            }
            self.commit(lacking)?;
            if segment.damage().is_any() {
                self.write()?.leftovers.push(number);
            } else {
                directory.remove_segment(number)?;
            }
        }
        Ok(())
    }

    /// What the store retains of a row, unless it has that in another one. Rows of later checkpoints are in the log.
    fn lacking_part(&self, key: PackedKey, value: Vec<u8>) -> Result<Option<Change>, StoreError> {
        let topic = self.get(&eviction::topic_key(&key))?.filter(|topic| eviction::is_before_end(&key, topic));
        let retained = topic.and_then(|topic| eviction::trim(key, value, &eviction::boundary(&key, &topic)?));
        let Some((key, value)) = retained else { return Ok(None) };
        let ends_earlier = |(first, value)| eviction::trim(first, value, &key).is_none();
        let is_lacking = ignore_damage(self.packed_row(&key))?.is_some_and(|before| before.is_none_or(ends_earlier));
        Ok(is_lacking.then(|| Change::Put { key: key.to_vec(), value }))
    }
}
