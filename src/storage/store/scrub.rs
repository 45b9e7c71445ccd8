//! Finds damage before a reader or a restart does, and lists the rows to repair.

use super::index::Place;
use super::key::Key;
use super::segments::{RowRef, Segments, Usage};
use super::{Store, StoreError, bulk, layout};
use crate::state::rows::PackedKey;

/// Opening verifies the newest segments up to this size: all of a small store, and what a crash is most likely to have hit.
const VERIFIED_AT_OPEN_BYTES: u64 = 64 * 1024 * 1024;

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
        Ok(Some(Scrubbed { segment: usage.segment.number(), bytes: usage.live_disk_bytes() }))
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

    /// Reads the newest segments of numbered rows, up to this size. Rewrites those whose rows are all intact in one of their files.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub(crate) fn scrub_numbered(&self, mut bytes: u64) -> Result<(), StoreError> {
        let numbered = |usage: &&Usage| usage.segment.is_numbered();
        let numbers: Vec<_> =
            self.segments().all().rev().filter(numbered).map(|usage| usage.segment.number()).collect();
        for number in numbers {
            let mut writer = self.write()?;
            let Some(usage) = self.segments().by_number(number).filter(|_| bytes > 0).cloned() else { continue };
            bytes = bytes.saturating_sub(usage.segment.file_bytes());
            self.read_whole(&usage)?;
            if usage.segment.damage().is_hidden() && !usage.has_damaged_rows() {
                self.rewrite(&mut writer, &[usage])?;
            }
        }
        Ok(())
    }

    /// The keys of at most `limit` numbered rows that a reader or a scrub has found damaged.
    pub(crate) fn damaged_numbered_rows(&self, limit: usize) -> Vec<Vec<u8>> {
        let segments = self.segments();
        let rows = segments.all().filter(|usage| usage.segment.is_numbered()).flat_map(Usage::damaged_rows);
        rows.take(limit).map(|row| row.key.to_vec()).collect()
    }

    /// What the files have in the place of a damaged numbered row's value. Nothing if it may yet be read.
    pub(crate) fn remains(&self, key: &[u8]) -> Vec<Vec<u8>> {
        let row = Key::of(key).filter(Key::is_numbered).and_then(|key| self.segments().get(key));
        row.map(|row| row.segment.remains(row.row, row.key)).unwrap_or_default()
    }

    /// The packed rows that a reader or a scrub has found damaged, at most `limit` chosen at random, so that
    /// those that can't be repaired hide no others. Committing another value repairs one.
    pub(crate) fn damaged_rows(&self, limit: usize) -> Vec<DamagedRow> {
        let segments = self.segments();
        let with_next = |row: RowRef| {
            let later = layout::key_after(&row.key)..layout::all_keys().end;
            DamagedRow {
                key: row.key.0,
                next: segments.index.range(&later).next().map(|(key, _)| key.0),
                bytes: row.bytes(),
            }
        };
        let rows = segments.all().filter(|usage| !usage.segment.is_numbered()).flat_map(Usage::damaged_rows);
        fastrand::choose_multiple(rows, limit).into_iter().map(with_next).collect()
    }

    /// Why some rows can't be read, if there are any.
    pub(crate) fn damage(&self) -> Option<StoreError> {
        let error = |usage: &Usage| usage.segment.damaged("has rows that can't be read");
        let damaged = self.segments().all().find(|usage| usage.has_damaged_rows()).map(error);
        damaged.or_else(|| self.unreadable())
    }

    /// Why a whole segment could not be read when the store was opened. It is not even known which rows it has.
    pub(crate) fn unreadable(&self) -> Option<StoreError> {
        self.segments().unreadable.first().map(|segment| self.inner.directory.damaged(segment.why.clone()))
    }

    fn read_whole(&self, usage: &Usage) -> Result<(), StoreError> {
        usage.segment.evict_from_cache();
        verify(rows_in_table(usage)?.unwrap_or_else(|| self.segments().rows_in_index(usage)))?;
        usage.segment.damage().is_new = false;
        usage.segment.compare_files()
    }
}

impl Segments {
    /// The living rows of a segment, even if its table is damaged.
    pub(super) fn live_rows(&self, usage: &Usage) -> Result<Vec<RowRef>, StoreError> {
        Ok(rows_in_table(usage)?.unwrap_or_else(|| self.rows_in_index(usage)))
    }

    /// Notes the damage in the newest segments of packed rows. A start reads the numbered ones anyway.
    pub(super) fn verify_newest(&self) -> Result<(), StoreError> {
        let mut bytes = 0;
        for usage in self.all().rev().filter(|usage| !usage.segment.is_numbered()) {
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
        let is_here = |(_, place): &(Key, Place)| place.segment() == usage.segment.number();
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
