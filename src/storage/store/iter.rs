//! Iterating over rows.

use std::ops::Range;
use std::vec;

use super::database::CHUNK_BYTES;
use super::segments::RowRef;
use super::{Row, Store, StoreError, bulk, layout};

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

    /// Reads a chunk from sled and one from the segments, both up to where the shorter one ends.
    fn read_ahead(&mut self) -> Result<(), StoreError> {
        let Some(mut rest) = self.rest.take() else { return Ok(()) };
        let (database, mut covered) = (self.store.database(), rest.clone());
        let mut rows = database.chunk(&covered, self.reverse)?;
        rows.last().inspect(|(key, _)| self.end_at(&mut covered, key));
        let packed = {
            let segments = self.store.segments();
            if self.reverse { chunk(segments.range(&covered).rev()) } else { chunk(segments.range(&covered)) }
        };
        drop(database);
        if let Some(last) = packed.last() {
            self.end_at(&mut covered, &last.key);
            rows.retain(|(key, _)| covered.contains(key));
        }
        for (key, value) in bulk::read(packed) {
            rows.push((key.to_vec(), value?));
        }
        rows.sort_by(|(one, _), (other, _)| if self.reverse { other.cmp(one) } else { one.cmp(other) });
        if self.reverse {
            rest.end = covered.start;
        } else {
            rest.start = covered.end;
        }
        self.rest = (!rows.is_empty()).then_some(rest);
        self.ahead = rows.into_iter();
        Ok(())
    }

    /// Shortens a range, so that the iteration ends with this key.
    fn end_at(&self, keys: &mut Range<Vec<u8>>, last: &[u8]) {
        if self.reverse {
            keys.start = last.to_vec();
        } else {
            keys.end = layout::key_after(last);
        }
    }
}

impl Store {
    /// All rows that aren't in segments, sorted.
    pub(super) fn for_each_chunk_in_sled(
        &self,
        mut each: impl FnMut(Vec<Row>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut rest = layout::all_keys();
        loop {
            let rows = self.database().chunk(&rest, false)?;
            let Some((last, _)) = rows.last() else { return Ok(()) };
            rest.start = layout::key_after(last);
            each(rows)?;
        }
    }
}

fn chunk(rows: impl Iterator<Item = RowRef>) -> Vec<RowRef> {
    bulk::take(&mut rows.peekable(), CHUNK_BYTES, |_| true)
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
