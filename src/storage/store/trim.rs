//! Removes evicted records (messages and idempotency keys) from the packed rows that are copied to another segment or
//! into an export.
//!
//! The topic's metadata row *in the same store* decides which records are evicted. The running state machine may have
//! evicted more, but a restart begins from the store, and needs every record that the checkpoint retained.

use super::index::Index;
use super::key::Key;
use super::segments::{RowRef, Segments};
use super::{StoreError, bulk};
use crate::state::eviction;
use crate::state::rows::PackedKey;

/// For each topic that still has evicted data in the store, the [key at which its retained data
/// begins](eviction::boundaries). There is one sorted list for messages, and one for idempotency keys.
#[derive(Debug, Default)]
pub(super) struct EvictionBoundaries([Vec<PackedKey>; 2]);

impl EvictionBoundaries {
    /// Reads where the retained data begins in each topic to which `rows` belong.
    pub(super) fn for_rows(rows: &[RowRef], segments: &Segments) -> Result<Self, StoreError> {
        let topic = |row: &RowRef| Key::parse(&eviction::topic_key(row.key.packed()?));
        let mut topics: Vec<_> = rows.iter().filter_map(topic).collect();
        topics.sort_unstable();
        topics.dedup();

        let mut boundaries = Self::default();
        for (key, value) in bulk::read(topics.into_iter().filter_map(|key| segments.get(key))) {
            boundaries.note_topic_row(&key, &value?, &segments.index);
        }
        Ok(boundaries)
    }

    /// If the given row is a topic's metadata row, notes where that topic's retained data begins. Rows must be passed
    /// in key order.
    pub(super) fn note_topic_row(&mut self, key: &[u8], value: &[u8], index: &Index) {
        for (sorted, boundary) in self.0.iter_mut().zip(eviction::boundaries(key, value).into_iter().flatten()) {
            if eviction::key_before(&boundary).is_some_and(|evicted| index.at_or_before(Key(evicted)).is_some()) {
                sorted.push(boundary);
            }
        }
    }

    /// If the packed row with this key begins with evicted data, returns the key at which its topic's retained data
    /// begins.
    pub(super) fn first_retained_key_after(&self, key: &PackedKey) -> Option<&PackedKey> {
        let mut next = self.0.iter().filter_map(|sorted| sorted.get(sorted.partition_point(|other| other <= key)));
        next.find(|boundary| eviction::same_kind_and_topic(boundary, key))
    }

    /// Removes the evicted messages or idempotency keys from a packed row, which may give it a later key. Returns
    /// `None` if nothing is left.
    pub(super) fn trim(&self, key: Key, value: Vec<u8>) -> Option<(Key, Vec<u8>)> {
        match self.first_retained_key_after(&key.0) {
            Some(boundary) => eviction::trim(key.0, value, boundary).map(|(key, value)| (Key(key), value)),
            None => Some((key, value)),
        }
    }
}
