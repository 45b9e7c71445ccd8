//! Neighbouring entries of the store's [index](super::index), in a fraction of their size.

use std::cmp::Ordering;
use std::iter;
use std::sync::Arc;

/// A row's key, followed by its place.
pub(super) type Slot = [u8; 24];

/// Sorted slots, at least one. They agree in most of their bytes, such as the high ones of each number, so it keeps only the
/// others. Compared by its last slot.
#[derive(Clone, Debug)]
pub(super) struct IndexBlock {
    pub(super) last: Slot,
    len: u16,
    /// A bit for each byte in which some slot differs from the last.
    varying: u32,
    /// A column for each of these bits, with that byte of each slot.
    columns: Arc<[u8]>,
}

#[expect(clippy::indexing_slicing, reason = "`varying` has only bits for the bytes of a slot")]
impl IndexBlock {
    pub(super) fn of(slots: &[Slot]) -> Self {
        let last = *slots.last().expect("no block is empty");
        let mut differences = Slot::default();
        for slot in slots {
            differences.iter_mut().zip(slot.iter().zip(&last)).for_each(|(sum, (byte, last))| *sum |= byte ^ last);
        }
        let varying = differences.iter().rfold(0, |bits: u32, byte| bits << 1 | u32::from(*byte != 0));
        let mut columns = Vec::with_capacity(slots.len() * varying.count_ones() as usize);
        set_bits(varying).for_each(|at| columns.extend(slots.iter().map(|slot| slot[at])));
        Self { last, len: slots.len().try_into().expect("a block is small"), varying, columns: columns.into() }
    }

    pub(super) fn len(&self) -> usize {
        self.len.into()
    }

    /// Panics beyond the end.
    pub(super) fn slot(&self, number: usize) -> Slot {
        let mut slot = self.last;
        self.columns().for_each(|(at, column)| slot[at] = column[number]);
        slot
    }

    /// Appends its slots, several times faster than one by one.
    pub(super) fn copy(&self, to: &mut Vec<Slot>) {
        let start = to.len();
        to.resize(start + self.len(), self.last);
        for (at, column) in self.columns() {
            to[start..].iter_mut().zip(column).for_each(|(slot, byte)| slot[at] = *byte);
        }
    }

    /// As [`slice::partition_point`].
    pub(super) fn partition_point(&self, is_before: impl Fn(&Slot) -> bool) -> usize {
        let (mut start, mut end) = (0, self.len());
        while start < end {
            let middle = start.midpoint(end);
            (start, end) = if is_before(&self.slot(middle)) { (middle + 1, end) } else { (start, middle) };
        }
        start
    }

    fn columns(&self) -> impl Iterator<Item = (usize, &[u8])> {
        set_bits(self.varying).zip(self.columns.chunks(self.len()))
    }
}

fn set_bits(mut bits: u32) -> impl Iterator<Item = usize> {
    iter::from_fn(move || {
        let lowest = bits.trailing_zeros();
        bits &= bits.checked_sub(1)?;
        Some(lowest as usize)
    })
}

impl Ord for IndexBlock {
    fn cmp(&self, other: &Self) -> Ordering {
        self.last.cmp(&other.last)
    }
}

impl PartialOrd for IndexBlock {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for IndexBlock {
    fn eq(&self, other: &Self) -> bool {
        self.last == other.last
    }
}

impl Eq for IndexBlock {}

#[cfg(test)]
mod tests {
    use std::array;

    use super::*;

    #[test]
    fn it_keeps_only_the_bytes_that_differ() {
        let slots: Vec<Slot> =
            (0..50).map(|n| array::from_fn(|at| if [0, 8, 23].contains(&at) { n } else { 7 })).collect();
        let block = IndexBlock::of(&slots);
        assert_eq!(block.columns.len(), 3 * slots.len());
        assert!((0..block.len()).map(|number| block.slot(number)).eq(slots));
    }
}
