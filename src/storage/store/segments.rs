//! The segments of a store, and which of their rows are still alive.
//!
//! The *manifest* in sled has a record for each segment: where its table is, and a bit for each row that was deleted or
//! replaced. So deleting a gigabyte changes a few kilobytes, and a segment's file goes with its last row.

use std::collections::BTreeMap;
use std::iter;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::directory::Directory;
use super::error::StoreError;
use super::index::{Index, Place};
use super::segment::{Segment, SegmentWriter, TableRef};
use crate::state::eviction::are_neighbours;
use crate::state::rows::PackedKey;

/// A large index takes about a millisecond for this many changes.
const STEP_CHANGES: usize = 1024;

/// Records of the manifest, by the number of their segment. `None` removes one.
pub(super) type ManifestChanges = Vec<(u64, Option<Vec<u8>>)>;

#[derive(Serialize, Deserialize)]
struct ManifestRecord<'a> {
    table: TableRef,
    dead: &'a [u8],
}

/// A clone keeps all of its rows readable, whatever is committed meanwhile.
#[derive(Clone, Debug, Default)]
pub(super) struct Segments {
    pub(super) index: Index,
    by_number: BTreeMap<u64, Usage>,
    pub(super) unreadable: Vec<Unreadable>,
}

/// A segment of the manifest whose table could not be read when the store was opened. Its rows are not in the index. Its
/// record stays, so that they are back at the next start if its file is.
#[derive(Clone, Debug)]
pub(super) struct Unreadable {
    number: u64,
    record: Vec<u8>,
    pub(super) why: String,
    pub(super) since: Instant,
}

/// A segment, and what is alive in it.
#[derive(Clone, Debug)]
pub(super) struct Usage {
    pub(super) segment: Arc<Segment>,
    dead: Vec<u8>,
    pub(super) live_rows: usize,
    pub(super) live_bytes: u64,
    /// The evicted records with which its living rows begin. `None` until they are counted.
    pub(super) evicted_bytes: Option<u64>,
    /// It holds nothing that the store has deleted before this time. `None` if it is known to hold nothing deleted at all.
    pub(super) unswept_since: Option<Instant>,
}

/// A row that can be read without a lock.
#[derive(Debug)]
pub(super) struct RowRef {
    pub(super) key: PackedKey,
    pub(super) segment: Arc<Segment>,
    pub(super) row: u16,
}

impl RowRef {
    /// The value, verified.
    pub(super) fn read(&self) -> Result<Vec<u8>, StoreError> {
        self.segment.read(self.row, &self.key)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segment.row_bytes(self.row)
    }
}

impl Usage {
    fn new(segment: Segment, written_at: Instant) -> Self {
        let (live_rows, live_bytes) = (segment.rows(), segment.rows_bytes());
        let (segment, dead) = (Arc::new(segment), vec![0; live_rows.div_ceil(8)]);
        Self { segment, dead, live_rows, live_bytes, evicted_bytes: None, unswept_since: Some(written_at) }
    }

    /// What a rewrite would free, as far as it is counted.
    pub(super) fn dead_bytes(&self) -> u64 {
        self.segment.rows_bytes() - self.live_bytes + self.evicted_bytes.unwrap_or(0)
    }

    pub(super) fn is_alive(&self, row: u16) -> bool {
        !is_set(&self.dead, row)
    }

    pub(super) fn row(&self, key: PackedKey, row: u16) -> RowRef {
        RowRef { key, segment: Arc::clone(&self.segment), row }
    }

    /// Whether something else reads the segment.
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.segment) > 1
    }

    /// The living rows that could not be read.
    pub(super) fn damaged_rows(&self) -> Vec<RowRef> {
        let damage = self.segment.damage();
        damage.rows.iter().filter(|(row, _)| self.is_alive(**row)).map(|(row, key)| self.row(*key, *row)).collect()
    }

    pub(super) fn has_damaged_rows(&self) -> bool {
        self.segment.damage().rows.keys().any(|row| self.is_alive(*row))
    }

    /// Lets its file go with the last reader.
    pub(super) fn retire(&self) {
        self.segment.retire(self.unswept_since.unwrap_or_else(Instant::now));
    }

    fn note_deletion(&mut self) {
        self.evicted_bytes = None;
        self.unswept_since.get_or_insert_with(Instant::now);
    }

    fn kill(&mut self, row: u16) {
        self.note_deletion();
        if self.is_alive(row)
            && let Some(byte) = self.dead.get_mut(usize::from(row / 8))
        {
            *byte |= 1 << (row % 8);
            self.live_rows -= 1;
            self.live_bytes -= self.segment.row_bytes(row);
        }
    }

    fn record(&self) -> Option<Vec<u8>> {
        let record = ManifestRecord { table: self.segment.table, dead: &self.dead };
        (self.live_rows > 0).then(|| postcard::to_stdvec(&record).expect("a vector can grow"))
    }
}

fn is_set(bits: &[u8], row: u16) -> bool {
    bits.get(usize::from(row / 8)).is_some_and(|byte| byte & 1 << (row % 8) != 0)
}

impl Segments {
    /// Reads the table of each segment in the manifest.
    pub(super) fn open(directory: &Arc<Directory>, manifest: &[(u64, Vec<u8>)]) -> Result<Self, StoreError> {
        // A record has a bit for each row.
        let mut rows = Vec::with_capacity(manifest.iter().map(|(_, record)| 8 * record.len()).sum());
        let mut segments = Self::default();
        for (number, record) in manifest {
            let ManifestRecord { table, dead } = postcard::from_bytes(record)
                .map_err(|_| directory.damaged(format!("the record of segment {number} can't be read")))?;
            let (segment, table) = match Segment::open(directory, *number, table) {
                Err(StoreError::Damaged { what: why, .. }) => {
                    let (number, record, since) = (*number, record.clone(), Instant::now());
                    segments.unreadable.push(Unreadable { number, record, why, since });
                    continue;
                }
                opened => opened?,
            };
            let written_at = segment.written_at()?;
            let mut usage = Usage::new(segment, written_at);
            for (row, entry) in table.entries() {
                if is_set(dead, row) {
                    usage.kill(row);
                } else {
                    rows.push((entry.key, Place::new(*number, row)));
                }
            }
            segments.by_number.insert(*number, usage);
        }
        Ok(Self { index: Index::of(rows), ..segments })
    }

    /// Oldest first.
    pub(super) fn all(&self) -> impl DoubleEndedIterator<Item = &Usage> {
        self.by_number.values()
    }

    /// The oldest segment after the one with this number.
    pub(super) fn after(&self, number: u64) -> Option<&Usage> {
        self.by_number.range(number + 1..).next().map(|(_, usage)| usage)
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.all().map(|usage| usage.segment.file_bytes()).sum()
    }

    pub(super) fn manifest(&self) -> ManifestChanges {
        let unreadable = self.unreadable.iter().map(|segment| (segment.number, Some(segment.record.clone())));
        manifest(&self.by_number).into_iter().chain(unreadable).collect()
    }

    /// Records how much of a segment's living rows is evicted. No commit may have come between.
    pub(super) fn set_evicted_bytes(&mut self, number: u64, bytes: u64) {
        if let Some(usage) = self.by_number.get_mut(&number) {
            usage.evicted_bytes = Some(bytes);
            usage.unswept_since = usage.unswept_since.filter(|_| usage.dead_bytes() > 0);
        }
    }

    /// The update that removes the unreadable segments from the manifest.
    pub(super) fn without_unreadable(&self) -> Update {
        Update { forgotten: self.unreadable.iter().map(|segment| segment.number).collect(), ..Update::default() }
    }

    /// The rows in a range, sorted by key.
    pub(super) fn range(&self, keys: &Range<Vec<u8>>) -> impl DoubleEndedIterator<Item = RowRef> {
        self.index.range(keys).map(|found| self.row(found))
    }

    /// A row that the index has found.
    pub(super) fn row(&self, (key, place): (PackedKey, Place)) -> RowRef {
        self.usage(place).row(key, place.row())
    }

    /// Takes over what has been committed. Returns the segments that are no longer needed: dropping them deletes files,
    /// which takes too long for a lock.
    pub(super) fn apply(&mut self, Update { changed, removed, added, forgotten }: Update) -> Vec<Arc<Segment>> {
        self.unreadable.retain(|segment| !forgotten.contains(&segment.number));
        for (first, last) in removed {
            self.index.remove(&first, &last);
        }
        for (key, place) in added {
            self.index.insert(&key, place);
        }
        let mut emptied = Vec::new();
        for (number, usage) in changed {
            if usage.live_rows == 0 {
                self.by_number.remove(&number);
                usage.retire();
                emptied.push(usage.segment);
            } else {
                self.by_number.insert(number, usage);
            }
        }
        emptied
    }

    fn usage(&self, place: Place) -> &Usage {
        self.by_number.get(&place.segment()).expect("a segment stays while the index has a row of it")
    }
}

fn manifest(segments: &BTreeMap<u64, Usage>) -> ManifestChanges {
    segments.iter().map(|(number, usage)| (*number, usage.record())).collect()
}

/// The changes of one commit to [`Segments`]. Its new files are complete, but deleted again unless it is
/// [kept](Self::keep).
#[derive(Debug, Default)]
pub(super) struct Update {
    /// New segments, and copies of those that lose rows.
    changed: BTreeMap<u64, Usage>,
    /// The first and the last key of each range to remove, before `added` is inserted.
    removed: Vec<(PackedKey, PackedKey)>,
    added: BTreeMap<PackedKey, Place>,
    /// The numbers of [`Unreadable`] segments that are no longer needed.
    pub(super) forgotten: Vec<u64>,
}

impl Update {
    pub(super) fn manifest(&self) -> ManifestChanges {
        manifest(&self.changed).into_iter().chain(self.forgotten.iter().map(|number| (*number, None))).collect()
    }

    pub(super) fn keep(&self) {
        self.changed.values().for_each(|usage| usage.segment.keep());
    }

    /// Small updates that add up to this one. After each, a topic has all of its old messages or all of its new ones.
    pub(super) fn into_steps(self) -> impl Iterator<Item = Self> {
        let Self { changed, mut removed, added, forgotten } = self;
        let (emptied, living) = changed.into_iter().partition(|(_, usage)| usage.live_rows == 0);
        removed.sort_unstable();
        let (mut removed, mut added) = (removed.into_iter().peekable(), added.into_iter().peekable());
        let of_index = iter::from_fn(move || {
            let mut step = Self::default();
            while step.index_changes() < STEP_CHANGES {
                let next = [removed.peek().map(|(first, _)| *first), added.peek().map(|(key, _)| *key)];
                let Some(next) = next.into_iter().flatten().min() else { break };
                step.removed.extend(iter::from_fn(|| removed.next_if(|(first, _)| are_neighbours(first, &next))));
                step.added.extend(iter::from_fn(|| added.next_if(|(key, _)| are_neighbours(key, &next))));
            }
            (step.index_changes() > 0).then_some(step)
        });
        // A segment is there as long as the index has a row of it.
        let first = Self { changed: living, ..Self::default() };
        let last = Self { changed: emptied, forgotten, ..Self::default() };
        iter::once(first).chain(of_index).chain([last])
    }

    fn index_changes(&self) -> usize {
        self.removed.len() + self.added.len()
    }
}

/// Builds an [`Update`], and writes the new rows as they come.
#[derive(Debug)]
pub(super) struct Edit<'a> {
    before: &'a Segments,
    directory: &'a Arc<Directory>,
    update: Update,
    writer: Option<SegmentWriter>,
    /// Rows of this edit that it has deleted or replaced again.
    superseded: Vec<Place>,
}

impl<'a> Edit<'a> {
    pub(super) fn new(before: &'a Segments, directory: &'a Arc<Directory>) -> Self {
        Self { before, directory, update: Update::default(), writer: None, superseded: Vec::new() }
    }

    pub(super) fn put(&mut self, key: &PackedKey, value: &[u8]) -> Result<(), StoreError> {
        if self.writer.as_ref().is_some_and(SegmentWriter::is_full) {
            self.close_segment()?;
        }
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(SegmentWriter::create(self.directory)?),
        };
        self.superseded.extend(self.update.added.insert(*key, writer.append(key, value)?));
        self.before.index.get(key).into_iter().for_each(|old| self.kill(old));
        Ok(())
    }

    pub(super) fn delete(&mut self, key: &PackedKey) {
        self.superseded.extend(self.update.added.remove(key));
        if let Some(old) = self.before.index.get(key) {
            self.kill(old);
            self.update.removed.push((*key, *key));
        }
    }

    /// Deletes the keys in a range that existed before.
    pub(super) fn delete_range(&mut self, keys: &Range<Vec<u8>>) {
        let mut removed = None;
        for (key, old) in self.before.index.range(keys) {
            self.superseded.extend(self.update.added.remove(&key));
            self.kill(old);
            removed = Some((removed.map_or(key, |(first, _)| first), key));
        }
        self.update.removed.extend(removed);
    }

    /// Notes that some of the records of a row are evicted.
    pub(super) fn shorten(&mut self, place: Place) {
        self.usage(place).note_deletion();
    }

    /// Makes the new segments durable.
    pub(super) fn finish(mut self) -> Result<Update, StoreError> {
        if self.writer.is_some() {
            self.close_segment()?;
            self.directory.sync_segments()?;
        }
        std::mem::take(&mut self.superseded).into_iter().for_each(|place| self.kill(place));
        Ok(self.update)
    }

    fn close_segment(&mut self) -> Result<(), StoreError> {
        if let Some(writer) = self.writer.take() {
            let segment = writer.finish()?;
            self.update.changed.insert(segment.number(), Usage::new(segment, Instant::now()));
        }
        Ok(())
    }

    fn kill(&mut self, place: Place) {
        self.usage(place).kill(place.row());
    }

    fn usage(&mut self, place: Place) -> &mut Usage {
        self.update.changed.entry(place.segment()).or_insert_with(|| self.before.usage(place).clone())
    }
}
