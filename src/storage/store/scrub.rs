//! Finds damage before a reader or a restart does, and lists the rows to repair.

use super::index::RowLocation;
use super::key::Key;
use super::segments::{RowRef, SegmentUsage, Segments};
use super::{Store, StoreError, bulk, layout};
use crate::state::rows::PackedKey;

/// How many bytes of the newest segments are verified when the store is opened. This covers all of a small store, and
/// the segments that a crash is most likely to have damaged.
const VERIFIED_AT_OPEN_BYTES: u64 = 64 * 1024 * 1024;

/// The result of checking one segment for damage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScrubbedSegment {
    /// The number of the segment that was checked. The scrub continues with the following segment.
    pub(crate) segment: u64,
    pub(crate) bytes: u64,
}

/// A packed row that can't be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DamagedRow {
    pub(crate) key: PackedKey,
    /// The key of the next packed row, which bounds the range of messages that the damaged row can have held.
    pub(crate) next: Option<PackedKey>,
    pub(crate) bytes: u64,
}

impl Store {
    /// Reads the first segment whose number is greater than `after`, and records any damage in it. Returns `None` if
    /// there is no such segment.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub(crate) fn scrub(&self, after: u64) -> Result<Option<ScrubbedSegment>, StoreError> {
        let Some(usage) = self.segments().after(after).cloned() else { return Ok(None) };
        self.scan_segment(&usage)?;
        Ok(Some(ScrubbedSegment { segment: usage.segment.number(), bytes: usage.live_disk_bytes() }))
    }

    /// Rescans each segment in which a reader has found new damage, or whose damage seems to have disappeared, so that
    /// the state of all of its rows is known at once. Returns whether there was new damage.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub(crate) fn rescan_damaged_segments(&self) -> Result<bool, StoreError> {
        let damaged: Vec<_> = self.segments().all().filter(|usage| usage.has_damaged_rows()).cloned().collect();
        let has_new = damaged.iter().any(|usage| usage.segment.damage().needs_rescan);

        for usage in damaged {
            let needs_rescan = usage.segment.damage().needs_rescan;
            if needs_rescan || usage.damaged_rows().first().is_some_and(|row| row.read().is_ok()) {
                self.scan_segment(&usage)?;
            }
        }
        Ok(has_new)
    }

    /// Scrubs about `bytes` of the newest metadata segments. Rewrites each damaged segment whose live rows can all
    /// still be read from one of its two files.
    pub(crate) fn scrub_metadata(&self, mut bytes: u64) -> Result<(), StoreError> {
        let is_metadata = |usage: &&SegmentUsage| usage.segment.is_metadata();
        let numbers: Vec<_> =
            self.segments().all().rev().filter(is_metadata).map(|usage| usage.segment.number()).collect();

        for number in numbers {
            let mut writer = self.lock_writer()?;
            if bytes == 0 {
                break;
            }
            let Some(usage) = self.segments().by_number(number).cloned() else { continue };
            bytes = bytes.saturating_sub(usage.segment.file_bytes());

            self.scan_segment(&usage)?;
            if usage.segment.damage().is_hidden_by_redundancy() && !usage.has_damaged_rows() {
                self.rewrite(&mut writer, &[usage])?;
            }
        }
        Ok(())
    }

    /// The keys of at most `limit` metadata rows that a reader or a scrub has found damaged.
    pub(crate) fn damaged_metadata_rows(&self, limit: usize) -> Vec<Vec<u8>> {
        let segments = self.segments();
        let rows = segments.all().filter(|usage| usage.segment.is_metadata()).flat_map(SegmentUsage::damaged_rows);
        rows.take(limit).map(|row| row.key.to_vec()).collect()
    }

    /// Returns the corrupt value of a damaged metadata row from each of its files. The result is empty if a later read
    /// of the row may still succeed.
    pub(crate) fn corrupt_values(&self, key: &[u8]) -> Vec<Vec<u8>> {
        let row = Key::parse(key).filter(Key::is_metadata).and_then(|key| self.segments().get(key));
        row.map(|row| row.segment.corrupt_values(row.row, row.key)).unwrap_or_default()
    }

    /// Returns at most `limit` of the packed rows that a reader or a scrub has found damaged. They are chosen at
    /// random, so that unrepairable rows don't starve the others. Committing a new value for a row repairs it.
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

        let rows = segments.all().filter(|usage| !usage.segment.is_metadata()).flat_map(SegmentUsage::damaged_rows);
        fastrand::choose_multiple(rows, limit).into_iter().map(with_next).collect()
    }

    /// Returns an error that describes the damage, if any live row is known to be unreadable.
    pub(crate) fn damage(&self) -> Option<StoreError> {
        let error = |usage: &SegmentUsage| usage.segment.damaged("has rows that can't be read");
        let damaged = self.segments().all().find(|usage| usage.has_damaged_rows()).map(error);
        damaged.or_else(|| self.unreadable_segment_error())
    }

    /// Returns an error if a whole segment was unreadable when the store was opened. The keys of that segment's rows
    /// are unknown.
    pub(crate) fn unreadable_segment_error(&self) -> Option<StoreError> {
        self.segments().unreadable.first().map(|segment| self.inner.directory.damaged(segment.why.clone()))
    }

    /// Reads all live rows of a segment, from the disk if possible, and compares the segment with its copy.
    fn scan_segment(&self, usage: &SegmentUsage) -> Result<(), StoreError> {
        usage.segment.evict_from_cache();
        let rows = rows_in_table(usage)?.unwrap_or_else(|| self.segments().rows_in_index(usage));
        verify(rows)?;

        usage.segment.damage().needs_rescan = false;
        usage.segment.compare_files()
    }
}

impl Segments {
    /// Lists the live rows of a segment, even if its table of contents is damaged.
    pub(super) fn live_rows(&self, usage: &SegmentUsage) -> Result<Vec<RowRef>, StoreError> {
        Ok(rows_in_table(usage)?.unwrap_or_else(|| self.rows_in_index(usage)))
    }

    /// Reads the newest segments of packed rows, and records any damage. Metadata segments are skipped, because a
    /// starting node reads them anyway.
    pub(super) fn verify_newest(&self) -> Result<(), StoreError> {
        let mut bytes = 0;
        for usage in self.all().rev().filter(|usage| !usage.segment.is_metadata()) {
            if bytes >= VERIFIED_AT_OPEN_BYTES {
                break;
            }
            bytes += usage.live_bytes;
            verify(self.live_rows(usage)?)?;
        }
        Ok(())
    }

    /// Finds a segment's live rows by scanning the whole index.
    fn rows_in_index(&self, usage: &SegmentUsage) -> Vec<RowRef> {
        let is_here = |(_, location): &(Key, RowLocation)| location.segment() == usage.segment.number();
        self.index.all().filter(is_here).map(|found| self.row(found)).collect()
    }
}

/// Reads rows and discards the values. A failed read records the damage in the row's segment.
fn verify(rows: Vec<RowRef>) -> Result<(), StoreError> {
    bulk::read(rows).try_for_each(|(_, value)| ignore_damage(value).map(drop))
}

/// Lists a segment's live rows from its table of contents. Returns `None` if the table is damaged.
fn rows_in_table(usage: &SegmentUsage) -> Result<Option<Vec<RowRef>>, StoreError> {
    let Some(table) = ignore_damage(usage.segment.read_table())? else { return Ok(None) };
    let alive = table.entries().filter(|(row, _)| usage.is_live(*row));
    Ok(Some(alive.map(|(row, entry)| usage.row(entry.key, row)).collect()))
}

/// Turns a [`StoreError::Damaged`] into `None`. The failed read has already recorded the damage in its segment.
pub(super) fn ignore_damage<T>(read: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match read {
        Err(StoreError::Damaged { .. }) => Ok(None),
        read => read.map(Some),
    }
}
