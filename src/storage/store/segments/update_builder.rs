//! Writes the new segments of a commit, and works out its changes to the index and the manifest.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Instant;

use super::{SegmentUsage, Segments, Update};
use crate::storage::store::directory::Directory;
use crate::storage::store::error::StoreError;
use crate::storage::store::index::RowLocation;
use crate::storage::store::key::Key;
use crate::storage::store::segment::SegmentWriter;

/// A commit in preparation. It writes new rows to segment files, and collects the changes to the index and the manifest
/// in an [`Update`].
#[derive(Debug)]
pub(in crate::storage::store) struct UpdateBuilder<'a> {
    old_segments: &'a Segments,
    directory: &'a Arc<Directory>,
    changed_segments: BTreeMap<u64, SegmentUsage>,
    /// The new location of each changed row, in the order of the changes. A location of `None` deletes the row.
    locations: Vec<(Key, Option<RowLocation>)>,
    /// The segments that are being written: one for metadata rows (key `true`), and one for packed rows (key `false`).
    writers: BTreeMap<bool, SegmentWriter>,
}

impl<'a> UpdateBuilder<'a> {
    pub(in crate::storage::store) fn new(old_segments: &'a Segments, directory: &'a Arc<Directory>) -> Self {
        Self {
            old_segments,
            directory,
            changed_segments: BTreeMap::new(),
            locations: Vec::new(),
            writers: BTreeMap::new(),
        }
    }

    pub(in crate::storage::store) fn put(&mut self, key: Key, value: &[u8]) -> Result<(), StoreError> {
        if self.writers.get(&key.is_metadata()).is_some_and(SegmentWriter::is_full) {
            self.close_segment(key.is_metadata())?;
        }

        let writer = match self.writers.entry(key.is_metadata()) {
            Entry::Occupied(writer) => writer.into_mut(),
            Entry::Vacant(none) => none.insert(SegmentWriter::create(self.directory, key.is_metadata())?),
        };
        self.locations.push((key, Some(writer.append(key, value)?)));
        Ok(())
    }

    pub(in crate::storage::store) fn delete(&mut self, key: Key) {
        self.locations.push((key, None));
    }

    /// Notes that a live row now contains evicted messages or idempotency keys, so that a sweep erases them later.
    pub(in crate::storage::store) fn note_eviction(&mut self, location: RowLocation) {
        self.usage(location).note_deletion();
    }

    pub(in crate::storage::store) fn has_full_segment(&self) -> bool {
        self.writers.values().any(SegmentWriter::is_full)
    }

    /// Makes the new segments durable, and builds the new index.
    pub(in crate::storage::store) fn finish(mut self) -> Result<Update, StoreError> {
        if !self.writers.is_empty() {
            for is_metadata in [false, true] {
                self.close_segment(is_metadata)?;
            }
            self.directory.sync_segments()?;
        }

        // The sort is stable, so the last change of a row wins.
        let mut locations = std::mem::take(&mut self.locations);
        locations.sort_by_key(|(key, _)| *key);
        locations.dedup_by(|(key, later), (kept_key, kept)| {
            if key != kept_key {
                return false;
            }
            if let Some(superseded) = std::mem::replace(kept, *later) {
                self.mark_dead(superseded);
            }
            true
        });

        let mut index = self.old_segments.index.clone();
        index.apply_changes(&locations, |old| self.mark_dead(old));
        Ok(Update { index, changed_segments: self.changed_segments, dropped_unreadable_segments: Vec::new() })
    }

    fn close_segment(&mut self, is_metadata: bool) -> Result<(), StoreError> {
        if let Some(writer) = self.writers.remove(&is_metadata) {
            let segment = writer.finish()?;
            self.changed_segments.insert(segment.number(), SegmentUsage::new(segment, Instant::now()));
        }
        Ok(())
    }

    fn mark_dead(&mut self, location: RowLocation) {
        self.usage(location).mark_dead(location.row());
    }

    fn usage(&mut self, location: RowLocation) -> &mut SegmentUsage {
        self.changed_segments.entry(location.segment()).or_insert_with(|| self.old_segments.usage(location).clone())
    }
}
