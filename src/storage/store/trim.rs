//! Takes evicted records out of the rows that are copied, to another segment or into an export.
//!
//! What is evicted is read from the topic's row *in the same store*. The running state may be further, but a restart begins with
//! the store, and needs all that it retained.

use super::StoreError;
use super::segments::RowRef;
use crate::state::eviction;
use crate::state::rows::PackedKey;

/// Trims rows. It is quickest if they come sorted.
pub(super) struct Trimmer<Get> {
    /// Reads a row that isn't packed.
    get: Get,
    /// The last answer of [`eviction::boundary`].
    boundary: Option<PackedKey>,
}

impl<Get: Fn(&[u8]) -> Result<Option<Vec<u8>>, StoreError>> Trimmer<Get> {
    pub(super) fn new(get: Get) -> Self {
        Self { get, boundary: None }
    }

    /// The retained part of a row, which may have a later key. `None` if there is none.
    pub(super) fn read(&mut self, row: &RowRef) -> Result<Option<(PackedKey, Vec<u8>)>, StoreError> {
        Ok(match self.boundary_after(&row.key)? {
            Some(boundary) => eviction::trim(row.key, row.read()?, &boundary),
            None => Some((row.key, row.read()?)),
        })
    }

    /// Where the retained records of its topic begin, if the row with this key begins earlier.
    pub(super) fn boundary_after(&mut self, key: &PackedKey) -> Result<Option<PackedKey>, StoreError> {
        if !self.boundary.is_some_and(|boundary| eviction::are_neighbours(&boundary, key)) {
            self.boundary = (self.get)(&eviction::topic_key(key))?.and_then(|topic| eviction::boundary(key, &topic));
        }
        Ok(self.boundary.filter(|boundary| key < boundary))
    }
}
