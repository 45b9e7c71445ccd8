//! The contents of a store as of one commit: the rows in sled, and the locations of the rows in segments.

use std::collections::BTreeMap;
use std::iter;
use std::ops::Range;
use std::sync::Arc;

use super::directory::Directory;
use super::key::Key;
use super::segments::{RowRef, Segments, UpdateBuilder};
use super::{Row, StoreError, bulk};

/// A row's key, with either its verified value or the read error.
pub(super) type ReadRow = (Vec<u8>, Result<Vec<u8>, StoreError>);

/// The few rows that are stored in the sled database itself instead of in segment files, by key.
pub(super) type SledRows = BTreeMap<Vec<u8>, Arc<[u8]>>;

/// All rows of a store. A clone is a snapshot: its rows stay readable regardless of later commits.
#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    pub(super) in_sled: Arc<SledRows>,
    pub(super) segments: Segments,
}

/// Consecutive rows that can be read without holding the store's lock.
#[derive(Debug)]
pub(super) struct Chunk {
    in_sled: Vec<Row>,
    in_segments: Vec<RowRef>,
    reverse: bool,
}

impl Contents {
    /// Selects about `bytes` of rows from the start of a range, or from its end if `reverse` is set. The chunk is empty
    /// only if the range has no rows.
    pub(super) fn chunk(&self, keys: &Range<Vec<u8>>, reverse: bool, bytes: usize) -> Chunk {
        let in_sled = self.range_in_sled(keys);
        let in_segments = self.segments.range(keys);
        if reverse {
            Chunk::merge(in_sled.rev(), in_segments.rev(), reverse, bytes)
        } else {
            Chunk::merge(in_sled, in_segments, reverse, bytes)
        }
    }

    pub(super) fn range_in_sled(
        &self,
        keys: &Range<Vec<u8>>,
    ) -> impl DoubleEndedIterator<Item = (&Vec<u8>, &Arc<[u8]>)> + use<'_> {
        // `BTreeMap::range` panics if the start is greater than the end.
        let rows = if keys.is_empty() { None } else { Some(self.in_sled.range::<Vec<u8>, _>(&keys.start..&keys.end)) };
        rows.into_iter().flatten()
    }

    /// Adds rows one segment at a time, to bound memory use. Dropping `self` deletes the new segments' files, unless
    /// [`Segments::keep_files_on_drop`] was called.
    pub(super) fn add_rows(
        &mut self,
        directory: &Arc<Directory>,
        rows: impl Iterator<Item = Result<Row, StoreError>>,
    ) -> Result<(), StoreError> {
        let mut rows = rows.fuse();
        while self.add_segment(directory, &mut rows)? {}
        Ok(())
    }

    /// Adds rows until a segment is full, or the rows end. Returns whether there were any.
    pub(super) fn add_segment(
        &mut self,
        directory: &Arc<Directory>,
        rows: &mut impl Iterator<Item = Result<Row, StoreError>>,
    ) -> Result<bool, StoreError> {
        let Some(first) = rows.next() else { return Ok(false) };

        let mut builder = UpdateBuilder::new(&self.segments, directory);
        for row in iter::once(first).chain(rows) {
            let (key, value) = row?;
            match Key::parse(&key) {
                Some(key) => builder.put(key, &value)?,
                None => drop(Arc::make_mut(&mut self.in_sled).insert(key, value.into())),
            }
            if builder.has_full_segment() {
                break;
            }
        }

        let update = builder.finish()?;
        self.segments.apply(update);
        Ok(true)
    }
}

impl Chunk {
    /// Takes rows from two sorted iterators in their combined order, until the rows fill `remaining_bytes`.
    fn merge<'a>(
        in_sled: impl Iterator<Item = (&'a Vec<u8>, &'a Arc<[u8]>)>,
        in_segments: impl Iterator<Item = RowRef>,
        reverse: bool,
        mut remaining_bytes: usize,
    ) -> Self {
        let mut in_sled = in_sled.peekable();
        let mut in_segments = in_segments.peekable();
        let mut chunk = Self { in_sled: Vec::new(), in_segments: Vec::new(), reverse };

        while remaining_bytes > 0 {
            let is_next = |row: &RowRef| in_sled.peek().is_none_or(|(key, _)| (*row.key < ***key) != reverse);
            if let Some(row) = in_segments.next_if(is_next) {
                remaining_bytes = remaining_bytes.saturating_sub(row.memory_bytes());
                chunk.in_segments.push(row);
            } else if let Some((key, value)) = in_sled.next() {
                remaining_bytes = remaining_bytes.saturating_sub(key.len() + value.len());
                chunk.in_sled.push((key.clone(), value.to_vec()));
            } else {
                break;
            }
        }
        chunk
    }

    /// Removes the rows that are in segments and match `predicate` from the chunk, and returns them unread.
    pub(super) fn extract_unread(&mut self, predicate: impl Fn(&RowRef) -> bool) -> Vec<RowRef> {
        self.in_segments.extract_if(.., |row| predicate(row)).collect()
    }

    /// Reads the chunk's rows, and returns them in iteration order.
    pub(super) fn read(self) -> Vec<ReadRow> {
        let in_segments = bulk::read_batch(&self.in_segments).into_iter().map(|(key, value)| (key.to_vec(), value));
        let mut rows: Vec<_> =
            self.in_sled.into_iter().map(|(key, value)| (key, Ok(value))).chain(in_segments).collect();
        rows.sort_by(|(one, _), (other, _)| if self.reverse { other.cmp(one) } else { one.cmp(other) });
        rows
    }
}
