//! Reads many rows of segments at once, with few system calls and one descriptor.

use std::iter;

use super::StoreError;
use super::key::Key;
use super::segments::RowRef;

/// How many bytes of rows [`read`] reads ahead.
const BATCH_BYTES: usize = 1024 * 1024;

/// A row's key, with either its verified value or the read error.
type ReadRow = (Key, Result<Vec<u8>, StoreError>);

/// Reads and verifies rows in batches of bounded size, and yields them in the given order.
pub(super) fn read(rows: impl IntoIterator<Item = RowRef>) -> impl Iterator<Item = ReadRow> {
    let mut rows = rows.into_iter().fuse();
    let batches = iter::from_fn(move || {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(row) = rows.next()
        {
            bytes += row.memory_bytes();
            batch.push(row);
        }
        if batch.is_empty() { None } else { Some(batch) }
    });
    batches.flat_map(|batch| read_batch(&batch))
}

/// Reads and verifies all `rows`, and returns them in the given order. Each segment is read in a single pass.
pub(super) fn read_batch(rows: &[RowRef]) -> Vec<ReadRow> {
    let mut read: Vec<ReadRow> = rows.iter().map(|row| (row.key, Ok(Vec::new()))).collect();

    // Each row is paired with its slot in the result, so that sorting doesn't change the order of the result.
    let mut slots: Vec<_> = rows.iter().zip(&mut read).collect();
    slots.sort_unstable_by_key(|(row, _)| (row.segment.number(), row.row));

    for slots in slots.chunk_by_mut(|(one, _), (next, _)| one.segment.number() == next.segment.number()) {
        let wanted: Vec<_> = slots.iter().map(|(row, _)| (row.row, row.key)).collect();
        let values = slots.first().map(|(row, _)| row.segment.read_many(&wanted)).unwrap_or_default();
        for ((_, (_, slot)), value) in slots.iter_mut().zip(values) {
            *slot = value;
        }
    }
    read
}
