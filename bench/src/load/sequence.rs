//! Checks that a stream received every message exactly once, in order and intact.

use std::ops::AddAssign;

use serde::Serialize;

use super::message::Tag;

/// The multiplier of Fibonacci hashing.
const MIX: u64 = 0x9e37_79b9_7f4a_7c15;

/// Checks all messages of a stream, and each publisher's separately.
#[derive(Clone, Debug)]
pub(crate) struct Sequences {
    publishers: Vec<Sequence>,
    count: u64,
    /// Hash of all messages in order. Streams that received the same have the same hash.
    order: u64,
    /// Messages that can't be attributed to a publisher.
    damaged: u64,
}

impl Sequences {
    /// For a stream with this many publishers.
    pub(crate) fn new(publishers: usize) -> Self {
        Self { publishers: vec![Sequence::default(); publishers], count: 0, order: 0, damaged: 0 }
    }

    /// Records the next message of the stream.
    #[inline]
    pub(crate) fn record(&mut self, Tag { publisher, number }: Tag) {
        let Some(sequence) = self.publishers.get_mut(publisher) else { return self.damaged() };
        sequence.record(number);
        self.count += 1;
        self.order = (self.order ^ number ^ ((publisher as u64) << 48)).wrapping_mul(MIX).rotate_left(29);
    }

    /// Records an unreadable or altered message.
    pub(crate) fn damaged(&mut self) {
        self.damaged += 1;
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Hash of the order of all messages.
    pub(crate) fn order(&self) -> u64 {
        self.order
    }

    /// Whether each publisher's last message has arrived.
    pub(crate) fn has_all(&self, published: &[u64]) -> bool {
        self.publishers.iter().zip(published).all(|(sequence, published)| sequence.last >= *published)
    }

    /// All faults, given the number of messages that each publisher published.
    pub(crate) fn faults(&self, published: &[u64]) -> Faults {
        let mut sum = Faults { damaged: self.damaged, ..Faults::default() };
        for (sequence, published) in self.publishers.iter().zip(published) {
            sum += sequence.faults(*published);
        }
        sum
    }
}

/// Checks the numbers of one publisher on one stream, which should be 1, 2, 3 …
#[derive(Clone, Debug, Default)]
struct Sequence {
    last: u64,
    /// Ranges of missing numbers up to `last`, inclusive.
    gaps: Vec<(u64, u64)>,
    faults: Faults,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Faults {
    pub(crate) missing: u64,
    pub(crate) repeated: u64,
    /// Arrived after a later message.
    pub(crate) out_of_order: u64,
    /// Altered values, found in a sample.
    pub(crate) damaged: u64,
}

impl Sequence {
    #[inline]
    fn record(&mut self, seq: u64) {
        if seq == self.last + 1 {
            self.last = seq;
        } else {
            self.record_unexpected(seq);
        }
    }

    fn record_unexpected(&mut self, seq: u64) {
        if seq > self.last {
            self.gaps.push((self.last + 1, seq - 1));
            self.last = seq;
            return;
        }
        let Some(at) = self.gaps.iter().position(|(first, last)| (*first..=*last).contains(&seq)) else {
            self.faults.repeated += 1;
            return;
        };
        self.faults.out_of_order += 1;
        let (first, last) = self.gaps.swap_remove(at);
        self.gaps.extend([(first, seq - 1), (seq + 1, last)].into_iter().filter(|(first, last)| first <= last));
    }

    fn faults(&self, published: u64) -> Faults {
        let gaps: u64 = self.gaps.iter().map(|(first, last)| last + 1 - first).sum();
        Faults { missing: gaps + published.saturating_sub(self.last), ..self.faults }
    }
}

impl AddAssign for Faults {
    fn add_assign(&mut self, other: Self) {
        self.missing += other.missing;
        self.repeated += other.repeated;
        self.out_of_order += other.out_of_order;
        self.damaged += other.damaged;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(seen: &[u64], published: u64, missing: u64, repeated: u64, out_of_order: u64) {
        let mut sequence = Sequence::default();
        seen.iter().for_each(|seq| sequence.record(*seq));
        let expected = Faults { missing, repeated, out_of_order, damaged: 0 };
        assert_eq!(sequence.faults(published), expected, "{seen:?} of {published}");
    }

    #[test]
    fn streams_agree_only_if_all_messages_came_in_the_same_order() {
        let stream = |tags: &[(usize, u64)]| {
            let mut sequences = Sequences::new(2);
            tags.iter()
                .for_each(|(publisher, number)| sequences.record(Tag { publisher: *publisher, number: *number }));
            sequences
        };
        let (one, other) = (stream(&[(0, 1), (1, 1), (0, 2)]), stream(&[(1, 1), (0, 1), (0, 2)]));
        assert_eq!(one.order(), stream(&[(0, 1), (1, 1), (0, 2)]).order());
        assert_ne!(one.order(), other.order());
        assert_eq!((one.faults(&[2, 1]), other.faults(&[2, 1])), (Faults::default(), Faults::default()));
        assert!(one.has_all(&[2, 1]) && !one.has_all(&[2, 2]));
        assert_eq!(one.faults(&[2, 3]).missing, 2);
        assert_eq!(stream(&[(2, 1)]).faults(&[0, 0]).damaged, 1);
    }

    #[test]
    fn each_kind_of_fault_is_counted_separately() {
        check(&[], 0, 0, 0, 0);
        check(&[1, 2, 3], 3, 0, 0, 0);
        check(&[], 3, 3, 0, 0);
        check(&[2, 3], 3, 1, 0, 0);
        check(&[1, 2], 4, 2, 0, 0);
        check(&[1, 1, 2], 2, 0, 1, 0);
        check(&[1, 2, 1], 2, 0, 1, 0);
        check(&[2, 1], 2, 0, 0, 1);
        check(&[1, 6, 3, 3, 5], 7, 3, 1, 2);
    }
}
