//! Rewrites segments without what was deleted from them, a bounded amount at a time: to *reclaim* space when that is worth the
//! copying, and to *sweep* out what has been deleted for long, whatever it costs.

use std::time::Instant;

use tracing::debug;

use super::commit::Writer;
use super::database::SledChanges;
use super::segment::{BYTES_MAX, ROWS_MAX};
use super::segments::{Edit, Segments, Usage};
use super::trim::Trimmer;
use super::{Store, StoreError, bulk};

/// With plenty of space, dead rows may take a segment and this fraction of the living ones. At worst, four bytes are then copied
/// to free one.
const DEAD_SHARE_DIVISOR: u64 = 4;

/// However little space is left, no more than this many bytes are copied to free one.
const COPIED_PER_FREED_MAX: u64 = 256;

/// Each checkpoint of a quiet node adds a small segment. Beyond this many, the smaller half is merged.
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
            (choose(&segments, free_bytes, spare_bytes), uncounted.filter(|_| spare_bytes < BYTES_MAX).cloned())
        };
        match uncounted {
            _ if !chosen.is_empty() => self.rewrite(&mut writer, chosen),
            Some(usage) => self.count_evicted(&usage).map(|()| true),
            None => self.shrink_database(&mut writer, free_bytes),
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
            return self.count_evicted(&usage).map(|()| Some(table_bytes(&usage)));
        }
        due.retain(|usage| usage.dead_bytes() > 0);
        let chosen = first_step(&due, free_bytes);
        drop(segments);
        let bytes = chosen.iter().map(|usage| usage.live_bytes).sum();
        Ok((!chosen.is_empty() && self.rewrite(&mut writer, chosen)?).then_some(bytes))
    }

    /// No file of a segment holds anything that was deleted before this time. `None` if none holds anything deleted.
    pub(crate) fn unswept_since(&self) -> Option<Instant> {
        let retired = self.inner.directory.retired().values().map(|retired| retired.unswept_since).min();
        let segments = self.segments();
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

    /// Moves what is retained in these segments to a new one. `false` if there is no room to commit that.
    fn rewrite(&self, writer: &mut Writer, chosen: Vec<Usage>) -> Result<bool, StoreError> {
        if !self.reserve_for(0)? {
            return Ok(false);
        }
        debug!(segments = chosen.len(), "rewriting segments");
        let (segments, mut rows) = (self.segments(), Vec::new());
        for usage in chosen {
            rows.extend(segments.live_rows(&usage)?);
        }
        rows.sort_unstable_by_key(|row| row.key);
        let mut edit = Edit::new(&segments, &self.inner.directory);
        let mut trimmer = Trimmer::new(self);
        for (old, value) in bulk::read(rows) {
            let retained = trimmer.trim(old, value?)?;
            if retained.as_ref().is_none_or(|(key, _)| *key != old) {
                edit.delete(&old);
            }
            retained.map_or(Ok(()), |(key, value)| edit.put(&key, &value))?;
        }
        let update = edit.finish()?;
        drop(segments);
        self.complete(writer, update, SledChanges::new()).map(|()| true)
    }

    /// Reads only the rows that begin with evicted records. The caller is the writer.
    fn count_evicted(&self, usage: &Usage) -> Result<(), StoreError> {
        let (mut trimmer, mut bytes) = (Trimmer::new(self), 0);
        let rows = self.segments().live_rows(usage)?;
        for row in rows {
            if trimmer.boundary_after(&row.key)?.is_some() {
                let retained = trimmer.trim(row.key, row.read()?)?;
                bytes += row.bytes().saturating_sub(retained.map_or(0, |(_, value)| value.len() as u64));
            }
        }
        self.segments_mut().set_evicted_bytes(usage.segment.number(), bytes);
        Ok(())
    }
}

/// The segments to rewrite next to free space, or because they are damaged where no living row is.
fn choose(segments: &Segments, free_bytes: u64, spare_bytes: u64) -> Vec<Usage> {
    let (live, dead) =
        segments.all().fold((0, 0), |(live, dead), usage| (live + usage.live_bytes, dead + usage.dead_bytes()));
    let candidates = || rewritable(segments, free_bytes);

    let mut wanted: Vec<_> = candidates().filter(|usage| usage.segment.damage().is_any()).collect();
    let tolerated = (BYTES_MAX + live / DEAD_SHARE_DIVISOR).min(spare_bytes / 2);
    if dead > tolerated && wanted.is_empty() {
        // Those that alone have more than their share of it.
        let divisor = (live / tolerated.max(1)).clamp(DEAD_SHARE_DIVISOR, COPIED_PER_FREED_MAX);
        wanted.extend(candidates().filter(|usage| usage.dead_bytes() > usage.live_bytes / divisor));
        wanted.sort_by_key(|usage| std::cmp::Reverse(usage.dead_bytes() * 1_000 / usage.segment.rows_bytes()));
    }
    if wanted.is_empty() {
        wanted.extend(candidates().filter(|usage| usage.live_bytes < BYTES_MAX / 4 && usage.live_rows < ROWS_MAX / 4));
        wanted.sort_by_key(|usage| usage.live_bytes);
        let fit = fitting(&wanted, room(free_bytes)).min(wanted.len() / 2);
        wanted.truncate(if wanted.len() > SMALL_SEGMENTS_MAX && fit > 1 { fit } else { 0 });
    }
    first_step(&wanted, free_bytes)
}

/// The segments that fit on the disk once more. None of them has a row that must be repaired first, or would stay on disk for an
/// export.
fn rewritable(segments: &Segments, free_bytes: u64) -> impl Iterator<Item = &Usage> {
    let fits = move |usage: &Usage| usage.live_bytes + table_bytes(usage) <= room(free_bytes);
    segments.all().filter(move |usage| fits(usage) && !usage.is_shared() && !usage.has_damaged_rows())
}

/// About the length of the table for its living rows.
fn table_bytes(usage: &Usage) -> u64 {
    (usage.segment.file_bytes() - usage.segment.rows_bytes()) * usage.live_bytes / usage.segment.rows_bytes()
}

/// What a step may write.
fn room(free_bytes: u64) -> u64 {
    free_bytes - (free_bytes / 2).min(SLACK_BYTES)
}

/// As many of the first segments as one step rewrites.
fn first_step(wanted: &[&Usage], free_bytes: u64) -> Vec<Usage> {
    wanted.iter().take(fitting(wanted, room(free_bytes)).max(1)).copied().cloned().collect()
}

/// How many of the first segments fit into one new segment, and into `room`.
fn fitting(segments: &[&Usage], room: u64) -> usize {
    let (mut bytes, mut rows) = (0, 0);
    let fits = |usage: &&&Usage| {
        (bytes, rows) = (bytes + usage.live_bytes + table_bytes(usage), rows + usage.live_rows);
        bytes <= room.min(BYTES_MAX) && rows <= ROWS_MAX
    };
    segments.iter().take_while(fits).count()
}
