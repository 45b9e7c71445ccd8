//! The index of the messages that a topic keeps.

use std::ops::Range;

use super::queue::Queue;
use super::sums::{BlockSums, SizeAndDigest};
use super::topic::MessageMeta;

/// A [`Queue`] of messages, numbered by seq, with their total size and digest.
#[derive(Debug)]
pub(in crate::state) struct RetainedMessages(Repr);

#[derive(Debug)]
enum Repr {
    /// No message is retained. The value is the seq of the next message.
    Empty(u64),
    /// A single message with its seq, stored without an allocation. This is the usual case when each user has a topic.
    /// The seq has 32 bits so that it shares a word with the enum's tag. A message with a higher seq uses `Queued`.
    One(u32, MessageMeta),
    Queued(Box<MessageQueue>),
}

#[derive(Debug)]
struct MessageQueue {
    queue: Queue<MessageMeta>,
    sums: SizeAndDigest,
    blocks: BlockSums,
}

impl RetainedMessages {
    pub(in crate::state) fn starting_at(first: u64) -> Self {
        Self(Repr::Empty(first))
    }

    /// Reuses the allocations of `other`. This index must be empty.
    pub(super) fn reuse_allocation(&mut self, other: Self) {
        if let Repr::Queued(mut queued) = other.0 {
            let old = std::mem::replace(&mut *queued, MessageQueue::starting_at(self.numbers().start));
            queued.queue.reuse_allocation(old.queue);
            self.0 = Repr::Queued(queued);
        }
    }

    /// The seqs of the retained messages. The range ends at the seq of the next message.
    pub(in crate::state) fn numbers(&self) -> Range<u64> {
        match &self.0 {
            Repr::Empty(next) => *next..*next,
            Repr::One(seq, _) => u64::from(*seq)..u64::from(*seq) + 1,
            Repr::Queued(queued) => queued.queue.numbers(),
        }
    }

    pub(in crate::state) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(in crate::state) fn len(&self) -> u64 {
        let seqs = self.numbers();
        seqs.end - seqs.start
    }

    pub(in crate::state) fn sums(&self) -> SizeAndDigest {
        match &self.0 {
            Repr::Empty(_) => SizeAndDigest::default(),
            Repr::One(_, only) => SizeAndDigest::of(only),
            Repr::Queued(queued) => queued.sums,
        }
    }

    // This and the next two functions return a reference into either `self` or the heap. If such a function is inlined
    // after a store to `self`, LLVM 23's pass GVN may return the stored value in place of the one on the heap: the release
    // build read the address in `Queued` as a position. See tests/it/builds/programs/miscompiled.rs.
    #[inline(never)]
    pub(in crate::state) fn oldest(&self) -> Option<&MessageMeta> {
        match &self.0 {
            Repr::Empty(_) => None,
            Repr::One(_, only) => Some(only),
            Repr::Queued(queued) => queued.queue.oldest(),
        }
    }

    #[inline(never)]
    pub(in crate::state) fn newest(&self) -> Option<&MessageMeta> {
        match &self.0 {
            Repr::Empty(_) => None,
            Repr::One(_, only) => Some(only),
            Repr::Queued(queued) => queued.queue.newest(),
        }
    }

    #[inline(never)]
    pub(in crate::state) fn get(&self, seq: u64) -> Option<&MessageMeta> {
        match &self.0 {
            Repr::Empty(_) => None,
            Repr::One(own, only) => (seq == u64::from(*own)).then_some(only),
            Repr::Queued(queued) => queued.queue.get(seq),
        }
    }

    /// The index entries of the messages with these seqs, oldest first. Seqs that aren't retained are ignored.
    pub(in crate::state) fn range(&self, seqs: Range<u64>) -> impl DoubleEndedIterator<Item = &MessageMeta> + use<'_> {
        let (inline, queued) = match &self.0 {
            Repr::Empty(_) => (None, None),
            Repr::One(seq, only) => (seqs.contains(&u64::from(*seq)).then_some(only), None),
            Repr::Queued(queued) => (None, Some(queued.queue.range(seqs))),
        };
        queued.into_iter().flatten().chain(inline)
    }

    /// Finds by binary search the seq of the first message for which `is_before` is false.
    pub(in crate::state) fn partition_point(&self, mut is_before: impl FnMut(&MessageMeta) -> bool) -> u64 {
        match &self.0 {
            Repr::Empty(next) => *next,
            Repr::One(seq, only) => u64::from(*seq) + u64::from(is_before(only)),
            Repr::Queued(queued) => queued.queue.partition_point(is_before),
        }
    }

    /// Adds up the oldest messages, without removing them, until `is_enough` accepts the seq after them and their total
    /// size, or none is left. Returns that seq, and their size and digest.
    pub(super) fn shortest_prefix(&self, is_enough: impl Fn(u64, u64) -> bool) -> (u64, SizeAndDigest) {
        match &self.0 {
            Repr::One(seq, _) if is_enough(u64::from(*seq), 0) => (u64::from(*seq), SizeAndDigest::default()),
            Repr::Empty(_) | Repr::One(..) => (self.numbers().end, self.sums()),
            Repr::Queued(queued) => queued.blocks.shortest_prefix(&queued.queue, is_enough),
        }
    }

    /// Appends a message. The caller must then call [`Self::update_block_sums`], or [`Self::sort`] if it has pushed
    /// messages out of order.
    pub(in crate::state) fn push(&mut self, meta: MessageMeta) {
        if let Repr::Queued(queued) = &mut self.0 {
            queued.push(meta);
        } else if let Repr::Empty(next) = self.0
            && let Ok(seq) = next.try_into()
        {
            self.0 = Repr::One(seq, meta);
        } else {
            let mut queued = Box::new(MessageQueue::starting_at(self.numbers().start));
            if let Some(only) = self.oldest() {
                queued.push(*only);
            }
            queued.push(meta);
            self.0 = Repr::Queued(queued);
        }
    }

    pub(super) fn update_block_sums(&mut self) {
        if let Repr::Queued(queued) = &mut self.0 {
            queued.blocks.update(&queued.queue);
        }
    }

    /// Sorts the messages by position, which assigns their seqs, and frees unused memory.
    pub(in crate::state) fn sort(&mut self) {
        self.inline_if_short();
        if let Repr::Queued(queued) = &mut self.0 {
            queued.queue.shrink();
            queued.queue.sort_by_key(|meta| meta.position);
        }
        self.update_block_sums();
    }

    /// Removes the oldest message.
    pub(super) fn pop(&mut self) -> Option<MessageMeta> {
        let oldest = self.oldest().copied()?;
        let next = self.numbers().start + 1;
        self.remove_before(next, SizeAndDigest::of(&oldest));
        Some(oldest)
    }

    /// Removes the messages before `seq`, of which there must be at least one. `removed` must be their total size and
    /// digest.
    pub(super) fn remove_before(&mut self, seq: u64, removed: SizeAndDigest) {
        match &mut self.0 {
            Repr::Empty(_) | Repr::One(..) => *self = Self::starting_at(seq),
            Repr::Queued(queued) => {
                queued.queue.remove_before(seq);
                queued.sums = queued.sums.minus(removed);
                self.inline_if_short();
            }
        }
    }

    fn inline_if_short(&mut self) {
        if self.len() <= 1 {
            let only = self.oldest().copied();
            *self = Self::starting_at(self.numbers().start);
            if let Some(only) = only {
                self.push(only);
            }
        }
    }
}

impl MessageQueue {
    fn starting_at(first: u64) -> Self {
        Self { queue: Queue::starting_at(first), sums: SizeAndDigest::default(), blocks: BlockSums::default() }
    }

    fn push(&mut self, meta: MessageMeta) {
        self.sums = self.sums.plus(SizeAndDigest::of(&meta));
        self.queue.push(meta);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;
    use crate::domain::Position;

    proptest! {
        #[test]
        fn retained_messages_behave_like_a_queue_with_correct_sums_at_any_length(
            base in prop_oneof![Just(0), Just(u64::from(u32::MAX) - 10)],
            steps in prop::collection::vec((0..7_u8, 0..30_u64, 0..30_u64), 0..80),
        ) {
            let (mut retained, mut model) = (RetainedMessages::starting_at(base + 1), VecDeque::<MessageMeta>::new());
            for (kind, from, to) in steps {
                let (from, to) = (base + from, base + to);
                match kind {
                    0 | 1 => prop_assert_eq!(retained.pop(), model.pop_front()),
                    2 => {
                        let (end, sums) = retained.shortest_prefix(|first, _| first >= from);
                        if end > retained.numbers().start {
                            retained.remove_before(end, sums);
                        }
                        model.retain(|meta| meta.position.get() >= from);
                    }
                    3 => {
                        let mut restored = RetainedMessages::starting_at(retained.numbers().start);
                        restored.reuse_allocation(retained);
                        model.iter().rev().for_each(|meta| restored.push(*meta));
                        restored.sort();
                        retained = restored;
                    }
                    _ => {
                        model.push_back(MessageMeta::of_size(Position::new(retained.numbers().end), kind.into()));
                        retained.push(*model.back().expect("just pushed"));
                        retained.update_block_sums();
                    }
                }
                let within = model.iter().filter(|meta| (from..to).contains(&meta.position.get()));
                prop_assert!(retained.range(from..to).rev().eq(within.rev()));
                prop_assert_eq!(retained.get(from), model.iter().find(|meta| meta.position.get() == from));
                prop_assert_eq!((retained.oldest(), retained.newest()), (model.front(), model.back()));
                let sums = model.iter().map(SizeAndDigest::of).fold(SizeAndDigest::default(), SizeAndDigest::plus);
                prop_assert_eq!(retained.sums(), sums);
                let Range { start, end } = retained.numbers();
                prop_assert_eq!(retained.partition_point(|meta| meta.position.get() < from), from.clamp(start, end));
                prop_assert_eq!(matches!(retained.0, Repr::Queued(_)), model.len() > usize::from(u32::try_from(start).is_ok()));
            }
        }
    }
}
