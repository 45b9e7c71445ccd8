//! Takes evicted records out of the rows that are copied, to another segment or into an export.
//!
//! The topic's metadata row *in the same store* decides which records are evicted. The running state machine may have
//! evicted more, but a restart begins from the store, and needs every record that the checkpoint retained.

use super::index::Index;
use super::key::Key;
use super::segments::{RowRef, Segments};
use super::{StoreError, bulk};
use crate::state::eviction;
use crate::state::rows::PackedKey;

/// The [eviction boundaries](eviction::boundaries) of the topics that still have evicted records in the store. There is
/// one sorted list for messages, and one for idempotency keys.
#[derive(Debug, Default)]
pub(super) struct EvictionBoundaries([Vec<PackedKey>; 2]);

impl EvictionBoundaries {
    /// Reads the boundaries of the topics to which `rows` belong.
    pub(super) fn of(rows: &[RowRef], segments: &Segments) -> Result<Self, StoreError> {
        let topic = |row: &RowRef| Key::of(&eviction::topic_key(row.key.packed()?));
        let mut topics: Vec<_> = rows.iter().filter_map(topic).collect();
        topics.sort_unstable();
        topics.dedup();

        let mut boundaries = Self::default();
        for (key, value) in bulk::read(topics.into_iter().filter_map(|key| segments.get(key))) {
            boundaries.collect(&key, &value?, &segments.index);
        }
        Ok(boundaries)
    }

    /// Adds a topic's boundaries if the given row is a topic's metadata row. Rows must be passed in key order.
    pub(super) fn collect(&mut self, key: &[u8], value: &[u8], index: &Index) {
        for (sorted, boundary) in self.0.iter_mut().zip(eviction::boundaries(key, value).into_iter().flatten()) {
            if eviction::key_before(&boundary).is_some_and(|evicted| index.at_or_before(Key(evicted)).is_some()) {
                sorted.push(boundary);
            }
        }
    }

    /// If the row with this key begins with evicted records, returns the key at which its topic's retained records
    /// begin.
    pub(super) fn after(&self, key: &PackedKey) -> Option<&PackedKey> {
        let mut next = self.0.iter().filter_map(|sorted| sorted.get(sorted.partition_point(|other| other <= key)));
        next.find(|boundary| eviction::same_kind_and_topic(boundary, key))
    }

    /// Removes the evicted records from a row, which may give it a later key. Returns `None` if all of its records are
    /// evicted.
    pub(super) fn trim(&self, key: Key, value: Vec<u8>) -> Option<(Key, Vec<u8>)> {
        match self.after(&key.0) {
            Some(boundary) => eviction::trim(key.0, value, boundary).map(|(key, value)| (Key(key), value)),
            None => Some((key, value)),
        }
    }
}
