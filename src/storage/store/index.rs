//! Where the rows of the segments are: an ordered map from their keys to places in segments.

use std::ops::Range;

use super::index_block::{IndexBlock, Slot};
use super::key::Key;
use crate::domain::SortedSet;
use crate::state::eviction;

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
    pub(super) fn of(mut rows: Vec<(Key, Place)>) -> Self {
        rows.sort_unstable_by_key(|(key, _)| *key);
        let mut blocks = SortedSet::default();
        blocks.refill(
            rows.chunks(BLOCK_SLOTS_MAX)
                .map(|rows| IndexBlock::of(&rows.iter().map(|(key, place)| join(*key, *place)).collect::<Vec<_>>())),
        );
        Self(blocks)
    }

    /// The rows in a range, sorted by key.
    pub(super) fn range(&self, keys: &Range<Vec<u8>>) -> impl DoubleEndedIterator<Item = (Key, Place)> {
        let bounds = [&keys.start, &keys.end].map(|bound| move |slot: &Slot| *key_of(slot) < **bound);
        let [first, last] = bounds.map(|is_before| self.0.partition_point(|block| is_before(&block.last)));
        self.0.range(first..last).chain(self.0.get(last)).flat_map(move |block| {
            let [start, end] = bounds.map(|is_before| block.partition_point(is_before));
            (start..end).map(|number| split(block.slot(number)))
        })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (Key, Place)> {
        self.0.range(self.0.all()).flat_map(|block| (0..block.len()).map(|number| split(block.slot(number))))
    }

    /// The row with this key, or else the one before it of the same kind and topic.
    pub(super) fn at_or_before(&self, wanted: Key) -> Option<(Key, Place)> {
        let is_reached = |slot: &Slot| key_of(slot) <= wanted;
        let at = self.0.partition_point(|block| is_reached(&block.last));
        let inside =
            self.0.get(at).and_then(|block| Some(block.slot(block.partition_point(is_reached).checked_sub(1)?)));
        let (key, place) = split(inside.or_else(|| Some(self.0.range(self.0.all().start..at).next_back()?.last))?);
        eviction::same_kind_and_topic(&key.0, &wanted.0).then_some((key, place))
    }

    /// Gives rows new places, or removes them, and calls `freed` with their old ones. The keys must rise. Each block is written
    /// once, however many of its rows change.
    pub(super) fn change(&mut self, mut changes: &[(Key, Option<Place>)], mut freed: impl FnMut(Place)) {
        let (mut old, mut new) = (Vec::new(), Vec::new());
        while let Some((first, _)) = changes.first() {
            // What comes after all blocks belongs to the last one.
            let highest = self.0.range(self.0.all()).next_back().map_or(*first, |block| key_of(&block.last));
            let start = self.0.partition_point(|block| key_of(&block.last) < highest.min(*first));
            let mut end = start;
            loop {
                old.clear();
                if let Some(block) = self.0.get(end) {
                    block.copy(&mut old);
                    end = self.0.after(end);
                }
                let last = self.0.get(end).and(old.last()).map(key_of);
                let mut rest = old.as_slice();
                while let Some(((key, place), later)) = changes.split_first()
                    && last.is_none_or(|last| *key <= last)
                {
                    let before;
                    (before, rest) = rest.split_at(rest.partition_point(|slot| key_of(slot) < *key));
                    new.extend_from_slice(before);
                    if let Some((same, after)) = rest.split_first().filter(|(slot, _)| key_of(slot) == *key) {
                        freed(split(*same).1);
                        rest = after;
                    }
                    new.extend(place.map(|place| join(*key, place)));
                    changes = later;
                }
                new.extend_from_slice(rest);
                if last.is_none() || new.len() >= BLOCK_SLOTS_MIN {
                    break;
                }
            }
            self.0.remove_range(&(start..end));
            let mut rest = new.as_slice();
            for blocks in (1..=new.len().div_ceil(BLOCK_SLOTS_MAX)).rev() {
                let slots;
                (slots, rest) = rest.split_at(rest.len() / blocks);
                self.0.insert(IndexBlock::of(slots));
            }
            new.clear();
        }
    }
}

fn join(key: Key, place: Place) -> Slot {
    let mut slot = Slot::default();
    *slot.first_chunk_mut().expect("a slot begins with its key") = key.0;
    *slot.last_chunk_mut().expect("a slot ends with its place") = place.0;
    slot
}

fn split([key @ .., a, b, c, d, e, f, g]: Slot) -> (Key, Place) {
    (Key(key), Place([a, b, c, d, e, f, g]))
}

fn key_of(slot: &Slot) -> Key {
    split(*slot).0
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Eight for each topic.
    fn key(number: u64) -> Key {
        let bytes = [&[1][..], &(number / 8 * 37).to_be_bytes(), &(number % 8).pow(22).to_be_bytes()].concat();
        Key(bytes.try_into().expect("the length of a key"))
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
                let keys = (first..=first + if inserts { more % 200 } else { more }).step_by(1 + usize::from(row % 4 / 3) * 50);
                let changes: Vec<_> = keys.map(|n| (key(n), inserts.then(|| Place::new(n << 20, row)))).collect();
                let mut freed = Vec::new();
                index.change(&changes, |place| freed.push(place));
                let change = |(key, place)| match place { Some(place) => model.insert(key, place), None => model.remove(&key) };
                prop_assert_eq!(freed, Vec::from_iter(changes.into_iter().filter_map(change)));
                let (start, end) = (first.saturating_sub(70), first + 70);
                let expected = model.range(key(start)..key(end)).map(|(key, place)| (*key, *place));
                prop_assert!(index.range(&(key(start).to_vec()..key(end).to_vec())).rev().eq(expected.rev()));
                prop_assert_eq!(index.range(&(key(end).to_vec()..key(start).to_vec())).count(), 0);
                for n in start..end {
                    let expected = model.range(key(n / 8 * 8)..=key(n)).next_back().map(|(key, place)| (*key, *place));
                    prop_assert_eq!(index.at_or_before(key(n)), expected);
                }
                let mut lengths = index.0.range(index.0.all()).rev().skip(1).map(IndexBlock::len);
                prop_assert!(lengths.all(|length| (BLOCK_SLOTS_MIN..=BLOCK_SLOTS_MAX).contains(&length)));
            }
            prop_assert!(index.all().eq(model));
            prop_assert!(clone.all().eq(cloned));
        }
    }
}
