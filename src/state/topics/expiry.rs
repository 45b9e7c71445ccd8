//! Expiry of messages, idempotency keys and idle topics.

use std::time::Duration;

use super::topic::TopicId;
use crate::domain::{SortedSet, Timestamp};

/// Bounds the expiry work of one log entry: messages evicted, keys forgotten, topics checked and deleted. Thousands of topics may be
/// due at once; the next entries continue. Each step takes well under a microsecond, so an entry is delayed by a few
/// milliseconds at most.
pub const EXPIRY_STEPS_PER_ENTRY_MAX: usize = 10_000;

/// When something with this age limit expires. `None` if that is after [`Timestamp::MAX`].
pub(in crate::state) fn expires_at(created_at: Timestamp, max_age: Duration) -> Option<Timestamp> {
    let max_age_ms = u64::try_from(max_age.as_millis()).ok()?;
    let millis = created_at.as_millis().checked_add(max_age_ms)?;
    (millis <= Timestamp::MAX.as_millis()).then(|| Timestamp::from_millis(millis))
}

/// Whether something has reached this age limit.
pub(super) fn is_expired(created_at: Timestamp, max_age: Duration, now: Timestamp) -> bool {
    expires_at(created_at, max_age).is_some_and(|at| at <= now)
}

/// Topics, ordered by when they have to be checked for expired messages and keys.
///
/// A topic's time is a lower bound: the oldest message of a busy topic changes with each publish, so the time is only
/// corrected when it is reached. It is stored with the topic, so that a restored state machine checks the same topics
/// in the same entries.
#[derive(Debug, Default)]
pub(in crate::state) struct ExpiryQueue(SortedSet<(Timestamp, TopicId)>);

impl ExpiryQueue {
    pub(super) fn refill(&mut self, mut due: Vec<(Timestamp, TopicId)>) {
        due.sort_unstable();
        self.0.refill(due.into_iter());
    }

    pub(super) fn reschedule(&mut self, id: TopicId, from: Option<Timestamp>, to: Option<Timestamp>) {
        if from == to {
            return;
        }
        if let Some(at) = from {
            self.0.remove(&(at, id));
        }
        if let Some(at) = to {
            self.0.insert((at, id));
        }
    }

    /// The topic that is due first.
    pub(in crate::state) fn first(&self) -> Option<(Timestamp, TopicId)> {
        self.0.get(self.0.all().start).copied()
    }
}
