//! How many idempotency keys the topics have.

use std::collections::BTreeSet;

use super::topic::TopicId;

#[derive(Debug, Default)]
pub(in crate::state) struct KeyCounts {
    total: u64,
    /// The topics with more than one key, sorted by their number of keys. A topic always keeps its newest key: without
    /// keys it could expire, and then nothing would show that its keys were evicted early.
    by_count: BTreeSet<(u64, TopicId)>,
}

impl KeyCounts {
    pub(in crate::state) fn update_count(&mut self, topic: TopicId, from: u64, to: u64) {
        if from != to {
            self.total = self.total - from + to;
            self.by_count.remove(&(from, topic));
            if to > 1 {
                self.by_count.insert((to, topic));
            }
        }
    }

    /// The topic with the most keys, if the total number of keys exceeds `total_max`.
    pub(in crate::state) fn topic_to_evict_key_from(&self, total_max: u64) -> Option<TopicId> {
        if self.total <= total_max {
            return None;
        }
        self.by_count.last().map(|(_, topic)| *topic)
    }
}
