//! Finds damage before a reader or a restart does, and lists the rows to repair.

use std::io;
use std::sync::PoisonError;

use super::database::{Database, FilesCopy, Flush};
use super::index::Place;
use super::segment::is_bad_sector;
use super::segments::{RowRef, Segments, Usage};
use super::{Store, StoreError, bulk, layout};
use crate::state::rows::PackedKey;

/// Opening verifies the newest segments up to this size: all of a small store, and what a crash is most likely to have hit.
const VERIFIED_AT_OPEN_BYTES: u64 = 64 * 1024 * 1024;

/// Larger files of sled take seconds to scrub.
const QUICKLY_SCRUBBED_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// When sled's files are scrubbed. Large ones are scrubbed only regularly.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ScrubOccasion {
    Regular,
    /// The first one after opening. sled can open a damaged file whole, and then append where it won't look again.
    Commit,
    /// While memory still has all rows.
    Stop,
}

/// One step of a scrub.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scrubbed {
    /// Where the next step goes on.
    pub(crate) segment: u64,
    pub(crate) bytes: u64,
}

/// A packed row that can't be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DamagedRow {
    pub(crate) key: PackedKey,
    /// The key of the next packed row.
    pub(crate) next: Option<PackedKey>,
    pub(crate) bytes: u64,
}

impl Store {
    /// Reads the oldest segment after the one with this number, and notes its damage. `None` if there is none.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub(crate) fn scrub(&self, after: u64) -> Result<Option<Scrubbed>, StoreError> {
        let Some(usage) = self.segments().after(after).cloned() else { return Ok(None) };
        self.read_whole(&usage)?;
        Ok(Some(Scrubbed { segment: usage.segment.number(), bytes: usage.live_bytes }))
    }

    /// Reads each segment whole in which a reader has found damage, or whose damage seems to be gone, so that it is known for all
    /// its rows at once. Returns whether there was new damage.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub(crate) fn assess_damage(&self) -> Result<bool, StoreError> {
        let damaged: Vec<_> = self.segments().all().filter(|usage| usage.has_damaged_rows()).cloned().collect();
        let has_new = damaged.iter().any(|usage| usage.segment.damage().is_new);
        for usage in damaged {
            let is_new = usage.segment.damage().is_new;
            if is_new || usage.damaged_rows().first().is_some_and(|row| row.read().is_ok()) {
                self.read_whole(&usage)?;
            }
        }
        Ok(has_new)
    }

    /// Opens a copy of sled's files, as a restart would, and notes if it lacks anything. sled itself would answer from its cache.
    /// Commits wait for the copying. Does nothing if there is no room.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::Replaced`].
    pub(crate) fn scrub_database(&self, occasion: ScrubOccasion) -> Result<(), StoreError> {
        let mut writer = self.write()?;
        let is_small = || self.database().file_bytes().is_ok_and(|bytes| bytes <= QUICKLY_SCRUBBED_BYTES_MAX);
        let is_wanted = match occasion {
            ScrubOccasion::Regular => true,
            ScrubOccasion::Commit => std::mem::take(&mut writer.is_reopened) && is_small(),
            ScrubOccasion::Stop => is_small(),
        };
        if !is_wanted {
            return Ok(());
        }
        let (dir, expected) = (self.database().dir().to_owned(), self.database().checksum());
        let copy = FilesCopy::read_from_disk(&dir, self.inner.directory.temporary_path());
        drop(writer);
        let found = match copy {
            Ok(copy) => ignore_damage(Database::open(copy.dir(), Flush::SledOnly, &mut |_, _| {}))?
                .map(|(copy, _)| copy.checksum()),
            Err(error) if error.kind() == io::ErrorKind::StorageFull => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_bad_sector(&error) => None,
            Err(error) => return Err(StoreError::io("cannot copy", &dir)(error)),
        };
        if found != Some(expected) {
            self.set_database_damage(Some(format!("{} lacks some of its rows", dir.display())));
        }
        Ok(())
    }

    /// What is wrong with sled's files, if that is known.
    pub(crate) fn database_damage(&self) -> Option<StoreError> {
        let what = self.inner.database_damage.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Some(self.inner.directory.damaged(what?))
    }

    pub(super) fn set_database_damage(&self, what: Option<String>) {
        *self.inner.database_damage.lock().unwrap_or_else(PoisonError::into_inner) = what;
    }

    /// For the errors of reading sled.
    pub(super) fn note_database_damage(&self, error: &StoreError) {
        if let StoreError::Damaged { what, .. } = error {
            self.set_database_damage(Some(what.clone()));
        }
    }

    /// The rows that a reader or a scrub has found damaged, at most `limit` chosen at random, so that
    /// those that can't be repaired hide no others. Committing another value repairs one.
    pub(crate) fn damaged_rows(&self, limit: usize) -> Vec<DamagedRow> {
        let segments = self.segments();
        let with_next = |row: RowRef| {
            let later = layout::key_after(&row.key)..layout::all_keys().end;
            DamagedRow {
                key: row.key,
                next: segments.index.range(&later).next().map(|(key, _)| key),
                bytes: row.bytes(),
            }
        };
        fastrand::choose_multiple(segments.all().flat_map(Usage::damaged_rows), limit)
            .into_iter()
            .map(with_next)
            .collect()
    }

    /// Why some packed rows can't be read, if there are any.
    pub(crate) fn damage(&self) -> Option<StoreError> {
        let damaged = self.segments().all().find(|usage| usage.has_damaged_rows()).map(|usage| usage.segment.damaged());
        damaged.or_else(|| self.unreadable())
    }

    /// Why a whole segment could not be read when the store was opened. It is not even known which rows it has.
    pub(crate) fn unreadable(&self) -> Option<StoreError> {
        self.segments().unreadable.first().map(|segment| self.inner.directory.damaged(segment.why.clone()))
    }

    /// Calls `each` with every packed row that isn't damaged, sorted by key. Commits wait.
    ///
    /// # Errors
    /// Those of `each`, or `failed` of [`StoreError::Io`].
    pub(crate) fn for_each_intact_row<E>(
        &self,
        failed: impl Fn(StoreError) -> E,
        mut each: impl FnMut(&PackedKey, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        bulk::read(self.segments().range(&layout::all_keys())).try_for_each(|(key, value)| {
            ignore_damage(value).map_err(&failed)?.map_or(Ok(()), |value| each(&key, &value))
        })
    }

    fn read_whole(&self, usage: &Usage) -> Result<(), StoreError> {
        usage.segment.evict_from_cache();
        verify(rows_in_table(usage)?.unwrap_or_else(|| self.segments().rows_in_index(usage)))?;
        usage.segment.damage().is_new = false;
        Ok(())
    }
}

impl Segments {
    /// The living rows of a segment, even if its table is damaged.
    pub(super) fn live_rows(&self, usage: &Usage) -> Result<Vec<RowRef>, StoreError> {
        Ok(rows_in_table(usage)?.unwrap_or_else(|| self.rows_in_index(usage)))
    }

    /// Notes the damage in the newest segments.
    pub(super) fn verify_newest(&self) -> Result<(), StoreError> {
        let mut bytes = 0;
        for usage in self.all().rev() {
            if bytes >= VERIFIED_AT_OPEN_BYTES {
                break;
            }
            bytes += usage.live_bytes;
            verify(self.live_rows(usage)?)?;
        }
        Ok(())
    }

    /// Goes through the whole index.
    fn rows_in_index(&self, usage: &Usage) -> Vec<RowRef> {
        let is_here = |(_, place): &(PackedKey, Place)| place.segment() == usage.segment.number();
        self.index.all().filter(is_here).map(|found| self.row(found)).collect()
    }
}

/// Reads rows, so that their segments note the damage.
fn verify(rows: Vec<RowRef>) -> Result<(), StoreError> {
    bulk::read(rows).try_for_each(|(_, value)| ignore_damage(value).map(drop))
}

/// `None` if the table is damaged.
fn rows_in_table(usage: &Usage) -> Result<Option<Vec<RowRef>>, StoreError> {
    let Some(table) = ignore_damage(usage.segment.read_table())? else { return Ok(None) };
    let alive = table.entries().filter(|(row, _)| usage.is_alive(*row));
    Ok(Some(alive.map(|(row, entry)| usage.row(entry.key, row)).collect()))
}

/// The segment has noted it.
pub(super) fn ignore_damage<T>(read: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match read {
        Err(StoreError::Damaged { .. }) => Ok(None),
        read => read.map(Some),
    }
}
