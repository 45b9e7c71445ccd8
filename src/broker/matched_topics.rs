//! The topics that patterns have matched. A pattern may match millions, so their logs can't all stay.

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::domain::TopicName;

/// Beyond so many, idle logs are dropped. Each takes about 700 bytes. Few in tests, so that all of them meet the limit.
pub(super) const MATCHED_TOPICS_MAX: usize = if cfg!(test) { 3 } else { 100_000 };

/// Names that are visited in a circle, as in the clock algorithm. Some may no longer have a log.
#[derive(Debug, Default)]
pub(super) struct MatchedTopics {
    names: BTreeSet<TopicName>,
    last_visited: Option<TopicName>,
    /// Names since the last sweep.
    added: usize,
}

impl MatchedTopics {
    pub(super) fn insert(&mut self, name: &TopicName) {
        self.added += usize::from(self.names.insert(name.clone()));
    }

    /// While there are too many, removes those that `release` gives up. Visits two names for each new one.
    pub(super) fn sweep(&mut self, mut release: impl FnMut(&TopicName) -> bool) {
        for _ in 0..2 * std::mem::take(&mut self.added) {
            if self.names.len() <= MATCHED_TOPICS_MAX {
                return;
            }
            let later = (self.last_visited.take().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
            self.last_visited = self.names.range(later).next().or(self.names.first()).cloned();
            if let Some(name) = self.last_visited.as_ref().filter(|name| release(name)) {
                self.names.remove(name);
            }
        }
    }
}
