//! Where the packed rows are: an ordered map from their keys to places in segments.

use std::cmp::Ordering;
use std::ops::Range;

use crate::domain::SortedSet;
use crate::state::eviction;
use crate::state::rows::PackedKey;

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
pub(super) struct Index(SortedSet<Slot>);

/// Compared by its key alone.
#[derive(Clone, Copy, Debug)]
struct Slot(PackedKey, Place);

impl Index {
    /// Of rows in any order.
    pub(super) fn of(mut rows: Vec<(PackedKey, Place)>) -> Self {
        rows.sort_unstable_by_key(|(key, _)| order(key));
        let mut slots = SortedSet::default();
        slots.refill(rows.into_iter().map(|(key, place)| Slot(key, place)));
        Self(slots)
    }

    /// The rows in a range, sorted by key.
    pub(super) fn range(&self, keys: &Range<Vec<u8>>) -> impl DoubleEndedIterator<Item = (PackedKey, Place)> {
        let at = |bound: &[u8]| self.0.partition_point(|Slot(key, _)| key.as_slice() < bound);
        self.0.range(at(&keys.start)..at(&keys.end)).map(|Slot(key, place)| (*key, *place))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (PackedKey, Place)> {
        self.0.range(self.0.all()).map(|Slot(key, place)| (*key, *place))
    }

    /// The row with this key, or else the one before it of the same kind and topic.
    pub(super) fn at_or_before(&self, wanted: &PackedKey) -> Option<(PackedKey, Place)> {
        let end = self.0.partition_point(|Slot(key, _)| order(key) <= order(wanted));
        let Slot(key, place) = self.0.range(self.0.all().start..end).next_back()?;
        eviction::are_neighbours(key, wanted).then_some((*key, *place))
    }

    pub(super) fn get(&self, key: &PackedKey) -> Option<Place> {
        self.at_or_before(key).and_then(|(found, place)| (found == *key).then_some(place))
    }

    pub(super) fn insert(&mut self, key: &PackedKey, place: Place) {
        self.0.insert(Slot(*key, place));
    }

    /// Removes the rows from one key to another, both included.
    pub(super) fn remove(&mut self, first: &PackedKey, last: &PackedKey) {
        let start = self.0.partition_point(|Slot(key, _)| order(key) < order(first));
        self.0.remove_range(&(start..self.0.partition_point(|Slot(key, _)| order(key) <= order(last))));
    }
}

impl Ord for Slot {
    fn cmp(&self, other: &Self) -> Ordering {
        order(&self.0).cmp(&order(&other.0))
    }
}

impl PartialOrd for Slot {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Slot {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl Eq for Slot {}

/// Numbers that compare as the key's bytes do, without a call of `memcmp`.
fn order(&[kind, ref numbers @ ..]: &PackedKey) -> (u8, u128) {
    (kind, u128::from_be_bytes(*numbers))
}
