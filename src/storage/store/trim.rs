//! Takes evicted records out of the rows that are copied, to another segment or into an export.
//!
//! What is evicted is read from the topic's row *in the same store*. The running state may be further, but a restart begins with
//! the store, and needs all that it retained.

use super::index::Index;
use super::{Store, StoreError};
use crate::state::eviction;
use crate::state::rows::PackedKey;

/// Trims some rows of a store, and looks up their topics. It is quickest if they come sorted.
pub(super) struct Trimmer<'a> {
    store: &'a Store,
    /// The last answer of [`eviction::boundary`].
    boundary: Option<PackedKey>,
}

impl<'a> Trimmer<'a> {
    pub(super) fn new(store: &'a Store) -> Self {
        Self { store, boundary: None }
    }

    /// The retained part of a row, which may have a later key. `None` if there is none.
    pub(super) fn trim(&mut self, key: PackedKey, value: Vec<u8>) -> Result<Option<(PackedKey, Vec<u8>)>, StoreError> {
        Ok(match self.boundary_after(&key)? {
            Some(boundary) => eviction::trim(key, value, &boundary),
            None => Some((key, value)),
        })
    }

    /// Where the retained records of its topic begin, if the row with this key begins earlier.
    pub(super) fn boundary_after(&mut self, key: &PackedKey) -> Result<Option<PackedKey>, StoreError> {
        if !self.boundary.is_some_and(|boundary| eviction::are_neighbours(&boundary, key)) {
            let topic = self.store.get_from_sled(&eviction::topic_key(key))?;
            self.boundary = topic.and_then(|topic| eviction::boundary(key, &topic));
        }
        Ok(self.boundary.filter(|boundary| key < boundary))
    }
}

/// The [boundaries](eviction::boundary) that have a row before them: those of messages and those of keys, each sorted. An export
/// collects them as it passes the topics, which come before all packed rows, and so looks up none.
#[derive(Debug, Default)]
pub(super) struct Boundaries([Vec<PackedKey>; 2]);

impl Boundaries {
    /// To be called with the rows that aren't packed, in order.
    pub(super) fn collect(&mut self, key: &[u8], value: &[u8], index: &Index) {
        for (sorted, boundary) in self.0.iter_mut().zip(eviction::boundaries(key, value).into_iter().flatten()) {
            if eviction::key_before(&boundary).is_some_and(|evicted| index.at_or_before(&evicted).is_some()) {
                sorted.push(boundary);
            }
        }
    }

    /// As [`Trimmer::boundary_after`].
    pub(super) fn after(&self, key: &PackedKey) -> Option<&PackedKey> {
        let mut next = self.0.iter().filter_map(|sorted| sorted.get(sorted.partition_point(|other| other <= key)));
        next.find(|boundary| eviction::are_neighbours(boundary, key))
    }
}
