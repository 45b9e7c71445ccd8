//! Reads many rows of segments at once, with few system calls and one descriptor.

use std::iter;

use super::StoreError;
use super::key::Key;
use super::segments::RowRef;

/// How far [`read`] reads ahead.
const BATCH_BYTES: usize = 1024 * 1024;

/// A key, and its verified value or why it can't be read.
type ReadRow = (Key, Result<Vec<u8>, StoreError>);

/// As [`RowRef::read`] for each row, in the same order.
pub(super) fn read(rows: impl IntoIterator<Item = RowRef>) -> impl Iterator<Item = ReadRow> {
    let mut rows = rows.into_iter().peekable();
    let batches = iter::repeat_with(move || {
        let mut bytes = 0;
        let next = || rows.next_if(|_| bytes < BATCH_BYTES).inspect(|row| bytes += row.memory_bytes());
        iter::from_fn(next).collect::<Vec<_>>()
    });
    batches.take_while(|batch| !batch.is_empty()).flat_map(|batch| read_batch(&batch))
}

/// As [`read`], all at once. It goes through each segment once, in the order of the file.
pub(super) fn read_batch(rows: &[RowRef]) -> Vec<ReadRow> {
    let mut read: Vec<ReadRow> = rows.iter().map(|row| (row.key, Ok(Vec::new()))).collect();
    let mut slots: Vec<_> = rows.iter().zip(&mut read).collect();
    slots.sort_unstable_by_key(|(row, _)| (row.segment.number(), row.row));
    for slots in slots.chunk_by_mut(|(one, _), (next, _)| one.segment.number() == next.segment.number()) {
        let wanted: Vec<_> = slots.iter().map(|(row, _)| (row.row, row.key)).collect();
        let values = slots.first().map(|(row, _)| row.segment.read_many(&wanted)).unwrap_or_default();
        slots.iter_mut().zip(values).for_each(|((_, (_, slot)), value)| *slot = value);
    }
    read
}
