//! How many idempotency keys the topics have.

use std::collections::BTreeSet;

use super::topic::TopicId;

#[derive(Debug, Default)]
pub(in crate::state) struct KeyCounts {
    total: u64,
    /// The topics that can spare a key, by their number of keys. Each keeps its newest one: a topic without keys may expire,
    /// and then nothing would show that it has forgotten any.
    by_count: BTreeSet<(u64, TopicId)>,
}

impl KeyCounts {
    pub(in crate::state) fn change(&mut self, topic: TopicId, from: u64, to: u64) {
        if from != to {
            self.total = self.total - from + to;
            self.by_count.remove(&(from, topic));
            self.by_count.extend((to > 1).then_some((to, topic)));
        }
    }

    pub(in crate::state) fn total(&self) -> u64 {
        self.total
    }

    /// The topic with the most keys, if all together have too many.
    pub(in crate::state) fn next_to_forget(&self, total_max: u64) -> Option<TopicId> {
        self.by_count.last().filter(|_| self.total > total_max).map(|(_, topic)| *topic)
    }
}
