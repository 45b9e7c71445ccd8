//! Reads many packed rows at once, with few system calls and one descriptor.

use std::iter::{self, Peekable};

use super::StoreError;
use super::segments::RowRef;
use crate::state::rows::PackedKey;

/// How far [`read`] reads ahead.
const BATCH_BYTES: usize = 1024 * 1024;

/// A key, and its verified value or why it can't be read.
pub(super) type ReadRow = (PackedKey, Result<Vec<u8>, StoreError>);

/// As [`RowRef::read`] for each row, in the same order.
pub(super) fn read(rows: impl IntoIterator<Item = RowRef>) -> impl Iterator<Item = ReadRow> {
    let mut rows = rows.into_iter().peekable();
    let batches = iter::repeat_with(move || take(&mut rows, BATCH_BYTES, |_| true));
    batches.take_while(|batch| !batch.is_empty()).flat_map(|batch| read_batch(&batch))
}

/// The next rows, as long as they are wanted, until their keys and values have this size.
pub(super) fn take(
    rows: &mut Peekable<impl Iterator<Item = RowRef>>,
    bytes: usize,
    is_wanted: impl Fn(&RowRef) -> bool,
) -> Vec<RowRef> {
    let (mut taken, mut room) = (Vec::new(), bytes as u64);
    while let Some(row) = rows.next_if(|row| room > 0 && is_wanted(row)) {
        room = room.saturating_sub(row.key.len() as u64 + row.bytes());
        taken.push(row);
    }
    taken
}

/// As [`read`], all at once. It goes through each segment once, in the order of the file.
pub(super) fn read_batch(rows: &[RowRef]) -> Vec<ReadRow> {
    let mut read: Vec<ReadRow> = rows.iter().map(|row| (row.key, Ok(Vec::new()))).collect();
    let mut slots: Vec<_> = rows.iter().zip(&mut read).collect();
    slots.sort_unstable_by_key(|(row, _)| (row.segment.number(), row.row));
    for slots in slots.chunk_by_mut(|(one, _), (next, _)| one.segment.number() == next.segment.number()) {
        let wanted: Vec<_> = slots.iter().map(|(row, _)| (row.row, &row.key)).collect();
        let values = slots.first().map(|(row, _)| row.segment.read_many(&wanted)).unwrap_or_default();
        slots.iter_mut().zip(values).for_each(|((_, (_, slot)), value)| *slot = value);
    }
    read
}
