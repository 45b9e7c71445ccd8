//! A sorted set for millions of small items.

use std::mem;
use std::ops::Range;
use std::sync::Arc;

/// A B*-tree of two levels. A full leaf shares its items with a neighbour before it splits, so leaves are more than four fifths full
/// in any order of insertion. The nodes of a `BTreeSet` stay half empty if items come in order, as ids and times do.
///
/// Leaves are copy-on-write, so clones are cheap.
#[derive(Clone, Debug)]
pub(crate) struct SortedSet<T, const LEAF_ITEMS: usize = 256> {
    leaves: Vec<Leaf<T>>,
}

#[derive(Clone, Debug)]
struct Leaf<T> {
    /// A copy of the leaf's last item, so that a search reads the items of only one leaf.
    last: T,
    items: Arc<Vec<T>>,
}

/// The location of an item in a [`SortedSet`]. Any change to the set invalidates it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Offset {
    leaf: usize,
    item: usize,
}

impl<T, const LEAF_ITEMS: usize> Default for SortedSet<T, LEAF_ITEMS> {
    fn default() -> Self {
        Self { leaves: Vec::new() }
    }
}

impl<T: Clone + Ord, const LEAF_ITEMS: usize> SortedSet<T, LEAF_ITEMS> {
    /// A leaf with more items than this accepts none from a full neighbour, since both would soon be full again.
    const NEARLY_FULL: usize = LEAF_ITEMS - LEAF_ITEMS / 32 - 2;

    /// Replaces all items with `sorted`, which must be sorted and distinct. Reuses the memory of the old leaves.
    pub(crate) fn refill(&mut self, mut sorted: impl Iterator<Item = T>) {
        let mut unused = mem::take(&mut self.leaves).into_iter().filter_map(|leaf| Arc::into_inner(leaf.items));
        self.leaves.extend(std::iter::from_fn(|| {
            let mut items = unused.next().unwrap_or_else(|| Vec::with_capacity(LEAF_ITEMS));
            items.clear();
            items.extend(sorted.by_ref().take(Self::NEARLY_FULL));
            Leaf::new(items)
        }));
    }

    /// Returns the offset of the first item for which `is_before` is false, or the end, like
    /// [`slice::partition_point`].
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> Offset {
        let leaf = self.leaves.partition_point(|leaf| is_before(&leaf.last));
        Offset { leaf, item: self.items(leaf).partition_point(is_before) }
    }

    pub(crate) fn get(&self, at: Offset) -> Option<&T> {
        self.items(at.leaf).get(at.item)
    }

    /// Given the offset of an existing item, returns the offset of the next item, or the end.
    pub(crate) fn after(&self, Offset { leaf, item }: Offset) -> Offset {
        if item + 1 < self.items(leaf).len() {
            Offset { leaf, item: item + 1 }
        } else {
            Offset { leaf: leaf + 1, item: 0 }
        }
    }

    pub(crate) fn all(&self) -> Range<Offset> {
        Offset { leaf: 0, item: 0 }..Offset { leaf: self.leaves.len(), item: 0 }
    }

    pub(crate) fn range(&self, range: Range<Offset>) -> impl DoubleEndedIterator<Item = &T> + use<'_, T, LEAF_ITEMS> {
        (range.start.leaf..range.end.leaf + 1)
            .flat_map(move |leaf| self.items(leaf).get(self.range_in_leaf(leaf, &range)).unwrap_or_default())
    }

    /// Counts the items in a range, in time linear in the number of its leaves.
    pub(crate) fn count(&self, range: &Range<Offset>) -> usize {
        (range.start.leaf..=range.end.leaf).map(|leaf| self.range_in_leaf(leaf, range).len()).sum()
    }

    /// Inserts an item, replacing an equal one.
    pub(crate) fn insert(&mut self, item: T) {
        let Some(last) = self.leaves.len().checked_sub(1) else { return self.refill([item].into_iter()) };
        let end = Offset { leaf: last, item: self.items(last).len() };
        let at = self.partition_point(|other| *other < item).min(end);

        let replaced = usize::from(self.get(at) == Some(&item));
        if self.items(at.leaf).len() - replaced < LEAF_ITEMS {
            self.edit(at.leaf, |items| drop(items.splice(at.item..at.item + replaced, [item])));
        } else {
            self.make_room(at.leaf);
            self.insert(item);
        }
    }

    pub(crate) fn remove(&mut self, item: &T) {
        let at = self.partition_point(|other| other < item);
        if self.get(at) == Some(item) {
            self.remove_range(&(at..Offset { item: at.item + 1, ..at }));
        }
    }

    pub(crate) fn remove_range(&mut self, range: &Range<Offset>) {
        if range.is_empty() {
            return;
        }

        let first = range.start.leaf;
        let last = range.end.leaf;
        if first < last {
            self.edit(last, |items| drop(items.drain(..range.end.item)));
            self.leaves.drain(first + 1..last);
        }
        let part = self.range_in_leaf(first, range);
        self.edit(first, |items| drop(items.drain(part)));

        for leaf in (first.saturating_sub(1)..first + 2).rev() {
            self.merge_if_sparse(leaf);
        }
    }

    /// Moves some items of a full leaf to a neighbour, or else half of them to a new leaf.
    fn make_room(&mut self, full: usize) {
        let neighbours = [full.wrapping_sub(1), full + 1].into_iter();
        let emptier = neighbours.filter_map(|leaf| Some((self.leaves.get(leaf)?.items.len(), leaf))).min();

        let mut moved = Vec::with_capacity(LEAF_ITEMS);
        match emptier.filter(|(len, _)| *len <= Self::NEARLY_FULL) {
            Some((len, left)) if left < full => {
                self.edit(full, |items| moved.extend(items.drain(..(LEAF_ITEMS - len) / 2)));
                self.edit(left, |items| items.extend(moved));
            }
            Some((len, right)) => {
                self.edit(full, |items| moved.extend(items.drain((LEAF_ITEMS + len) / 2..)));
                self.edit(right, |items| drop(items.splice(..0, moved)));
            }
            None => {
                self.edit(full, |items| moved.extend(items.drain(LEAF_ITEMS / 2..)));
                self.leaves.splice(full + 1..full + 1, Leaf::new(moved));
            }
        }
    }

    /// Merges a leaf with the next one, if the result has at most [`Self::NEARLY_FULL`] items.
    fn merge_if_sparse(&mut self, leaf: usize) {
        if leaf + 1 < self.leaves.len() && self.items(leaf).len() + self.items(leaf + 1).len() <= Self::NEARLY_FULL {
            let next = self.leaves.remove(leaf + 1);
            self.edit(leaf, |items| items.extend(Arc::unwrap_or_clone(next.items)));
        }
    }

    /// Changes a leaf, if it exists, and removes it if that leaves it empty.
    fn edit(&mut self, number: usize, change: impl FnOnce(&mut Vec<T>)) {
        let Some(leaf) = self.leaves.get_mut(number) else { return };
        let items = Arc::make_mut(&mut leaf.items);
        items.reserve_exact(LEAF_ITEMS - items.len());
        change(items);

        match items.last() {
            Some(last) => leaf.last = last.clone(),
            None => drop(self.leaves.remove(number)),
        }
    }

    fn items(&self, leaf: usize) -> &[T] {
        self.leaves.get(leaf).map_or(&[], |leaf| &leaf.items)
    }

    /// Returns the indexes of the items in `leaf` that lie within the range.
    fn range_in_leaf(&self, leaf: usize, Range { start, end }: &Range<Offset>) -> Range<usize> {
        let from = if leaf == start.leaf { start.item } else { 0 };
        let to = if leaf == end.leaf { end.item } else { self.items(leaf).len() };
        from..to
    }
}

impl<T: Clone> Leaf<T> {
    /// Returns `None` if there are no items, since a leaf is never empty.
    fn new(items: Vec<T>) -> Option<Self> {
        Some(Self { last: items.last()?.clone(), items: Arc::new(items) })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_set_and_its_earlier_clones_behave_like_a_btree_set(steps in prop::collection::vec((0..40, 0..120_u8, 0..120_u8), 0..200)) {
            let mut set = SortedSet::<u8, 7>::default();
            let mut model = BTreeSet::new();
            let mut earlier = (set.clone(), model.clone());
            for (kind, from, to) in steps {
                let range = set.partition_point(|item| *item < from)..set.partition_point(|item| *item < to);
                let is_within = |item: &u8| (from..to).contains(item);
                prop_assert!(set.range(range.clone()).rev().copied().eq(model.iter().rev().copied().filter(is_within)));
                prop_assert_eq!(set.count(&range), model.iter().copied().filter(is_within).count());
                prop_assert_eq!(set.get(range.start), model.range(from..).next());
                match kind {
                    0 => earlier = (set.clone(), model.clone()),
                    1 => {
                        model = (from..to).step_by(2).collect();
                        set.refill(model.iter().copied());
                    }
                    2..4 => {
                        set.remove_range(&range);
                        model.retain(|item| !is_within(item));
                    }
                    4..12 => {
                        set.remove(&from);
                        model.remove(&from);
                    }
                    _ => {
                        set.insert(from);
                        model.insert(from);
                    }
                }
                prop_assert!(set.range(set.all()).eq(&model) && earlier.0.range(earlier.0.all()).eq(&earlier.1));
            }
        }
    }

    #[test]
    fn tree_leaves_stay_nearly_full_in_any_insertion_order_and_are_freed_when_items_are_removed() {
        const ITEMS: usize = 40_000;
        let rising: Vec<_> = (0..ITEMS).collect();
        let falling = rising.iter().rev().copied().collect();
        let mut random = rising.clone();
        fastrand::Rng::with_seed(1).shuffle(&mut random);
        for order in [rising, falling, random] {
            let mut set = SortedSet::<usize>::default();
            let room = |set: &SortedSet<usize>| set.leaves.iter().map(|leaf| leaf.items.capacity()).sum::<usize>();
            order.iter().for_each(|item| set.insert(*item));
            assert!(room(&set) <= ITEMS * 5 / 4, "{}", room(&set));
            order.iter().filter(|item| *item % 10 != 0).for_each(|item| set.remove(item));
            assert!(room(&set) <= ITEMS / 4, "{}", room(&set));
        }
    }
}
