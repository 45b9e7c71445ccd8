//! Sums over blocks of a topic's messages, so that millions can be evicted without looking at each.

use super::queue::Queue;
use super::topic::MessageMeta;
use crate::state::persist::digest::Digest;

/// Block `n` has the seqs from `n * BLOCK_MESSAGES` on. Adding them up takes some microseconds. Small in tests, so that their
/// topics have blocks.
const BLOCK_MESSAGES: u64 = if cfg!(test) { 3 } else { 2_048 };

/// The size and the digest of some messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::state) struct Sums {
    pub(in crate::state) bytes: u64,
    pub(in crate::state) digest: Digest,
}

impl Sums {
    pub(super) fn of(meta: &MessageMeta) -> Self {
        Self { bytes: meta.size_bytes(), digest: meta.digest() }
    }

    pub(super) fn plus(mut self, other: Self) -> Self {
        self.bytes += other.bytes;
        self.digest.add(other.digest);
        self
    }

    pub(super) fn minus(mut self, other: Self) -> Self {
        self.bytes -= other.bytes;
        self.digest.remove(other.digest);
        self
    }
}

/// The sums of consecutive blocks, by their numbers. Not a part of the state. Boxed, since most topics retain less than a block.
#[derive(Debug, Default)]
pub(in crate::state) struct BlockSums(Option<Box<Queue<Sums>>>);

impl BlockSums {
    /// Adds the blocks that have become complete, and forgets those that no longer are.
    pub(in crate::state) fn update(&mut self, retained: &Queue<MessageMeta>) {
        let seqs = retained.numbers();
        let complete = seqs.start.div_ceil(BLOCK_MESSAGES)..seqs.end / BLOCK_MESSAGES;
        self.0.take_if(|blocks| blocks.numbers().end <= complete.start);
        if complete.is_empty() {
            return;
        }
        let blocks = self.0.get_or_insert_with(|| Box::new(Queue::starting_at(complete.start)));
        blocks.remove_before(complete.start);
        for block in blocks.numbers().end..complete.end {
            let metas = retained.range(block * BLOCK_MESSAGES..(block + 1) * BLOCK_MESSAGES);
            blocks.push(metas.map(Sums::of).fold(Sums::default(), Sums::plus));
        }
    }

    /// The fewest oldest messages that are enough, or else all: the seq after them, and their sums. `is_enough` gets that seq and
    /// their size; more than enough must be enough too.
    pub(in crate::state) fn oldest(
        &self,
        retained: &Queue<MessageMeta>,
        is_enough: impl Fn(u64, u64) -> bool,
    ) -> (u64, Sums) {
        let (mut end, mut sums) = (retained.numbers().start, Sums::default());
        while let Some(next) = retained.get(end).filter(|_| !is_enough(end, sums.bytes)) {
            let block =
                self.0.as_ref().filter(|_| end % BLOCK_MESSAGES == 0).and_then(|all| all.get(end / BLOCK_MESSAGES));
            let with_block = block.map(|block| (end + BLOCK_MESSAGES, sums.plus(*block)));
            let with_block = with_block.filter(|(end, sums)| !is_enough(*end, sums.bytes));
            (end, sums) = with_block.unwrap_or_else(|| (end + 1, sums.plus(Sums::of(next))));
        }
        (end, sums)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;
    use crate::domain::Position;

    proptest! {
        #[test]
        fn blocks_give_the_same_sums_as_single_messages_in_fewer_steps(
            sizes in prop::collection::vec((0..9_u32, prop::bool::weighted(0.3)), 0..200),
            wanted in 0..600_u64,
        ) {
            let (mut retained, mut blocks) = (Queue::starting_at(1), BlockSums::default());
            for (size, evicts) in sizes {
                retained.push(MessageMeta::of_size(Position::new(retained.numbers().end), size));
                blocks.update(&retained);
                if evicts {
                    retained.pop();
                }
            }
            let steps = Cell::new(0);
            let found = blocks.oldest(&retained, |_, bytes| {
                steps.set(steps.get() + 1);
                bytes >= wanted
            });
            prop_assert_eq!(found, BlockSums::default().oldest(&retained, |_, bytes| bytes >= wanted));
            let messages = found.0 - retained.numbers().start;
            prop_assert!(steps.get() <= 2 * (messages / BLOCK_MESSAGES + BLOCK_MESSAGES + 1));
        }
    }
}
