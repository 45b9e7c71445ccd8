//! Compaction: rewrites segments without their deleted data, a bounded amount at a time. *Reclaiming* frees disk space
//! when that is worth the copying. *Sweeping* erases data that was deleted long ago, regardless of the cost.

use std::time::Instant;

use tracing::{debug, info};

use super::commit::{WriteState, Writer};
use super::database::{BATCH_RESERVATION_BYTES_MIN, SledChanges};
use super::segment::{ROWS_MAX, SEGMENT_BYTES_MAX};
use super::segments::{RowRef, SegmentUsage, Segments, Update, UpdateBuilder};
use super::trim::EvictionBoundaries;
use super::{Store, StoreError, bulk};

/// Sets how much deleted data is tolerated before compaction while the disk has plenty of space: the live bytes divided
/// by this number, plus one full segment. At worst, four bytes are then copied to free one.
const LIVE_BYTES_PER_TOLERATED_DEAD_BYTE: u64 = 4;

/// The most bytes that compaction copies for each byte that it frees, however little space is left.
const BYTES_COPIED_PER_FREED_BYTE_MAX: u64 = 256;

/// The number of small segments of one kind (packed or metadata) above which the smaller half is merged. Each
/// checkpoint of a quiet node adds small segments.
const SMALL_SEGMENTS_MAX: usize = 32;

/// The disk space that a compaction step leaves free for sled and the log, up to half of the free space.
const HEADROOM_BYTES: u64 = 4 * 1024 * 1024;

/// The disk space that deleted data still occupies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeadBytes {
    /// The deleted bytes in segments that compaction can rewrite.
    pub(crate) reclaimable: u64,
    /// The deleted bytes that can't be freed yet, because a backup or a snapshot is reading their segments.
    pub(crate) pinned_by_exports: u64,
}

impl Store {
    /// Runs one compaction step to free space. `spare_bytes` is how much can still be written: the lower it is, the
    /// less deleted data is tolerated. Returns `false` if there was nothing to do, or no room to do it.
    pub(crate) fn reclaim(&self, free_bytes: u64, spare_bytes: u64) -> Result<bool, StoreError> {
        let mut writer = self.lock_writer()?;

        let segments = self.segments();
        // Live rows may contain evicted messages, whose space compaction could free. Measuring them requires reading
        // the rows, so it is done here only when space is short.
        let unmeasured = if spare_bytes < SEGMENT_BYTES_MAX {
            rewritable_segments(&segments, free_bytes).find(|usage| usage.evicted_bytes.is_none())
        } else {
            None
        };
        let chosen = choose_segments(&segments, free_bytes, spare_bytes, self.inner.directory.segment_bytes);
        // Clone only after choosing: `choose_segments` skips a segment that has a second reference, because it assumes
        // that a reader is using it.
        let unmeasured = unmeasured.cloned();
        drop(segments);

        if !chosen.is_empty() {
            return self.rewrite(&mut writer, &chosen);
        }

        let Some(usage) = unmeasured else { return Ok(false) };
        self.measure_evicted_bytes(&usage)?;
        Ok(true)
    }

    /// Runs one compaction step to erase data that was deleted before the time `before`. Returns roughly how many bytes
    /// the step has read, or `None` if it could do nothing.
    pub(crate) fn sweep(&self, before: Instant, free_bytes: u64) -> Result<Option<u64>, StoreError> {
        let mut writer = self.lock_writer()?;
        let segments = self.segments();
        let is_due = |usage: &&SegmentUsage| usage.unswept_since.is_some_and(|since| since < before);
        let mut due: Vec<_> = rewritable_segments(&segments, free_bytes).filter(is_due).collect();
        due.sort_by_key(|usage| usage.unswept_since);

        // A segment without deleted rows needs a rewrite only if its live rows contain evicted messages or idempotency
        // keys, so measure those first.
        if let Some(&oldest) = due.first()
            && oldest.dead_bytes() == 0
        {
            let usage = oldest.clone();
            drop(segments);
            self.measure_evicted_bytes(&usage)?;
            return Ok(Some(usage.live_disk_bytes() - usage.live_bytes));
        }

        due.retain(|usage| usage.dead_bytes() > 0);
        let chosen = take_segments_that_fit(&due, write_budget(free_bytes).min(self.inner.directory.segment_bytes));
        drop(segments);
        if chosen.is_empty() {
            return Ok(None);
        }

        let bytes = chosen.iter().map(|usage| usage.live_bytes).sum();
        let is_rewritten = self.rewrite(&mut writer, &chosen)?;
        Ok(is_rewritten.then_some(bytes))
    }

    /// The time up to which all deleted data has been erased from the segment files, or `None` if they hold no deleted
    /// data.
    pub(crate) fn unswept_since(&self) -> Option<Instant> {
        // The segments are locked first, so that a commit can't retire a segment between the two reads.
        let segments = self.segments();
        let retired = self.inner.directory.retired_segments().values().map(|retired| retired.unswept_since).min();
        let unreadable = segments.unreadable.iter().map(|segment| segment.since);
        segments.all().filter_map(|usage| usage.unswept_since).chain(unreadable).chain(retired).min()
    }

    /// Whether a backup or a snapshot is keeping any segment from being rewritten or deleted.
    pub(crate) fn is_pinned_by_export(&self) -> bool {
        let has_retired = !self.inner.directory.retired_segments().is_empty();
        has_retired || self.segments().all().any(SegmentUsage::has_readers)
    }

    /// Sums the disk space that deleted data still occupies. Does no I/O.
    pub(crate) fn dead_bytes(&self) -> DeadBytes {
        let retired: u64 = self.inner.directory.retired_segments().values().map(|retired| retired.bytes).sum();
        let segments = self.segments();
        let dead = |has_readers| -> u64 {
            segments.all().filter(|usage| usage.has_readers() == has_readers).map(SegmentUsage::dead_bytes).sum()
        };
        DeadBytes { reclaimable: dead(false), pinned_by_exports: retired + dead(true) }
    }

    /// Moves the retained data of the `chosen` segments to new segments. Returns `false` if the disk is too full.
    pub(super) fn rewrite(&self, writer: &mut Writer, chosen: &[SegmentUsage]) -> Result<bool, StoreError> {
        debug!(segments = chosen.len(), "rewriting segments");
        let reserved = self.database(writer).and_then(|database| database.reserve(BATCH_RESERVATION_BYTES_MIN));
        let copied = reserved.and_then(|()| self.copy_retained(chosen));
        match copied.and_then(|update| self.commit_update(writer, update, &SledChanges::new())) {
            Err(error) if error.is_disk_full() && writer.state == WriteState::Open => return Ok(false),
            committed => committed?,
        }

        for usage in chosen.iter().filter(|usage| usage.segment.damage().is_hidden_by_redundancy()) {
            info!(error = &usage.segment.damaged("was damaged") as &dyn std::error::Error, "repaired the store");
        }
        Ok(true)
    }

    fn copy_retained(&self, chosen: &[SegmentUsage]) -> Result<Update, StoreError> {
        let segments = self.segments();
        let mut rows = Vec::new();
        for usage in chosen {
            rows.extend(segments.live_rows(usage)?);
        }
        rows.sort_by_key(|row| row.key);

        let boundaries = EvictionBoundaries::for_rows(&rows, &segments)?;
        let mut builder = UpdateBuilder::new(&segments, &self.inner.directory);
        for (old, value) in bulk::read(rows) {
            // Removing a row's evicted messages may empty the row or change its key. In both cases, the old key must be
            // deleted.
            let retained = boundaries.trim(old, value?);
            if retained.as_ref().is_none_or(|(key, _)| *key != old) {
                builder.delete(old);
            }
            if let Some((key, value)) = retained {
                builder.put(key, &value)?;
            }
        }
        builder.finish()
    }

    /// Measures and saves the size of the evicted messages and idempotency keys that a segment's live rows still
    /// contain. It skips the packed rows that have none. The caller must hold the writer lock.
    fn measure_evicted_bytes(&self, usage: &SegmentUsage) -> Result<(), StoreError> {
        let mut rows = self.segments().live_rows(usage)?;
        let boundaries = EvictionBoundaries::for_rows(&rows, &self.segments())?;

        rows.retain(|row| boundaries.first_retained_key_after(&row.key.0).is_some());
        let sizes: Vec<u64> = rows.iter().map(RowRef::bytes).collect();

        let mut bytes = 0;
        for ((key, value), size) in bulk::read(rows).zip(sizes) {
            let retained = boundaries.trim(key, value?);
            bytes += size.saturating_sub(retained.map_or(0, |(_, value)| value.len() as u64));
        }

        self.inner.contents.write().segments.set_evicted_bytes(usage.segment.number(), bytes);
        Ok(())
    }
}

/// Chooses the segments for the next compaction step. Damaged segments whose live rows are all readable come first,
/// then segments with much deleted data, and then small segments to merge.
fn choose_segments(segments: &Segments, free_bytes: u64, spare_bytes: u64, segment_bytes: u64) -> Vec<SegmentUsage> {
    let live: u64 = segments.all().map(SegmentUsage::live_disk_bytes).sum();
    let dead: u64 = segments.all().map(SegmentUsage::dead_bytes).sum();
    let candidates = || rewritable_segments(segments, free_bytes);

    let mut wanted: Vec<_> = candidates().filter(|usage| usage.segment.damage().has_any()).collect();

    let tolerated = (SEGMENT_BYTES_MAX + live / LIVE_BYTES_PER_TOLERATED_DEAD_BYTE).min(spare_bytes / 2);
    if dead > tolerated && wanted.is_empty() {
        // Take the segments whose own ratio of deleted to live bytes exceeds the tolerated ratio, worst first.
        let divisor =
            (live / tolerated.max(1)).clamp(LIVE_BYTES_PER_TOLERATED_DEAD_BYTE, BYTES_COPIED_PER_FREED_BYTE_MAX);
        wanted.extend(candidates().filter(|usage| usage.dead_bytes() > usage.live_disk_bytes() / divisor));
        wanted.sort_by_key(|usage| {
            std::cmp::Reverse(usage.dead_bytes() * 1_000 / (usage.dead_bytes() + usage.live_disk_bytes()))
        });
    }

    let step_bytes = write_budget(free_bytes).min(segment_bytes);
    let mergeable = |is_metadata: bool| {
        let is_small =
            |usage: &&SegmentUsage| usage.live_disk_bytes() < segment_bytes / 4 && usage.live_rows < ROWS_MAX / 4;
        let mut small: Vec<_> =
            candidates().filter(is_small).filter(|usage| usage.segment.is_metadata() == is_metadata).collect();
        small.sort_by_key(|usage| usage.live_bytes);
        let fit = count_segments_that_fit(&small, step_bytes).min(small.len() / 2);
        if small.len() <= SMALL_SEGMENTS_MAX || fit <= 1 {
            return None;
        }
        small.truncate(fit);
        Some(small)
    };
    if wanted.is_empty() {
        wanted = mergeable(false).or_else(|| mergeable(true)).unwrap_or_default();
    }

    take_segments_that_fit(&wanted, step_bytes)
}

/// The segments that can be rewritten now: a copy of their live rows fits on the disk, none of those rows is damaged,
/// and no reader such as an export would keep the old file.
fn rewritable_segments(segments: &Segments, free_bytes: u64) -> impl Iterator<Item = &SegmentUsage> {
    let fits = move |usage: &SegmentUsage| usage.live_disk_bytes() <= write_budget(free_bytes);
    segments.all().filter(move |usage| fits(usage) && !usage.has_readers() && !usage.has_damaged_rows())
}

/// The number of bytes that one compaction step may write.
fn write_budget(free_bytes: u64) -> u64 {
    free_bytes - (free_bytes / 2).min(HEADROOM_BYTES)
}

/// Selects the segments to compact together: as many from the start of `wanted` as fit into a new segment of `bytes`,
/// but at least one.
fn take_segments_that_fit(wanted: &[&SegmentUsage], bytes: u64) -> Vec<SegmentUsage> {
    wanted.iter().take(count_segments_that_fit(wanted, bytes).max(1)).copied().cloned().collect()
}

/// Counts how many of the leading `segments` have live rows that together fit into one new segment of `bytes_max`.
fn count_segments_that_fit(segments: &[&SegmentUsage], bytes_max: u64) -> usize {
    let mut bytes = 0;
    let mut rows = 0;
    for (count, usage) in segments.iter().enumerate() {
        bytes += usage.live_disk_bytes();
        rows += usage.live_rows;
        if bytes > bytes_max || rows > ROWS_MAX {
            return count;
        }
    }
    segments.len()
}
