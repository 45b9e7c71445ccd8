//! Sums over blocks of a topic's messages, so that millions can be evicted without looking at each.

use super::queue::Queue;
use super::topic::MessageMeta;
use crate::state::persist::digest::Digest;

/// The number of messages in a block. Block `n` starts at seq `n * BLOCK_MESSAGES`, and summing it takes a few
/// microseconds. Tests use a small value, so that their topics have complete blocks.
const BLOCK_MESSAGES: u64 = if cfg!(test) { 3 } else { 2_048 };

/// The size and the digest of some messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::state) struct SizeAndDigest {
    pub(in crate::state) bytes: u64,
    pub(in crate::state) digest: Digest,
}

impl SizeAndDigest {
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

/// The total size and digest of each fixed-size block of a topic's messages, so that eviction can skip whole blocks.
/// They are not replicated. The queue is boxed, because most topics retain less than a block.
#[derive(Debug, Default)]
pub(in crate::state) struct BlockSums(Option<Box<Queue<SizeAndDigest>>>);

impl BlockSums {
    /// Adds the sums of newly completed blocks, and drops those of blocks from which messages were evicted.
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
            blocks.push(metas.map(SizeAndDigest::of).fold(SizeAndDigest::default(), SizeAndDigest::plus));
        }
    }

    /// Finds the shortest prefix of the messages that satisfies `is_enough`, or else takes all messages. Returns the
    /// seq after the prefix, and the prefix's sums. `is_enough` gets that seq and the prefix's size, and must stay true
    /// for longer prefixes.
    pub(in crate::state) fn shortest_prefix(
        &self,
        retained: &Queue<MessageMeta>,
        is_enough: impl Fn(u64, u64) -> bool,
    ) -> (u64, SizeAndDigest) {
        let mut end = retained.numbers().start;
        let mut sums = SizeAndDigest::default();
        while let Some(next) = retained.get(end)
            && !is_enough(end, sums.bytes)
        {
            // If the prefix must extend beyond the next block, add that block's precomputed sums instead of visiting
            // its messages.
            if end.is_multiple_of(BLOCK_MESSAGES)
                && let Some(blocks) = &self.0
                && let Some(block) = blocks.get(end / BLOCK_MESSAGES)
                && !is_enough(end + BLOCK_MESSAGES, sums.bytes + block.bytes)
            {
                end += BLOCK_MESSAGES;
                sums = sums.plus(*block);
            } else {
                end += 1;
                sums = sums.plus(SizeAndDigest::of(next));
            }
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
        fn a_prefix_search_with_block_sums_matches_a_linear_scan_in_bounded_steps(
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
            let found = blocks.shortest_prefix(&retained, |_, bytes| {
                steps.set(steps.get() + 1);
                bytes >= wanted
            });
            prop_assert_eq!(found, BlockSums::default().shortest_prefix(&retained, |_, bytes| bytes >= wanted));
            let messages = found.0 - retained.numbers().start;
            prop_assert!(steps.get() <= 2 * (messages / BLOCK_MESSAGES + BLOCK_MESSAGES + 1));
        }
    }
}
