//! The times at which topics were deleted with their idempotency keys. If a publish was first sent before such a
//! deletion, its retry could be stored twice.
//!
//! These times are not replicated, and never affect the result of a command. After a restart, only an upper bound is
//! known.

use std::collections::{BTreeMap, BTreeSet};

use crate::domain::{Timestamp, TopicName};
use crate::state::TOMBSTONES_MAX;

#[derive(Debug, Default)]
pub(in crate::state) struct KeyDeletionTimes {
    by_name: BTreeMap<TopicName, Timestamp>,
    by_time: BTreeSet<(Timestamp, TopicName)>,
    /// The names of topics that were deleted up to this time are no longer known.
    unknown_up_to: Timestamp,
}

impl KeyDeletionTimes {
    pub(in crate::state) fn unknown_up_to(time: Timestamp) -> Self {
        Self { unknown_up_to: time, ..Self::default() }
    }

    pub(in crate::state) fn add(&mut self, name: TopicName, now: Timestamp) {
        if let Some(earlier) = self.by_name.insert(name.clone(), now) {
            self.by_time.remove(&(earlier, name.clone()));
        }
        self.by_time.insert((now, name));
        if self.by_time.len() > TOMBSTONES_MAX
            && let Some((time, oldest)) = self.by_time.pop_first()
        {
            self.by_name.remove(&oldest);
            self.unknown_up_to = time;
        }
    }

    /// The latest time at which a topic of this name may have been deleted with idempotency keys.
    pub(in crate::state) fn last_deletion_time(&self, name: &TopicName) -> Timestamp {
        self.by_name.get(name).copied().unwrap_or(self.unknown_up_to)
    }
}
