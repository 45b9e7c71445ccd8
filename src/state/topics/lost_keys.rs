//! When topics were deleted together with idempotency keys. A retry that was first sent before then could be stored twice.
//!
//! This is not a part of the state: applying never reads it, and after a restart only an upper bound is known.

use std::collections::{BTreeMap, BTreeSet};

use crate::domain::{Timestamp, TopicName};
use crate::state::TOMBSTONES_MAX;

#[derive(Debug, Default)]
pub(in crate::state) struct LostKeys {
    by_name: BTreeMap<TopicName, Timestamp>,
    by_time: BTreeSet<(Timestamp, TopicName)>,
    /// Deletions until then are not known by name.
    unknown_up_to: Timestamp,
}

impl LostKeys {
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

    /// For a name whose topic may have been deleted: no keys were lost after this time.
    pub(in crate::state) fn last(&self, name: &TopicName) -> Timestamp {
        self.by_name.get(name).copied().unwrap_or(self.unknown_up_to)
    }
}
