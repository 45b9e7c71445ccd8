//! Reads what is left of a damaged log, and writes a new log from it.
//!
//! A *hole* is a part of the log that can't be read: damaged bytes, or a missing file. It may have held any record, so
//! it casts doubt on the vote and on all entries before it. Only later records remove that doubt. Each segment repeats
//! the vote, and says with which entry it continues.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::error::LogError;
use super::record::{self, RawRecord, Record};
use super::segment::{self, Header, Location, Segment};
use super::synced_offset::{LogOffset, SyncedOffsetFile};
use super::view::LogState;
use crate::domain::LogIndex;
use crate::storage::durable;
use crate::storage::durable::owner_only_dir_builder;

/// All intact records of a log that is not open. Its methods may do blocking I/O.
#[derive(Debug, Default)]
pub(crate) struct SalvagedLog {
    dir: PathBuf,
    segments: BTreeMap<u64, Segment>,
    /// The readable entries by index, including purged ones whose files are still there.
    entries: BTreeMap<u64, Location>,
    /// The index after the last entry that is known to have existed.
    next_index: u64,
    purged: Option<(LogIndex, Bytes)>,
    vote: Option<Bytes>,
    /// Whether `vote` is certainly the latest vote, because no unreadable part of the log follows it.
    is_vote_certain: bool,
    /// The entries from this index on were written after the last unreadable part of the log. It is `None` if the end
    /// of the log may be missing.
    reliable_from_index: Option<u64>,
    /// The highest number that a segment is known to have had.
    last_segment: u64,
}

impl SalvagedLog {
    /// Reads the intact records of the log in `dir`, without changing any file. The directory may be missing.
    ///
    /// # Errors
    /// Any error other than [damage](LogError::is_damage).
    pub(crate) fn read(dir: &Path) -> Result<Self, LogError> {
        let numbers = if dir.exists() { segment::list(dir)? } else { Vec::new() };
        let synced_offset = match SyncedOffsetFile::open(dir) {
            Err(error) if error.is_damage() => None,
            opened => opened?.map(|(_, offset)| offset),
        };

        let last_segment = synced_offset.map_or(0, |synced_offset| synced_offset.segment);
        let mut salvaged = Self { dir: dir.to_owned(), last_segment, ..Self::default() };
        let mut end = LogOffset { segment: 0, bytes: 0 };
        let mut has_stray_segment = false;
        for &number in &numbers {
            let (segment, header, bytes) = Segment::load_possibly_damaged(dir, number)?;
            if let Some(header) = &header
                && !continues_previous_segment(header, end)
                && synced_offset.is_some_and(|synced_offset| number > synced_offset.segment)
            {
                // This segment doesn't continue the previous one, and lies beyond the last fsynced offset. It doesn't
                // belong to this log, unless a crash interrupted `rewrite` just after it created this segment.
                has_stray_segment = header.previous_segment_bytes != 0 || number != salvaged.last_segment + 1;
                if has_stray_segment && header.next.get() < salvaged.next_index {
                    salvaged.add_segment(segment);
                    continue;
                }
            }

            salvaged.begin_segment(header.as_ref(), end);
            let synced_len = match synced_offset {
                Some(synced_offset) if synced_offset.segment == number && numbers.last() == Some(&number) => {
                    synced_offset.bytes
                }
                Some(_) | None => bytes.len() as u64,
            };
            end = LogOffset { segment: number, bytes: salvaged.read_records(&segment, &bytes, synced_len) };
            salvaged.add_segment(segment);
        }

        // The end of the log may be missing, unless reading has reached the saved offset of the last fsync and found no
        // segment that doesn't belong to this log.
        if has_stray_segment || synced_offset.is_none_or(|synced_offset| synced_offset > end) {
            salvaged.note_unreadable_range();
        }
        Ok(salvaged)
    }

    /// Whether the vote is provably the last one that was saved.
    pub(crate) fn is_vote_certain(&self) -> bool {
        self.is_vote_certain
    }

    /// Whether the entries from this index to the end of the log are provably all there.
    pub(crate) fn is_complete_from(&self, index: u64) -> bool {
        self.reliable_from_index.is_some_and(|from| from <= index)
            && self.readable_range_from(index).end >= self.next_index
    }

    /// The index after the last entry that is known to have existed.
    pub(crate) fn next_index(&self) -> u64 {
        self.next_index
    }

    /// The last purged index and its log id, as in [`LogState::purged`].
    pub(crate) fn purged(&self) -> Option<&(LogIndex, Bytes)> {
        self.purged.as_ref()
    }

    /// The range of consecutive readable entries that begins at `start`. It may be empty.
    pub(crate) fn readable_range_from(&self, start: u64) -> Range<u64> {
        start..(start..u64::MAX).find(|index| !self.entries.contains_key(index)).unwrap_or(start)
    }

    /// The longest run of consecutive readable entries.
    pub(crate) fn longest_readable_range(&self) -> Range<u64> {
        let starts = self.entries.keys().filter(|index| !self.entries.contains_key(&index.wrapping_sub(1)));
        starts.map(|start| self.readable_range_from(*start)).max_by_key(|run| run.end - run.start).unwrap_or_default()
    }

    /// The payloads of the readable entries in a range.
    pub(crate) fn payloads(&self, indexes: Range<u64>) -> impl Iterator<Item = Result<Bytes, LogError>> {
        self.entries.range(indexes).map(|(index, location)| {
            let segment = self.segments.get(&location.segment).expect("each entry was read from a segment");
            segment.read(&segment.open()?, LogIndex::new(*index), *location)
        })
    }

    /// Replaces the log with a new one that has the same vote, and `payloads` as the entries after `purged`. Moves the
    /// old segments to the directory `set_aside_dir`.
    ///
    /// The new segment appears atomically and supersedes all others. After a crash the log may fail to open, but
    /// [`Self::read`] then finds either the old log or the new one.
    pub(crate) fn rewrite(
        &self,
        purged: Option<(LogIndex, Bytes)>,
        payloads: Vec<Bytes>,
        set_aside_dir: &Path,
    ) -> Result<(), LogError> {
        let first = purged.as_ref().map_or(LogIndex::new(0), |(index, _)| index.next());
        let state = LogState { first, next: first, purged, vote: self.vote.clone(), committed: None };
        let entries = (first.get()..).map(LogIndex::new).zip(payloads);
        let entries = entries.map(|(index, payload)| Record::Entry { index, payload }).collect();

        owner_only_dir_builder().recursive(true).create(&self.dir).map_err(LogError::io("create", &self.dir))?;
        let (new, _, bytes) = Segment::create(&self.dir, self.last_segment + 1, 0, &state, entries)?;
        SyncedOffsetFile::create(&self.dir, LogOffset { segment: new.number, bytes })?;

        for old in self.segments.values() {
            durable::move_into(&old.path, set_aside_dir).map_err(LogError::io("move", &old.path))?;
        }
        Ok(())
    }

    fn add_segment(&mut self, segment: Segment) {
        self.last_segment = self.last_segment.max(segment.number);
        self.segments.insert(segment.number, segment);
    }

    /// Applies a segment's header, which is `None` if it is damaged. `previous` is where the readable part of the
    /// previous segment ends.
    fn begin_segment(&mut self, header: Option<&Header>, previous: LogOffset) {
        let Some(header) = header else { return self.note_unreadable_range() };
        if !continues_previous_segment(header, previous) {
            self.note_unreadable_range();
        }

        self.truncate_and_set_next_index(header.next.get());
        // The header is newer than any purge record read so far, so a purge of entries that the header lists as present
        // no longer applies. If a purge is in effect, the segment's first records repeat it.
        self.purged.take_if(|(upto, _)| *upto >= header.first);
    }

    /// Applies the intact records of a segment that was synced up to `synced_len`, and skips damaged bytes. Returns the
    /// offset at which reading stopped.
    fn read_records(&mut self, segment: &Segment, bytes: &[u8], synced_len: u64) -> u64 {
        let mut offset = Header::BYTES;
        while let Some(rest @ [_, ..]) = bytes.get(offset..) {
            if let Some(raw_record) = RawRecord::parse(rest, segment.salt)
                && let Some(record) = raw_record.decode()
            {
                self.apply(
                    record,
                    Location { segment: segment.number, offset: offset as u64, bytes: raw_record.encoded_bytes },
                );
                offset += raw_record.encoded_bytes;
                continue;
            }

            let search = |synced_len_min| RawRecord::search(bytes, segment.salt, offset + 1, synced_len_min);
            if offset as u64 >= synced_len && search(offset as u64 + 1).is_none() {
                // The rest is a torn write that was never acknowledged, or preallocated space.
                break;
            }

            // Skip to the next intact record. If the skipped bytes are exactly one entry, they can't have held a vote
            // or a truncation, so the earlier records stay reliable.
            let end = search(0).unwrap_or_else(|| usize::try_from(synced_len).unwrap_or(usize::MAX));
            if bytes
                .get(offset..end)
                .is_some_and(|damaged| record::is_damaged_entry(damaged, LogIndex::new(self.next_index)))
            {
                self.next_index += 1;
            } else {
                self.note_unreadable_range();
            }
            offset = end;
        }
        offset as u64
    }

    fn apply(&mut self, record: Record, location: Location) {
        match record {
            Record::Entry { index, .. } => {
                self.truncate_and_set_next_index(index.get());
                self.entries.insert(index.get(), location);
                self.next_index += 1;
            }
            Record::Vote(vote) => {
                self.vote = Some(vote);
                self.is_vote_certain = true;
            }
            Record::Truncate { from } if from.get() < self.next_index => self.truncate_and_set_next_index(from.get()),
            Record::Truncate { .. } | Record::Committed(_) => {}
            Record::Purge { upto, log_id } => {
                self.next_index = self.next_index.max(upto.next().get());
                self.purged = self.purged.take().max(Some((upto, log_id)));
            }
        }
    }

    /// Records that the next entry has this index. Any entries from `index` on are discarded, so earlier damage can't
    /// affect that part of the log.
    fn truncate_and_set_next_index(&mut self, index: u64) {
        if index < self.next_index {
            self.entries.split_off(&index);
        }
        self.next_index = index;
        self.reliable_from_index = Some(self.reliable_from_index.map_or(index, |from| from.min(index)));
    }

    fn note_unreadable_range(&mut self) {
        self.reliable_from_index = None;
        self.is_vote_certain = false;
    }
}

/// Whether a segment continues the log exactly where the readable part of the previous one ends.
fn continues_previous_segment(header: &Header, previous: LogOffset) -> bool {
    header.number == previous.segment + 1 && header.previous_segment_bytes == previous.bytes
}
