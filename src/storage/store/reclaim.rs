//! Rewrites segments without what was deleted from them, a bounded amount at a time: to *reclaim* space when that is worth the
//! copying, and to *sweep* out what has been deleted for long, whatever it costs.

use std::time::Instant;

use tracing::{debug, info};

use super::commit::{WriteState, Writer};
use super::database::{BATCH_BYTES_MIN, SledChanges};
use super::segment::{BYTES_MAX, ROWS_MAX};
use super::segments::{Edit, Segments, Update, Usage};
use super::trim::Boundaries;
use super::{Store, StoreError, bulk};

/// With plenty of space, dead rows may take a segment and this fraction of the living ones. At worst, four bytes are then copied
/// to free one.
const DEAD_SHARE_DIVISOR: u64 = 4;

/// However little space is left, no more than this many bytes are copied to free one.
const COPIED_PER_FREED_MAX: u64 = 256;

/// Each checkpoint of a quiet node adds small segments. Beyond this many of one kind, the smaller half is merged.
const SMALL_SEGMENTS_MAX: usize = 32;

/// What a step leaves free for sled and the log, unless that is more than half.
const SLACK_BYTES: u64 = 4 * 1024 * 1024;

/// The disk space of what was deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeadBytes {
    /// In segments that can be rewritten.
    pub(crate) mixed: u64,
    /// In segments that a backup or a snapshot reads.
    pub(crate) held: u64,
}

impl Store {
    /// Does one step to free space. The fewer `spare_bytes` can still be written, the less dead ones are tolerated. `false` if
    /// there was nothing to do.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub(crate) fn reclaim(&self, free_bytes: u64, spare_bytes: u64) -> Result<bool, StoreError> {
        let mut writer = self.write()?;
        let (chosen, uncounted) = {
            let segments = self.segments();
            let uncounted = rewritable(&segments, free_bytes).find(|usage| usage.evicted_bytes.is_none());
            (
                choose(&segments, free_bytes, spare_bytes, self.inner.directory.segment_bytes),
                uncounted.filter(|_| spare_bytes < BYTES_MAX).cloned(),
            )
        };
        match uncounted {
            _ if !chosen.is_empty() => self.rewrite(&mut writer, &chosen),
            Some(usage) => self.count_evicted(&usage).map(|()| true),
            None => Ok(false),
        }
    }

    /// Does one step to remove from the segments what was deleted before this time. Returns about how much it has read. `None`
    /// if there was nothing that it could do.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub(crate) fn sweep(&self, before: Instant, free_bytes: u64) -> Result<Option<u64>, StoreError> {
        let mut writer = self.write()?;
        let segments = self.segments();
        let is_due = |usage: &&Usage| usage.unswept_since.is_some_and(|since| since < before);
        let mut due: Vec<_> = rewritable(&segments, free_bytes).filter(is_due).collect();
        due.sort_by_key(|usage| usage.unswept_since);
        if let Some(usage) = due.first().filter(|usage| usage.dead_bytes() == 0).copied().cloned() {
            drop(segments);
            return self.count_evicted(&usage).map(|()| Some(usage.live_disk_bytes() - usage.live_bytes));
        }
        due.retain(|usage| usage.dead_bytes() > 0);
        let chosen = first_step(&due, room(free_bytes).min(self.inner.directory.segment_bytes));
        drop(segments);
        let bytes = chosen.iter().map(|usage| usage.live_bytes).sum();
        Ok((!chosen.is_empty() && self.rewrite(&mut writer, &chosen)?).then_some(bytes))
    }

    /// No file of a segment holds anything that was deleted before this time. `None` if none holds anything deleted.
    pub(crate) fn unswept_since(&self) -> Option<Instant> {
        // In this order, no segment is retired between the two.
        let segments = self.segments();
        let retired = self.inner.directory.retired().values().map(|retired| retired.unswept_since).min();
        let unreadable = segments.unreadable.iter().map(|segment| segment.since);
        segments.all().filter_map(|usage| usage.unswept_since).chain(unreadable).chain(retired).min()
    }

    /// Whether a backup or a snapshot keeps some segment as it is.
    pub(crate) fn is_exported(&self) -> bool {
        let has_retired = !self.inner.directory.retired().is_empty();
        has_retired || self.segments().all().any(Usage::is_shared)
    }

    /// Does no I/O.
    pub(crate) fn dead_bytes(&self) -> DeadBytes {
        let retired: u64 = self.inner.directory.retired().values().map(|retired| retired.bytes).sum();
        let segments = self.segments();
        let dead = |is_shared| -> u64 {
            segments.all().filter(|usage| usage.is_shared() == is_shared).map(Usage::dead_bytes).sum()
        };
        DeadBytes { mixed: dead(false), held: retired + dead(true) }
    }

    /// Moves what is retained in these segments to a new one. `false` if there is no room for that.
    pub(super) fn rewrite(&self, writer: &mut Writer, chosen: &[Usage]) -> Result<bool, StoreError> {
        debug!(segments = chosen.len(), "rewriting segments");
        let reserved = self.database(writer).and_then(|database| database.reserve(BATCH_BYTES_MIN));
        match reserved
            .and_then(|()| self.copy_retained(chosen))
            .and_then(|update| self.complete(writer, update, &SledChanges::new()))
        {
            Err(error) if error.is_disk_full() && writer.state == WriteState::Open => return Ok(false),
            committed => committed?,
        }
        for usage in chosen.iter().filter(|usage| usage.segment.damage().is_hidden()) {
            info!(error = &usage.segment.damaged("was damaged") as &dyn std::error::Error, "repaired the store");
        }
        Ok(true)
    }

    fn copy_retained(&self, chosen: &[Usage]) -> Result<Update, StoreError> {
        let (segments, mut rows) = (self.segments(), Vec::new());
        for usage in chosen {
            rows.extend(segments.live_rows(usage)?);
        }
        rows.sort_by_key(|row| row.key);
        let (boundaries, mut edit) = (Boundaries::of(&rows, &segments)?, Edit::new(&segments, &self.inner.directory));
        for (old, value) in bulk::read(rows) {
            let retained = boundaries.trim(old, value?);
            if retained.as_ref().is_none_or(|(key, _)| *key != old) {
                edit.delete(old);
            }
            retained.map_or(Ok(()), |(key, value)| edit.put(key, &value))?;
        }
        edit.finish()
    }

    /// Reads only the rows that begin with evicted records. The caller is the writer.
    fn count_evicted(&self, usage: &Usage) -> Result<(), StoreError> {
        let rows = self.segments().live_rows(usage)?;
        let (boundaries, mut bytes) = (Boundaries::of(&rows, &self.segments())?, 0);
        for row in rows.iter().filter(|row| boundaries.after(&row.key.0).is_some()) {
            let retained = boundaries.trim(row.key, row.read()?);
            bytes += row.bytes().saturating_sub(retained.map_or(0, |(_, value)| value.len() as u64));
        }
        self.inner.contents.write().segments.set_evicted_bytes(usage.segment.number(), bytes);
        Ok(())
    }
}

/// The segments to rewrite next to free space, or because they are damaged where no living row is.
fn choose(segments: &Segments, free_bytes: u64, spare_bytes: u64, segment_bytes: u64) -> Vec<Usage> {
    let (live, dead) =
        segments.all().fold((0, 0), |(live, dead), usage| (live + usage.live_disk_bytes(), dead + usage.dead_bytes()));
    let candidates = || rewritable(segments, free_bytes);

    let mut wanted: Vec<_> = candidates().filter(|usage| usage.segment.damage().is_any()).collect();
    let tolerated = (BYTES_MAX + live / DEAD_SHARE_DIVISOR).min(spare_bytes / 2);
    if dead > tolerated && wanted.is_empty() {
        // Those that alone have more than their share of it.
        let divisor = (live / tolerated.max(1)).clamp(DEAD_SHARE_DIVISOR, COPIED_PER_FREED_MAX);
        wanted.extend(candidates().filter(|usage| usage.dead_bytes() > usage.live_disk_bytes() / divisor));
        wanted.sort_by_key(|usage| {
            std::cmp::Reverse(usage.dead_bytes() * 1_000 / (usage.dead_bytes() + usage.live_disk_bytes()))
        });
    }
    let step_bytes = room(free_bytes).min(segment_bytes);
    let mergeable = |is_numbered: bool| {
        let is_small = |usage: &&Usage| usage.live_disk_bytes() < segment_bytes / 4 && usage.live_rows < ROWS_MAX / 4;
        let mut small: Vec<_> =
            candidates().filter(is_small).filter(|usage| usage.segment.is_numbered() == is_numbered).collect();
        small.sort_by_key(|usage| usage.live_bytes);
        let fit = fitting(&small, step_bytes).min(small.len() / 2);
        (small.len() > SMALL_SEGMENTS_MAX && fit > 1).then(|| small.into_iter().take(fit).collect())
    };
    if wanted.is_empty() {
        wanted = mergeable(false).or_else(|| mergeable(true)).unwrap_or_default();
    }
    first_step(&wanted, step_bytes)
}

/// The segments that fit on the disk once more. None of them has a row that must be repaired first, or would stay on disk for an
/// export.
fn rewritable(segments: &Segments, free_bytes: u64) -> impl Iterator<Item = &Usage> {
    let fits = move |usage: &Usage| usage.live_disk_bytes() <= room(free_bytes);
    segments.all().filter(move |usage| fits(usage) && !usage.is_shared() && !usage.has_damaged_rows())
}

/// What a step may write.
fn room(free_bytes: u64) -> u64 {
    free_bytes - (free_bytes / 2).min(SLACK_BYTES)
}

/// As many of the first segments as one step rewrites.
fn first_step(wanted: &[&Usage], bytes: u64) -> Vec<Usage> {
    wanted.iter().take(fitting(wanted, bytes).max(1)).copied().cloned().collect()
}

/// How many of the first segments fit into one new segment, and into `room`.
fn fitting(segments: &[&Usage], room: u64) -> usize {
    let (mut bytes, mut rows) = (0, 0);
    let fits = |usage: &&&Usage| {
        (bytes, rows) = (bytes + usage.live_disk_bytes(), rows + usage.live_rows);
        bytes <= room && rows <= ROWS_MAX
    };
    segments.iter().take_while(fits).count()
}
