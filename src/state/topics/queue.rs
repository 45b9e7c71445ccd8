//! A queue with numbered items.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Range;

/// A FIFO queue whose items have stable, consecutive sequence numbers. Holds a topic's messages or idempotency keys.
///
/// A long queue is split into blocks, so that growing or shrinking copies at most one block. A longer copy would delay
/// the application of log entries.
#[derive(Debug)]
pub(in crate::state) struct Queue<T, const BLOCK_ITEMS: usize = 32_768> {
    first: u64,
    /// The blocks before `newest`. All but the first are full, and none is empty. Boxed, since most queues have none.
    #[expect(clippy::box_collection, reason = "there may be a queue for each of a million topics")]
    older_blocks: Option<Box<VecDeque<VecDeque<T>>>>,
    newest: VecDeque<T>,
}

impl<T, const BLOCK_ITEMS: usize> Queue<T, BLOCK_ITEMS> {
    pub(in crate::state) fn starting_at(first: u64) -> Self {
        Self { first, older_blocks: None, newest: VecDeque::new() }
    }

    /// Reuses the allocation of the newest block of `other`. This queue must be empty.
    pub(super) fn reuse_allocation(&mut self, other: Self) {
        self.newest = other.newest;
        self.newest.clear();
    }

    /// The numbers of the items. The end is the number of the next item.
    pub(in crate::state) fn numbers(&self) -> Range<u64> {
        self.first..self.first + self.len()
    }

    pub(in crate::state) fn len(&self) -> u64 {
        let blocks = self.older_blocks.as_ref().map_or(0, |older_blocks| older_blocks.len());
        (blocks * BLOCK_ITEMS + self.newest.len() - self.removed_from_first_block()) as u64
    }

    pub(in crate::state) fn oldest(&self) -> Option<&T> {
        self.block(0).front()
    }

    pub(in crate::state) fn newest(&self) -> Option<&T> {
        self.newest.back()
    }

    pub(in crate::state) fn get(&self, number: u64) -> Option<&T> {
        if !self.numbers().contains(&number) {
            return None;
        }
        let (block, index) = self.locate(number);
        self.block(block).get(index)
    }

    /// Appends an item, and returns its number.
    pub(in crate::state) fn push(&mut self, item: T) -> u64 {
        if self.newest.len() == BLOCK_ITEMS {
            self.older_blocks.get_or_insert_default().push_back(std::mem::take(&mut self.newest));
        }

        // Grow by an eighth. A ring buffer eventually touches its whole capacity, so doubling would double its resident
        // memory.
        let len = self.newest.len();
        if len == self.newest.capacity() {
            self.newest.reserve_exact((len / 8 + 1).min(BLOCK_ITEMS - len));
        }
        self.newest.push_back(item);
        self.numbers().end - 1
    }

    /// Sorts the items, which renumbers them. Each block is sorted and the blocks are then merged, which needs little
    /// extra memory.
    pub(in crate::state) fn sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        let Some(mut blocks) = self.older_blocks.take() else {
            return self.newest.make_contiguous().sort_unstable_by_key(key);
        };
        blocks.push_back(std::mem::take(&mut self.newest));
        for block in blocks.iter_mut() {
            block.make_contiguous().sort_unstable_by_key(&key);
        }

        let head = |number: usize, block: &VecDeque<T>| Some(Reverse((key(block.front()?), number)));
        let mut heads: BinaryHeap<_> =
            blocks.iter().enumerate().filter_map(|(number, block)| head(number, block)).collect();
        while let Some(Reverse((_, number))) = heads.pop()
            && let Some(block) = blocks.get_mut(number)
        {
            while let Some(item) =
                block.pop_front_if(|item| heads.peek().is_none_or(|Reverse((next, _))| key(item) <= *next))
            {
                self.push(item);
            }
            match head(number, block) {
                Some(head) => heads.push(head),
                None => *block = VecDeque::new(),
            }
        }
    }

    /// Removes the oldest item.
    pub(in crate::state) fn pop(&mut self) -> Option<T> {
        let item = self.first_block_mut().pop_front()?;
        self.first += 1;
        self.shrink();
        Some(item)
    }

    /// Removes the items before this number.
    pub(super) fn remove_before(&mut self, number: u64) {
        while self.first < number.min(self.numbers().end) {
            let wanted = usize::try_from(number - self.first).unwrap_or(usize::MAX);
            let block = self.first_block_mut();
            let removed = block.drain(..wanted.min(block.len())).len();
            self.first += removed as u64;
            self.shrink();
        }
    }

    /// Frees the first block if it is empty. A queue with a single block shrinks once a fifth of its capacity is
    /// unused, at an amortised constant cost.
    pub(in crate::state) fn shrink(&mut self) {
        let len = self.newest.len();
        if let Some(older_blocks) = &mut self.older_blocks {
            older_blocks.pop_front_if(|first| first.is_empty());
            self.older_blocks.take_if(|older_blocks| older_blocks.is_empty());
        } else if self.newest.capacity() > (len + len / 4).max(1) {
            self.newest.shrink_to((len + len / 8).max(1));
        }
    }

    /// The items with these numbers, oldest first. Ignores numbers that don't exist.
    pub(in crate::state) fn range(
        &self,
        numbers: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = &T> + use<'_, T, BLOCK_ITEMS> {
        let end = numbers.end.clamp(self.first, self.numbers().end);
        let (first, start) = self.locate(numbers.start.clamp(self.first, end));
        let (last, end) = self.locate(end);

        (first..last + 1).flat_map(move |number| {
            let block = self.block(number);
            let from = if number == first { start } else { 0 };
            let to = if number == last { end } else { block.len() };
            block.range(from..to)
        })
    }

    /// The number of the first item for which `is_before` doesn't hold; it must hold for all items before that one.
    pub(in crate::state) fn partition_point(&self, mut is_before: impl FnMut(&T) -> bool) -> u64 {
        let is_block_before = |block: &VecDeque<T>| block.back().is_some_and(&mut is_before);
        let block = self.older_blocks.as_ref().map_or(0, |older_blocks| older_blocks.partition_point(is_block_before));
        let before = (block * BLOCK_ITEMS).saturating_sub(self.removed_from_first_block());
        self.first + (before + self.block(block).partition_point(is_before)) as u64
    }

    /// The block that holds an item, and the item's index in that block. `number` may also be that of the next item to
    /// be pushed.
    fn locate(&self, number: u64) -> (usize, usize) {
        let index = usize::try_from(number - self.first).expect("the queue is in memory");
        let Some(older_blocks) = &self.older_blocks else { return (0, index) };
        if index < self.block(0).len() {
            return (0, index);
        }

        // Count as if the first block were still full, so that all older blocks have the same length.
        let index = index + self.removed_from_first_block();
        let block = (index / BLOCK_ITEMS).min(older_blocks.len());
        (block, index - block * BLOCK_ITEMS)
    }

    fn block(&self, number: usize) -> &VecDeque<T> {
        self.older_blocks.as_ref().and_then(|older_blocks| older_blocks.get(number)).unwrap_or(&self.newest)
    }

    fn first_block_mut(&mut self) -> &mut VecDeque<T> {
        self.older_blocks.as_mut().and_then(|older_blocks| older_blocks.front_mut()).unwrap_or(&mut self.newest)
    }

    /// How many items have been removed from the first block of `older`.
    fn removed_from_first_block(&self) -> usize {
        self.older_blocks
            .as_ref()
            .and_then(|older_blocks| older_blocks.front())
            .map_or(0, |first| BLOCK_ITEMS - first.len())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn queue_items_keep_their_index_when_older_items_are_removed(pops in prop::collection::vec(prop::bool::weighted(0.4), 0..200), from in 0..130_u64, to in 0..130_u64) {
            let mut queue = Queue::<_, 5>::starting_at(3);
            for pop in pops {
                if pop {
                    let oldest = queue.oldest().copied();
                    prop_assert_eq!(queue.pop(), oldest);
                } else {
                    let number = queue.numbers().end;
                    prop_assert_eq!(queue.push(number), number);
                }
            }
            let expected: Vec<u64> = queue.numbers().filter(|number| (from..to).contains(number)).collect();
            prop_assert_eq!(queue.range(from..to).copied().collect::<Vec<_>>(), expected);
            prop_assert_eq!(queue.get(from).copied(), queue.numbers().contains(&from).then_some(from));
            let clamped = from.clamp(queue.numbers().start, queue.numbers().end);
            prop_assert_eq!(queue.partition_point(|number| *number < from), clamped);
            let end = queue.numbers().end;
            queue.remove_before(from);
            queue.sort_by_key(|number| Reverse(*number));
            prop_assert_eq!(queue.numbers(), clamped..end);
            prop_assert!(queue.range(0..u64::MAX).rev().copied().eq(clamped..end));
        }
    }

    #[test]
    fn an_emptied_queue_frees_its_memory() {
        let mut queue = Queue::<_, 1_000>::starting_at(0);
        (0..10_000).for_each(|item| assert_eq!(queue.push(item), item));
        while queue.pop().is_some() {}
        assert!(queue.older_blocks.is_none() && queue.newest.capacity() <= 1);
    }
}
