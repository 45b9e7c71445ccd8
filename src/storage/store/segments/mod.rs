//! The segments of a store, and which of their rows are still live.
//!
//! The *manifest* in sled has a record for each segment, with the location of its table of contents, and a bit for each
//! row that was deleted or replaced. Deleting a gigabyte therefore changes only a few kilobytes. A segment's file is
//! deleted when its last live row is deleted.

mod update_builder;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use serde::{Deserialize, Serialize};

pub(super) use self::update_builder::UpdateBuilder;
use super::directory::Directory;
use super::error::StoreError;
use super::index::{Index, RowLocation};
use super::key::Key;
use super::segment::{Segment, TableLocation};

/// Changed records of the manifest, by segment number. A value of `None` removes the record.
pub(super) type ManifestChanges = Vec<(u64, Option<Arc<[u8]>>)>;

/// A segment's record in the manifest. For a segment of metadata rows, one marker byte follows the encoded record.
#[derive(Serialize, Deserialize)]
struct ManifestRecord<'a> {
    table: TableLocation,
    dead_rows_bitmap: &'a [u8],
}

/// All segments of a store, and the index of their rows. A clone is a snapshot: its rows stay readable regardless of
/// later commits.
#[derive(Clone, Debug, Default)]
pub(super) struct Segments {
    pub(super) index: Index,
    by_number: BTreeMap<u64, SegmentUsage>,
    pub(super) unreadable: Vec<UnreadableSegment>,
}

/// A segment whose table of contents could not be read when the store was opened. Its rows are not in the index. Its
/// manifest record is kept, so that the rows return if the file is readable at the next start.
#[derive(Clone, Debug)]
pub(super) struct UnreadableSegment {
    number: u64,
    manifest_record: Arc<[u8]>,
    /// Whether the segment holds metadata rows. If so, the store can be opened only for salvage.
    pub(super) is_metadata: bool,
    pub(super) why: String,
    pub(super) since: Instant,
}

/// A segment, with a record of which of its rows are live.
#[derive(Clone, Debug)]
pub(super) struct SegmentUsage {
    pub(super) segment: Arc<Segment>,
    /// A bitmap of the rows that were deleted or replaced.
    dead_rows_bitmap: Vec<u8>,
    pub(super) live_rows: usize,
    pub(super) live_bytes: u64,
    /// The size of the evicted messages and idempotency keys that the live rows still contain, or `None` until it is
    /// measured.
    pub(super) evicted_bytes: Option<u64>,
    /// A lower bound on the deletion time of any deleted data in the segment, or `None` if the segment is known to hold
    /// no deleted data.
    pub(super) unswept_since: Option<Instant>,
}

/// A reference to a row, which can be read without holding the store's lock.
#[derive(Debug)]
pub(super) struct RowRef {
    pub(super) key: Key,
    pub(super) segment: Arc<Segment>,
    pub(super) row: u16,
}

impl RowRef {
    /// Reads the row's value, and verifies its checksum.
    pub(super) fn read(&self) -> Result<Vec<u8>, StoreError> {
        self.segment.read(self.row, self.key)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segment.row_bytes(self.row)
    }

    /// The approximate memory that the row's key and value take once they are read.
    pub(super) fn memory_bytes(&self) -> usize {
        usize::try_from(self.bytes()).unwrap_or(usize::MAX).saturating_add(self.key.len())
    }
}

impl SegmentUsage {
    fn new(segment: Segment, written_at: Instant) -> Self {
        Self {
            dead_rows_bitmap: vec![0; segment.rows().div_ceil(8)],
            live_rows: segment.rows(),
            live_bytes: segment.total_row_bytes(),
            segment: Arc::new(segment),
            evicted_bytes: None,
            unswept_since: Some(written_at),
        }
    }

    /// The disk space of the live rows, including their share of the table of contents and of the copy.
    pub(super) fn live_disk_bytes(&self) -> u64 {
        self.segment.file_bytes() * self.live_bytes / self.segment.total_row_bytes().max(1)
    }

    /// The disk space that compacting the segment would free. Evicted messages inside live rows count only once they
    /// are measured.
    pub(super) fn dead_bytes(&self) -> u64 {
        self.segment.file_bytes() - self.live_disk_bytes() + self.evicted_bytes.unwrap_or(0)
    }

    pub(super) fn is_live(&self, row: u16) -> bool {
        !is_bit_set(&self.dead_rows_bitmap, row)
    }

    pub(super) fn row(&self, key: Key, row: u16) -> RowRef {
        RowRef { key, segment: Arc::clone(&self.segment), row }
    }

    /// Whether anything else, such as an export or a reader, holds a reference to the segment.
    pub(super) fn has_readers(&self) -> bool {
        Arc::strong_count(&self.segment) > 1
    }

    /// The live rows that could not be read.
    pub(super) fn damaged_rows(&self) -> Vec<RowRef> {
        let damage = self.segment.damage();
        damage.rows.iter().filter(|(row, _)| self.is_live(**row)).map(|(row, key)| self.row(*key, *row)).collect()
    }

    pub(super) fn has_damaged_rows(&self) -> bool {
        self.segment.damage().rows.keys().any(|row| self.is_live(*row))
    }

    /// Marks the segment's files for deletion once their last reader is done.
    pub(super) fn retire(&self) {
        self.segment.retire(self.unswept_since.unwrap_or_else(Instant::now));
    }

    fn note_deletion(&mut self) {
        // A deletion invalidates the measured size of the evicted messages in packed rows. Metadata rows hold no
        // messages, so for them that size is always zero.
        self.evicted_bytes = if self.segment.is_metadata() { Some(0) } else { None };
        self.unswept_since.get_or_insert_with(Instant::now);
    }

    fn mark_dead(&mut self, row: u16) {
        self.note_deletion();
        if self.is_live(row)
            && let Some(byte) = self.dead_rows_bitmap.get_mut(usize::from(row / 8))
        {
            *byte |= 1 << (row % 8);
            self.live_rows -= 1;
            self.live_bytes -= self.segment.row_bytes(row);
        }
    }

    /// Encodes the segment's manifest record. Returns `None` if the segment has no live rows.
    pub(super) fn manifest_record(&self) -> Option<Arc<[u8]>> {
        if self.live_rows == 0 {
            return None;
        }

        let manifest_record = ManifestRecord { table: self.segment.table, dead_rows_bitmap: &self.dead_rows_bitmap };
        let mut manifest_record = postcard::to_vec(&manifest_record).expect("a vector can grow");
        if self.segment.is_metadata() {
            manifest_record.push(1);
        }
        Some(manifest_record.into())
    }
}

fn is_bit_set(bits: &[u8], row: u16) -> bool {
    bits.get(usize::from(row / 8)).is_some_and(|byte| byte & 1 << (row % 8) != 0)
}

impl Segments {
    /// Opens the segments that the manifest lists, and builds the index from their tables of contents.
    pub(super) fn open(directory: &Arc<Directory>, manifest: &BTreeMap<u64, Arc<[u8]>>) -> Result<Self, StoreError> {
        // A manifest record has a bit for each row, so its length bounds the number of rows.
        let mut rows = Vec::with_capacity(manifest.values().map(|manifest_record| 8 * manifest_record.len()).sum());
        let mut segments = Self::default();

        for (number, manifest_record) in manifest {
            let (ManifestRecord { table, dead_rows_bitmap }, rest) = postcard::take_from_bytes(manifest_record)
                .map_err(|_| directory.damaged(format!("the record of segment {number} can't be read")))?;
            let is_metadata = !rest.is_empty();

            let (segment, table) = match Segment::open(directory, *number, table, is_metadata) {
                Err(StoreError::Damaged { what: why, .. }) => {
                    segments.unreadable.push(UnreadableSegment {
                        number: *number,
                        manifest_record: Arc::clone(manifest_record),
                        is_metadata,
                        why,
                        since: Instant::now(),
                    });
                    continue;
                }
                opened => opened?,
            };

            let written_at = segment.written_at()?;
            let mut usage = SegmentUsage::new(segment, written_at);
            for (row, entry) in table.entries() {
                if is_bit_set(dead_rows_bitmap, row) {
                    usage.mark_dead(row);
                } else {
                    rows.push((entry.key, RowLocation::new(*number, row)));
                }
            }
            segments.by_number.insert(*number, usage);
        }

        Ok(Self { index: Index::from_rows(rows), ..segments })
    }

    /// Iterates over the readable segments, oldest first.
    pub(super) fn all(&self) -> impl DoubleEndedIterator<Item = &SegmentUsage> {
        self.by_number.values()
    }

    pub(super) fn by_number(&self, number: u64) -> Option<&SegmentUsage> {
        self.by_number.get(&number)
    }

    /// The oldest segment after the one with this number.
    pub(super) fn after(&self, number: u64) -> Option<&SegmentUsage> {
        self.by_number.range(number + 1..).next().map(|(_, usage)| usage)
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.all().map(|usage| usage.segment.file_bytes()).sum()
    }

    /// Calls [`Segment::keep_files_on_drop`] on all segments, so that dropping them doesn't delete their files.
    pub(super) fn keep_files_on_drop(&self) {
        for usage in self.all() {
            usage.segment.keep_files_on_drop();
        }
    }

    pub(super) fn manifest(&self) -> ManifestChanges {
        let unreadable =
            self.unreadable.iter().map(|segment| (segment.number, Some(Arc::clone(&segment.manifest_record))));
        manifest(&self.by_number).into_iter().chain(unreadable).collect()
    }

    /// Saves the size of the evicted data in a segment's live rows. There must have been no commit since the size was
    /// measured.
    pub(super) fn set_evicted_bytes(&mut self, number: u64, bytes: u64) {
        if let Some(usage) = self.by_number.get_mut(&number) {
            usage.evicted_bytes = Some(bytes);
            if usage.dead_bytes() == 0 {
                usage.unswept_since = None;
            }
        }
    }

    /// The update that removes the unreadable segments from the manifest.
    pub(super) fn update_dropping_unreadable(&self) -> Update {
        let dropped_unreadable_segments = self.unreadable.iter().map(|segment| segment.number).collect();
        Update { index: self.index.clone(), changed_segments: BTreeMap::new(), dropped_unreadable_segments }
    }

    /// The rows in a range, sorted by key.
    pub(super) fn range(&self, keys: &Range<Vec<u8>>) -> impl DoubleEndedIterator<Item = RowRef> {
        self.index.range(keys).map(|found| self.row(found))
    }

    pub(super) fn get(&self, key: Key) -> Option<RowRef> {
        self.index.at_or_before(key).filter(|(found, _)| *found == key).map(|found| self.row(found))
    }

    /// Turns an entry of the index into a reference from which the row can be read.
    pub(super) fn row(&self, (key, location): (Key, RowLocation)) -> RowRef {
        self.usage(location).row(key, location.row())
    }

    /// Applies a committed update. Returns the old index and the emptied segments, so that the caller can drop them
    /// after releasing its lock, since dropping them is slow.
    pub(super) fn apply(
        &mut self,
        Update { index, changed_segments, dropped_unreadable_segments }: Update,
    ) -> (Index, Vec<Arc<Segment>>) {
        self.unreadable.retain(|segment| !dropped_unreadable_segments.contains(&segment.number));

        let mut emptied = Vec::new();
        for (number, usage) in changed_segments {
            if usage.live_rows == 0 {
                self.by_number.remove(&number);
                usage.retire();
                emptied.push(usage.segment);
            } else {
                self.by_number.insert(number, usage);
            }
        }

        (std::mem::replace(&mut self.index, index), emptied)
    }

    fn usage(&self, location: RowLocation) -> &SegmentUsage {
        self.by_number.get(&location.segment()).expect("a segment stays while the index has a row of it")
    }
}

fn manifest(segments: &BTreeMap<u64, SegmentUsage>) -> ManifestChanges {
    segments.iter().map(|(number, usage)| (*number, usage.manifest_record())).collect()
}

/// The changes that one commit makes to [`Segments`]. The new segment files are complete, but dropping the update
/// deletes them unless [`Self::keep_files_on_drop`] was called.
#[derive(Debug)]
pub(super) struct Update {
    /// The complete new index, which shares its unchanged blocks with the old index.
    index: Index,
    /// The new segments, and the updated usage of the segments that lose data, by segment number.
    changed_segments: BTreeMap<u64, SegmentUsage>,
    /// The numbers of the unreadable segments that this update removes from the manifest.
    pub(super) dropped_unreadable_segments: Vec<u64>,
}

impl Update {
    pub(super) fn manifest(&self) -> ManifestChanges {
        manifest(&self.changed_segments)
            .into_iter()
            .chain(self.dropped_unreadable_segments.iter().map(|number| (*number, None)))
            .collect()
    }

    pub(super) fn keep_files_on_drop(&self) {
        for usage in self.changed_segments.values() {
            usage.segment.keep_files_on_drop();
        }
    }
}
