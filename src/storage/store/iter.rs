//! Iterating over rows.

use std::ops::Range;
use std::vec;

use super::contents::ReadRow;
use super::{Row, Store, StoreError, layout};

/// How many bytes of rows the iterator reads ahead.
pub(super) const CHUNK_BYTES: usize = 1024 * 1024;

/// An iterator over the key-value pairs of a range. It verifies their checksums, reads chunks of bounded size, and
/// holds no lock in between, so a slow consumer blocks no commit.
#[derive(Debug)]
pub struct Rows {
    store: Store,
    /// The range that is not read yet.
    unread_keys: Range<Vec<u8>>,
    reverse: bool,
    read_ahead: vec::IntoIter<ReadRow>,
}

impl Rows {
    pub(super) fn new(store: Store, keys: Range<Vec<u8>>, reverse: bool) -> Self {
        Self { store, unread_keys: keys, reverse, read_ahead: Vec::new().into_iter() }
    }

    /// Returns the next row's key, with its value or its read error. An unreadable row doesn't end the iteration.
    pub(crate) fn next_with_key(&mut self) -> Option<ReadRow> {
        if self.read_ahead.as_slice().is_empty() {
            let chunk = self.store.contents().chunk(&self.unread_keys, self.reverse, CHUNK_BYTES);
            self.read_ahead = chunk.read().into_iter();

            let (last, _) = self.read_ahead.as_slice().last()?;
            if self.reverse {
                self.unread_keys.end.clone_from(last);
            } else {
                self.unread_keys.start = layout::key_after(last);
            }
        }
        self.read_ahead.next()
    }
}

impl Iterator for Rows {
    type Item = Result<Row, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        let (key, value) = self.next_with_key()?;
        if value.is_err() {
            // An error ends the iteration.
            *self = Self::new(self.store.clone(), Range::default(), self.reverse);
        }
        Some(value.map(|value| (key, value)))
    }
}
