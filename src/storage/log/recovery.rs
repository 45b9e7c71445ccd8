//! Opening a log: reads and checks its segments.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use tracing::warn;

use super::LogOptions;
use super::error::LogError;
use super::record::RawRecord;
use super::segment::{self, ClosedSegment, Header, Location, Segment};
use super::synced_offset::{LogOffset, SyncedOffsetFile};
use super::view::{LogState, LogView};
use crate::storage::durable::as_instant;
use crate::storage::durable::owner_only_dir_builder;

/// A log that was read from disk.
pub(super) struct RecoveredLog {
    pub(super) written: LogView<Location>,
    pub(super) segments: BTreeMap<u64, Arc<Segment>>,
    /// The total length of the segments.
    pub(super) disk_bytes: u64,
    /// The length of the last segment. All of it is on disk.
    pub(super) last_segment_bytes: u64,
    /// A lower bound on when the first record was appended to the last segment, or `None` if nothing was appended since
    /// the segment was created.
    pub(super) first_record_at: Option<Instant>,
    /// The number of the first segment.
    first_segment: u64,
}

/// Reads the log in `dir`, or creates one. Everything that is returned is durable.
pub(super) fn recover(dir: &Path, options: &LogOptions) -> Result<(RecoveredLog, SyncedOffsetFile), LogError> {
    owner_only_dir_builder().recursive(true).create(dir).map_err(LogError::io("create", dir))?;
    if let Some(parent) = dir.parent()
        && !parent.as_os_str().is_empty()
    {
        segment::sync_dir(parent)?;
    }

    let numbers = segment::list(dir)?;
    let synced_offset_file = SyncedOffsetFile::open(dir)?;
    let synced_offset = synced_offset_file.as_ref().map(|(_, synced_offset)| *synced_offset);
    let recovered = match (numbers.last(), synced_offset) {
        (Some(&last), _) => read(dir, options, &numbers, last, synced_offset)?,
        (None, None) => create(dir)?,
        (None, Some(synced_offset)) => {
            return Err(LogError::Missing { file: segment::path(dir, synced_offset.segment) });
        }
    };

    // Everything that was recovered is durable now, so the end of the log is saved as the last fsynced offset.
    let segment = *recovered.segments.keys().next_back().expect("a log has a segment");
    let end = LogOffset { segment, bytes: recovered.last_segment_bytes };
    let synced_offset_file = match synced_offset_file {
        Some((synced_offset_file, _)) => {
            // After a kill, the newer line may not be on disk yet, and the older one is about to be overwritten.
            synced_offset_file.sync()?;
            synced_offset_file.record(end)?;
            synced_offset_file
        }
        None => SyncedOffsetFile::create(dir, end)?,
    };
    Ok((recovered, synced_offset_file))
}

/// Whether `dir` has any file of a log.
pub(super) fn exists(dir: &Path) -> bool {
    segment::list(dir).is_ok_and(|numbers| !numbers.is_empty()) || SyncedOffsetFile::path(dir).exists()
}

/// Deletes the files of the log in `dir`, and no others.
pub(super) fn delete(dir: &Path) -> Result<(), LogError> {
    let path = SyncedOffsetFile::path(dir);
    if path.exists() {
        fs::remove_file(&path).map_err(LogError::io("delete", &path))?;
    }
    segment::list(dir)?.into_iter().try_for_each(|number| segment::delete(dir, number))
}

/// Creates a new log.
fn create(dir: &Path) -> Result<RecoveredLog, LogError> {
    let state = LogState::default();
    let (segment, _, end) = Segment::create(dir, 1, 0, &state, Vec::new())?;
    Ok(RecoveredLog {
        written: LogView::new(state),
        segments: BTreeMap::from([(1, Arc::new(segment))]),
        disk_bytes: end,
        last_segment_bytes: end,
        first_record_at: None,
        first_segment: 1,
    })
}

/// Reads the segments with these numbers. `synced_offset` is the last fsynced offset, from the [`SyncedOffsetFile`].
fn read(
    dir: &Path,
    options: &LogOptions,
    numbers: &[u64],
    last: u64,
    synced_offset: Option<LogOffset>,
) -> Result<RecoveredLog, LogError> {
    if let Some(synced_offset) = synced_offset
        && synced_offset.segment > last
    {
        return Err(LogError::Missing { file: segment::path(dir, synced_offset.segment) });
    }

    let mut log: Option<RecoveredLog> = None;
    for &number in numbers {
        let (segment, header, bytes) = Segment::load(dir, number)?;
        let mut recovered = match log.take() {
            None => RecoveredLog::from_header(&header),
            Some(recovered) => recovered.check_next_segment(dir, &segment, &header)?,
        };

        // Only the last segment may end in a torn write: a segment is synced before the next one begins.
        let scan = recovered.replay(&segment, &header, &bytes)?;
        let acceptable = scan.is_fully_intact(&bytes) || (number == last && scan.ends_in_torn_write(&segment, &bytes));
        if !acceptable {
            return Err(segment.damaged(scan.end as u64, "no intact record begins here"));
        }

        let metadata = fs::metadata(&segment.path).map_err(LogError::io("inspect", &segment.path))?;
        // The file's age determines when its deleted data must be erased. Without a timestamp, the segment counts as
        // old.
        let created = as_instant(metadata.created().unwrap_or(SystemTime::UNIX_EPOCH));
        let modified = as_instant(metadata.modified().unwrap_or(SystemTime::UNIX_EPOCH));

        if number == last {
            match synced_offset {
                Some(synced_offset) if synced_offset > (LogOffset { segment: number, bytes: scan.end as u64 }) => {
                    return Err(segment.damaged(scan.end as u64, "data that was already synced is missing or corrupt"));
                }
                // The file with the last fsynced offset is created right after the first segment. A crash can therefore
                // explain its absence only if the log is still empty.
                None if number > 1 || bytes.len() > scan.body_offset => {
                    return Err(LogError::Missing { file: SyncedOffsetFile::path(dir) });
                }
                Some(_) | None => {}
            }

            recovered.check_no_entries_missing(dir)?;
            segment::sync_dir(dir)?;
            truncate_and_sync(&segment, &bytes, &scan, options)?;
            recovered.first_record_at = (scan.end > scan.body_offset).then_some(created.min(modified));
        } else {
            segment.closed.get_or_init(|| ClosedSegment { bytes: scan.end as u64, at: modified });
        }

        recovered.last_segment_bytes = scan.end as u64;
        recovered.disk_bytes += recovered.last_segment_bytes;
        recovered.segments.insert(number, Arc::new(segment));
        log = Some(recovered);
    }
    Ok(log.expect("there is at least one segment"))
}

/// How much of a segment is intact.
struct SegmentScan {
    /// Where the last intact record ends.
    end: usize,
    /// The length up to which the segment's header and records prove that it was fsynced.
    synced_len: usize,
    /// The offset at which new records begin, after the preamble that repeats the state of earlier segments.
    body_offset: usize,
}

impl SegmentScan {
    fn is_fully_intact(&self, bytes: &[u8]) -> bool {
        self.end == bytes.len() && self.end >= self.body_offset
    }

    /// Whether the bytes after the last intact record may be a torn write that was never acknowledged. That is possible
    /// unless a later record proves that these bytes had been synced. Intact records of the torn write may follow,
    /// since the disk may have kept any part of the write, but they were not acknowledged either.
    fn ends_in_torn_write(&self, segment: &Segment, bytes: &[u8]) -> bool {
        self.end >= self.body_offset && RawRecord::search(bytes, segment.salt, self.end, self.end as u64 + 1).is_none()
    }
}

impl RecoveredLog {
    fn from_header(header: &Header) -> Self {
        let state = LogState { first: header.first, next: header.next, ..LogState::default() };
        Self {
            written: LogView::new(state),
            segments: BTreeMap::new(),
            disk_bytes: 0,
            last_segment_bytes: 0,
            first_record_at: None,
            first_segment: header.number,
        }
    }

    /// Checks that `next` continues the segments read so far.
    fn check_next_segment(self, dir: &Path, next: &Segment, header: &Header) -> Result<Self, LogError> {
        let (number, last) = self.segments.last_key_value().expect("a segment was read");
        if next.number != number + 1 {
            return Err(LogError::Missing { file: segment::path(dir, number + 1) });
        }
        if header.previous_segment_bytes != self.last_segment_bytes {
            return Err(last.damaged(self.last_segment_bytes, "its length differs from what the next segment says"));
        }
        Ok(self)
    }

    /// Applies the intact records of a segment.
    fn replay(&mut self, segment: &Segment, header: &Header, bytes: &[u8]) -> Result<SegmentScan, LogError> {
        let body_offset =
            usize::try_from(header.body_offset).map_err(|_| segment.damaged(0, "its body begins after its end"))?;
        let mut scan = SegmentScan { end: Header::BYTES, synced_len: body_offset, body_offset };
        while let Some(raw_record) = bytes.get(scan.end..).and_then(|rest| RawRecord::parse(rest, segment.salt)) {
            let offset = scan.end as u64;
            let record = raw_record.decode().ok_or_else(|| segment.damaged(offset, "a malformed record"))?;
            if let Some(what) = self.written.state.validation_error(&record) {
                return Err(segment.damaged(offset, what));
            }

            let location = Location { segment: segment.number, offset, bytes: raw_record.encoded_bytes };
            self.written.apply(&record, |_| location);
            scan.end += raw_record.encoded_bytes;
            scan.synced_len = scan.synced_len.max(usize::try_from(raw_record.synced_len).unwrap_or(scan.end));
        }
        Ok(scan)
    }

    /// Checks that every unpurged entry was found. Entries are purged before their segment is deleted, so a missing
    /// entry means a lost segment.
    fn check_no_entries_missing(&self, dir: &Path) -> Result<(), LogError> {
        if self.written.first_index() <= self.written.state.first {
            return Ok(());
        }
        Err(LogError::Missing { file: segment::path(dir, self.first_segment.saturating_sub(1)) })
    }
}

/// Cuts off a torn write and preallocated space, and makes the rest durable. The last write may not have reached the
/// disk even though it can be read: after a kill it may be only in the page cache, and after a failed fsync the kernel
/// may consider its pages clean. So it is written again before it is synced.
fn truncate_and_sync(
    segment: &Segment,
    bytes: &[u8],
    scan: &SegmentScan,
    options: &LogOptions,
) -> Result<(), LogError> {
    let file = segment.open()?;

    let rest = bytes.get(scan.end..).unwrap_or_default();
    if !rest.is_empty() {
        if let Some(last) = rest.iter().rposition(|byte| *byte != 0) {
            warn!(
                "cut off {} bytes of an unacknowledged write, at byte {} of {}",
                last + 1,
                scan.end,
                segment.path.display()
            );
        }
        file.set_len(scan.end as u64).map_err(LogError::io("truncate", &segment.path))?;
    }

    let unsynced = bytes.get(scan.synced_len..scan.end).unwrap_or_default();
    file.write_all_at(unsynced, scan.synced_len as u64).map_err(LogError::io("write", &segment.path))?;
    (options.sync)(&file).map_err(LogError::io("sync", &segment.path))
}
