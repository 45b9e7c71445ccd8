//! Digests: 64-bit hashes that show whether two nodes hold the same state.
//!
//! A digest is the sum of the hashes of the *current* items: a new message is added, an evicted one subtracted, and the
//! order doesn't matter. A hash chain over the log would be as cheap, but would only show that two nodes have the same
//! history. The sum shows that they *hold* the same, no matter how they got it (log, own disk, snapshot of another
//! node), and can be recomputed: each start does so from the store's index, and treats a checkpoint (the state saved on
//! disk) whose sums differ as damaged. Each topic has its own sums, so that a difference can be located.
//!
//! A digest detects damage and bugs, but not forgery, because it covers only the CRC-32C and the length of a payload.

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::checkpoint;
use super::rows::{self, RowKey};
use crate::domain::{EventType, LogIndex, Message, Position, TopicName};
use crate::state::topics::topic::{Topic, TopicId};
use crate::state::{Machine, View};

/// The digest of one item, or the sum of many.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Digest(u64);

impl Digest {
    /// The multiplier of the hash function: 2^64 divided by the golden ratio, which is odd and mixes bits well.
    const HASH_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

    pub(in crate::state) fn of(numbers: impl IntoIterator<Item = u64>) -> Self {
        let mix = |sum: u64, number: u64| {
            let product = (sum ^ number).wrapping_mul(Self::HASH_MULTIPLIER);
            product ^ (product >> 32)
        };
        Self(numbers.into_iter().fold(Self::HASH_MULTIPLIER, mix))
    }

    /// The digest of a key-value record.
    pub(super) fn of_row(key: &[u8], value: &[u8]) -> Self {
        let lengths = [key.len() as u64, value.len() as u64];
        let word = |bytes: &[u8]| match bytes.try_into() {
            Ok(whole) => u64::from_be_bytes(whole),
            Err(_) => bytes.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
        };
        Self::of(lengths.into_iter().chain(key.chunks(8).chain(value.chunks(8)).map(word)))
    }

    pub(in crate::state) fn sum(digests: impl Iterator<Item = Self>) -> Self {
        Self(digests.fold(0, |sum, one| sum.wrapping_add(one.0)))
    }

    pub(in crate::state) fn add(&mut self, one: Self) {
        self.0 = self.0.wrapping_add(one.0);
    }

    pub(in crate::state) fn remove(&mut self, one: Self) {
        self.0 = self.0.wrapping_sub(one.0);
    }

    pub(crate) const fn get(self) -> u64 {
        self.0
    }
}

/// Checksum of a message's type, headers and value. They are hashed without separators, since damage doesn't move bytes
/// from one of them to another.
pub(in crate::state) fn checksum(message: &Message) -> u32 {
    let Message { value, headers, kind, .. } = message;
    let kind = kind.as_ref().map_or("", EventType::as_str);
    let parts = [kind, headers.as_str(), value.as_str()];
    parts.iter().fold(0, |crc, part| crc32c::crc32c_append(crc, part.as_bytes()))
}

/// The digest of a topic's row. The row includes the digests of the topic's messages and idempotency keys.
pub(in crate::state) fn of_topic(topic: &Topic) -> Digest {
    of_topic_row(&checkpoint::encoded_row(topic))
}

pub(super) fn of_topic_row(row: &[u8]) -> Digest {
    Digest::of_row(&[], row)
}

/// How many recent digests of the whole state are kept for comparing nodes. A few are enough, because each is fetched
/// right after it is recorded.
pub(super) const RECENT_DIGESTS_MAX: usize = 4;

/// The version of the digest's definition. It is hashed too, so that digests with different definitions don't match.
/// A new version needs a new name for the digests in the health report, or nodes would report a difference during an
/// upgrade.
const VERSION: u8 = 5;

/// The digests of the messages that a node retains in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicDigest {
    /// The newest message that was evicted, or zero.
    pub(crate) evicted: Position,
    /// The position and digest of each message, oldest first.
    pub(crate) messages: Vec<(Position, Digest)>,
}

impl TopicDigest {
    /// The first message that differs or is missing on one side. Ignores those that either node has evicted.
    pub(crate) fn first_difference(&self, other: &Self) -> Option<Position> {
        let after = self.evicted.max(other.evicted);
        let kept = |digest: &Self| -> BTreeSet<(Position, Digest)> {
            digest.messages.iter().filter(|(position, _)| *position > after).copied().collect()
        };
        kept(self).symmetric_difference(&kept(other)).next().map(|(position, _)| *position)
    }
}

/// The digest of the whole state at one log entry. The digests of its topics are collected only on request.
#[derive(Debug)]
pub(crate) struct RecordedDigest {
    entry: LogIndex,
    pub(crate) position: Position,
    pub(crate) digest: Digest,
}

pub(in crate::state) type RecentDigests = VecDeque<RecordedDigest>;

impl Machine {
    /// Adds up the digests of the whole state: topics, tombstones, stream tickets, revocations, presence and policies.
    /// All are kept up to date, so this takes constant time.
    pub(crate) fn digest(&self) -> Digest {
        let mut digest = Digest::of_row(
            &RowKey::Meta.encode(),
            &rows::encode_meta(VERSION, &self.meta(), &self.meta_row_extensions()),
        );
        digest.add(self.topics.digests.sum());
        digest.add(self.tombstones.rows.digest());
        digest.add(self.access.tickets.rows.digest());
        digest.add(self.access.revocations.rows.digest());
        digest.add(self.presence.rows.digest());
        digest.add(self.policies.0.digest());
        digest
    }

    /// Keeps the current digest, and those of the topics, so that a difference between nodes can be located.
    pub(in crate::state) fn record_digest(&mut self) {
        self.topics.preserve_digests_at(self.applied);
        let digest = self.digest();

        if self.recent_digests.len() == RECENT_DIGESTS_MAX {
            self.recent_digests.pop_front();
        }
        self.recent_digests.push_back(RecordedDigest { entry: self.applied, position: self.position, digest });
    }

    /// The digest at an entry, if it is still kept.
    pub(crate) fn recorded_digest(&self, entry: LogIndex) -> Option<&RecordedDigest> {
        self.recent_digests.iter().rfind(|recorded| recorded.entry == entry)
    }

    /// The digests that up to `limit` topics with ids above `after` had at a log entry, or `None` if they are no longer
    /// kept.
    pub(crate) fn topic_digests(
        &self,
        entry: LogIndex,
        after: TopicId,
        limit: usize,
    ) -> Option<Vec<(TopicId, Digest)>> {
        self.topics.digests_at(entry, after, limit)
    }

    pub(crate) fn topic_name(&self, id: TopicId) -> Option<&TopicName> {
        Some(&self.topics.by_id(id)?.name)
    }

    /// The digests of up to `limit` kept messages of a topic, with positions after `after` and up to `up_to`.
    pub(crate) fn message_digests(&self, id: TopicId, after: Position, up_to: Position, limit: usize) -> TopicDigest {
        let Some(topic) = self.topics.by_id(id) else { return TopicDigest::default() };
        let kept = topic.view(View::WithBacklog);
        let messages = kept.range(kept.seq_after(after.min(up_to))..kept.seq_after(up_to)).take(limit);
        TopicDigest {
            evicted: topic.dropped.position,
            messages: messages.map(|kept| (kept.position, kept.digest())).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_sum_does_not_depend_on_the_order_of_additions_and_removals() {
        let [a, b, c] = [1, 2, 3].map(|number| Digest::of([number, 0]));
        let mut sum = Digest::default();
        for one in [c, a, b] {
            sum.add(one);
        }
        sum.remove(b);
        let mut other = a;
        other.add(c);
        assert_eq!(sum, other);
        assert_ne!(sum, b);
    }

    #[test]
    fn a_digest_changes_with_every_bit_and_with_the_order_of_its_inputs() {
        let numbers = [7, 0, u64::MAX];
        let digest = Digest::of(numbers);
        for place in 0..numbers.len() {
            for bit in 0..64 {
                let mut other = numbers;
                other[place] ^= 1 << bit;
                assert_ne!(Digest::of(other), digest, "bit {bit} of number {place}");
            }
        }
        assert_ne!(Digest::of([0, 7]), Digest::of([7, 0]));
        assert_ne!(Digest::of_row(b"ab", b"c"), Digest::of_row(b"a", b"bc"));
    }
}
