//! Iterating over rows.

use std::ops::Range;
use std::vec;

use super::{Row, Store, StoreError, layout};

/// An iterator over the key-value pairs of a range. It verifies their checksums, reads chunks of bounded size, and
/// holds no lock in between, so a slow consumer blocks no commit.
#[derive(Debug)]
pub struct Rows {
    store: Store,
    /// The range that is not read yet. `None` at the end, or after an error.
    rest: Option<Range<Vec<u8>>>,
    reverse: bool,
    ahead: vec::IntoIter<Row>,
}

impl Rows {
    pub(super) fn new(store: Store, keys: Range<Vec<u8>>, reverse: bool) -> Self {
        Self { store, rest: Some(keys), reverse, ahead: Vec::new().into_iter() }
    }

    fn read_ahead(&mut self) -> Result<(), StoreError> {
        let Some(mut rest) = self.rest.take() else { return Ok(()) };
        let rows = self.store.database().chunk(&rest, self.reverse)?;
        if let Some((key, _)) = rows.last() {
            // `rest` is a range of database keys. A row is stored in parts, and found by the key of its header.
            let last = layout::header_key(key);
            if self.reverse {
                rest.end = last;
            } else {
                rest.start = last;
                // The smallest key after it.
                rest.start.push(0);
            }
            self.rest = Some(rest);
        }
        self.ahead = rows.into_iter();
        Ok(())
    }
}

impl Iterator for Rows {
    type Item = Result<Row, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ahead.as_slice().is_empty()
            && let Err(error) = self.read_ahead()
        {
            return Some(Err(error));
        }
        self.ahead.next().map(Ok)
    }
}
