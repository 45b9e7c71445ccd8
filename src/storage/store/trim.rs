//! Takes evicted records out of the rows that are copied, to another segment or into an export.
//!
//! What is evicted is read from the topic's row *in the same store*. The running state may be further, but a restart begins with
//! the store, and needs all that it retained.

use super::index::Index;
use super::key::Key;
use super::segments::{RowRef, Segments};
use super::{StoreError, bulk};
use crate::state::eviction;
use crate::state::rows::PackedKey;

/// The [boundaries](eviction::boundaries) that have a row before them: those of messages and those of keys, each sorted.
#[derive(Debug, Default)]
pub(super) struct Boundaries([Vec<PackedKey>; 2]);

impl Boundaries {
    /// Those of the topics to which these rows belong.
    pub(super) fn of(rows: &[RowRef], segments: &Segments) -> Result<Self, StoreError> {
        let topic = |row: &RowRef| Key::of(&eviction::topic_key(row.key.packed()?));
        let (mut topics, mut boundaries) = (Vec::from_iter(rows.iter().filter_map(topic)), Self::default());
        topics.sort_unstable();
        topics.dedup();
        for (key, value) in bulk::read(topics.into_iter().filter_map(|key| segments.get(key))) {
            boundaries.collect(&key, &value?, &segments.index);
        }
        Ok(boundaries)
    }

    /// Takes those of a row, if it is a topic's. Rows must come sorted.
    pub(super) fn collect(&mut self, key: &[u8], value: &[u8], index: &Index) {
        for (sorted, boundary) in self.0.iter_mut().zip(eviction::boundaries(key, value).into_iter().flatten()) {
            if eviction::key_before(&boundary).is_some_and(|evicted| index.at_or_before(Key(evicted)).is_some()) {
                sorted.push(boundary);
            }
        }
    }

    /// Where the retained records of its topic begin, if the row with this key begins earlier.
    pub(super) fn after(&self, key: &PackedKey) -> Option<&PackedKey> {
        let mut next = self.0.iter().filter_map(|sorted| sorted.get(sorted.partition_point(|other| other <= key)));
        next.find(|boundary| eviction::same_kind_and_topic(boundary, key))
    }

    /// The retained part of a row, which may have a later key. `None` if there is none.
    pub(super) fn trim(&self, key: Key, value: Vec<u8>) -> Option<(Key, Vec<u8>)> {
        match self.after(&key.0) {
            Some(boundary) => eviction::trim(key.0, value, boundary).map(|(key, value)| (Key(key), value)),
            None => Some((key, value)),
        }
    }
}
