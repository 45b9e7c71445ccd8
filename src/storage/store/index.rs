//! Where the packed rows are: an ordered map from their keys to places in segments.

use std::ops::Range;

use super::index_block::{IndexBlock, Slot};
use crate::domain::SortedSet;
use crate::state::eviction;
use crate::state::rows::PackedKey;

/// Longer blocks save memory, but each change writes its whole block anew.
const BLOCK_SLOTS_MAX: usize = 64;

/// A shorter block is merged with the next one.
const BLOCK_SLOTS_MIN: usize = BLOCK_SLOTS_MAX / 4;

/// A row of a segment: five bytes for the segment, and two for the row. With its key, that makes 24.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place([u8; 7]);

impl Place {
    pub(super) fn new(segment: u64, row: u16) -> Self {
        let [_, bytes @ ..] = (segment << u16::BITS | u64::from(row)).to_be_bytes();
        Self(bytes)
    }

    pub(super) fn segment(self) -> u64 {
        let [a, b, c, d, e, ..] = self.0;
        u64::from_be_bytes([0, 0, 0, a, b, c, d, e])
    }

    pub(super) fn row(self) -> u16 {
        let [.., high, low] = self.0;
        u16::from_be_bytes([high, low])
    }
}

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Index(SortedSet<IndexBlock, 64>);

impl Index {
    /// Of rows in any order.
    pub(super) fn of(mut rows: Vec<(PackedKey, Place)>) -> Self {
        rows.sort_unstable_by_key(|(key, _)| order(key));
        let mut blocks = SortedSet::default();
        blocks.refill(
            rows.chunks(BLOCK_SLOTS_MAX)
                .map(|rows| IndexBlock::of(&rows.iter().map(|(key, place)| join(key, *place)).collect::<Vec<_>>())),
        );
        Self(blocks)
    }

    /// The rows in a range, sorted by key.
    pub(super) fn range(&self, keys: &Range<Vec<u8>>) -> impl DoubleEndedIterator<Item = (PackedKey, Place)> {
        let bounds =
            [&keys.start, &keys.end].map(|bound| move |slot: &Slot| key_of(slot).as_slice() < bound.as_slice());
        let [first, last] = bounds.map(|is_before| self.0.partition_point(|block| is_before(&block.last)));
        self.0.range(first..last).chain(self.0.get(last)).flat_map(move |block| {
            let [start, end] = bounds.map(|is_before| block.partition_point(is_before));
            (start..end).map(|number| split(block.slot(number)))
        })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (PackedKey, Place)> {
        self.0.range(self.0.all()).flat_map(|block| (0..block.len()).map(|number| split(block.slot(number))))
    }

    /// The row with this key, or else the one before it of the same kind and topic.
    pub(super) fn at_or_before(&self, wanted: &PackedKey) -> Option<(PackedKey, Place)> {
        let is_reached = |slot: &Slot| order(key_of(slot)) <= order(wanted);
        let at = self.0.partition_point(|block| is_reached(&block.last));
        let inside =
            self.0.get(at).and_then(|block| Some(block.slot(block.partition_point(is_reached).checked_sub(1)?)));
        let (key, place) = split(inside.or_else(|| Some(self.0.range(self.0.all().start..at).next_back()?.last))?);
        eviction::are_neighbours(&key, wanted).then_some((key, place))
    }

    pub(super) fn get(&self, key: &PackedKey) -> Option<Place> {
        self.at_or_before(key).and_then(|(found, place)| (found == *key).then_some(place))
    }

    pub(super) fn insert(&mut self, key: &PackedKey, place: Place) {
        self.splice(key, key, Some(join(key, place)));
    }

    /// Removes the rows from one key to another, both included.
    pub(super) fn remove(&mut self, first: &PackedKey, last: &PackedKey) {
        self.splice(first, last, None);
    }

    /// As [`Self::remove`], and puts a slot in their place. Makes new blocks of what is left at both ends.
    fn splice(&mut self, first: &PackedKey, last: &PackedKey, new: Option<Slot>) {
        let highest =
            self.0.range(self.0.all()).next_back().map(|block| order(key_of(&block.last))).unwrap_or_default();
        // What comes after all blocks belongs to the last one.
        let block_of = |key| self.0.partition_point(|block| order(key_of(&block.last)) < order(key).min(highest));
        let (start, mut slots) = (block_of(first), Vec::with_capacity(BLOCK_SLOTS_MAX + 1));
        if let Some(block) = self.0.get(start) {
            block.copy(0..block.partition_point(|slot| order(key_of(slot)) < order(first)), &mut slots);
        }
        slots.extend(new);
        let mut end = if first == last { start } else { block_of(last) };
        while let Some(block) = self.0.get(end) {
            block.copy(block.partition_point(|slot| order(key_of(slot)) <= order(last))..block.len(), &mut slots);
            end = self.0.after(end);
            if slots.len() >= BLOCK_SLOTS_MIN {
                break;
            }
        }
        self.0.remove_range(&(start..end));
        let length = if slots.len() > BLOCK_SLOTS_MAX { slots.len().div_ceil(2) } else { BLOCK_SLOTS_MAX };
        slots.chunks(length).for_each(|slots| self.0.insert(IndexBlock::of(slots)));
    }
}

fn join(key: &PackedKey, place: Place) -> Slot {
    let mut slot = Slot::default();
    *slot.first_chunk_mut().expect("a slot begins with its key") = *key;
    *slot.last_chunk_mut().expect("a slot ends with its place") = place.0;
    slot
}

fn split([key @ .., a, b, c, d, e, f, g]: Slot) -> (PackedKey, Place) {
    (key, Place([a, b, c, d, e, f, g]))
}

fn key_of(slot: &Slot) -> &PackedKey {
    slot.first_chunk().expect("a slot begins with its key")
}

/// Numbers that compare as the key's bytes do, without a call of `memcmp`.
fn order(&[kind, ref numbers @ ..]: &PackedKey) -> (u8, u128) {
    (kind, u128::from_be_bytes(*numbers))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Eight for each topic.
    fn key(number: u64) -> PackedKey {
        let bytes = [&[1][..], &(number / 8 * 37).to_be_bytes(), &(number % 8).pow(22).to_be_bytes()].concat();
        bytes.try_into().expect("the length of a key")
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn it_is_a_sorted_map(
            filled in prop_oneof![Just(0), 0..9_000_u64],
            steps in prop::collection::vec((any::<bool>(), 0..20_000_u64, prop_oneof![4 => 0..3_u64, 4 => 0..200_u64, 1 => 0..20_000_u64], any::<u16>()), 40),
        ) {
            let mut model: BTreeMap<_, _> = (0..filled).map(|n| (key(2 * n), Place::new(n, 0))).collect();
            let mut index = Index::of(model.clone().into_iter().rev().collect());
            let (clone, cloned) = (index.clone(), model.clone());
            for (inserts, first, more, row) in steps {
                if inserts {
                    for n in first..=first + more % 200 {
                        index.insert(&key(n), Place::new(n << 20, row));
                        model.insert(key(n), Place::new(n << 20, row));
                    }
                } else {
                    index.remove(&key(first), &key(first + more));
                    model.extract_if(key(first)..=key(first + more), |_, _| true).for_each(drop);
                }
                let (start, end) = (first.saturating_sub(70), first + 70);
                let expected = model.range(key(start)..key(end)).map(|(key, place)| (*key, *place));
                prop_assert!(index.range(&(key(start).to_vec()..key(end).to_vec())).rev().eq(expected.rev()));
                prop_assert_eq!(index.range(&(key(end).to_vec()..key(start).to_vec())).count(), 0);
                for n in start..end {
                    let expected = model.range(key(n / 8 * 8)..=key(n)).next_back().map(|(key, place)| (*key, *place));
                    prop_assert_eq!(index.at_or_before(&key(n)), expected);
                }
                let mut lengths = index.0.range(index.0.all()).rev().skip(1).map(IndexBlock::len);
                prop_assert!(lengths.all(|length| (BLOCK_SLOTS_MIN..=BLOCK_SLOTS_MAX).contains(&length)));
            }
            prop_assert!(index.all().eq(model));
            prop_assert!(clone.all().eq(cloned));
        }
    }
}
