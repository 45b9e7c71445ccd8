//! Expiry of messages, idempotency keys and idle topics.

use std::time::Duration;

use crate::domain::Timestamp;
use crate::state::log::Command;
use crate::state::{FormatVersion, Machine};

/// Bounds the expiry work of one log entry: messages evicted, keys forgotten, topics checked and deleted. Thousands of
/// topics may be due at once; the next entries continue. Each step takes well under a microsecond, so an entry is
/// delayed by a few milliseconds at most.
pub(crate) const EXPIRY_STEPS_PER_ENTRY_MAX: usize = 10_000;

/// With up to this many topics, the number of topics that one log entry checks for expiry has no limit of its own.
const UNTHROTTLED_EXPIRY_TOPICS_MAX: usize = 2 * EXPIRY_CHECKS_PER_TICK;

/// How many topics one `Tick` command may check for expiry. Deleting this many takes about 5 ms.
const EXPIRY_CHECKS_PER_TICK: usize = 500;

/// How many topics one publish may check for expiry. This matches the checks that it causes later: one when its
/// idempotency key expires, and one when its message does.
const EXPIRY_CHECKS_PER_PUBLISH: usize = 2;

impl Machine {
    /// How many topics a log entry may check for expiry. With many topics, a publish checks only a few, and leaves the
    /// rest to `Tick` commands, which the leader proposes as fast as its checkpoints allow.
    pub(in crate::state) fn expiry_checks_max(&self, commands: &[Command]) -> usize {
        // The check of the format is for replay only.
        if self.topics.len() <= UNTHROTTLED_EXPIRY_TOPICS_MAX || self.format < FormatVersion::V10 {
            return usize::MAX;
        }
        let share = |command: &Command| match command {
            Command::Tick => EXPIRY_CHECKS_PER_TICK,
            Command::PublishItems(items) => EXPIRY_CHECKS_PER_PUBLISH * items.len(),
            Command::PublishOutboxBatch { rows, .. } => EXPIRY_CHECKS_PER_PUBLISH * rows.len(),
            _ => EXPIRY_CHECKS_PER_PUBLISH,
        };
        commands.iter().map(share).sum()
    }
}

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

/// When a topic has to be checked for expired messages and keys, if at all. It takes six bytes, so that it fits into
/// one machine word with the topic's `closed` flag.
///
/// The time is a lower bound. The oldest message of a busy topic changes with each publish, so the time is corrected
/// only when it is reached. It is stored with the topic, so that a restored state machine checks the same topics in the
/// same entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::state) struct ExpiryCheck([u8; 6]);

const _: () = assert!(Timestamp::MAX.as_millis() < (1 << 48) - 1, "every time fits, and none means never");

impl ExpiryCheck {
    pub(super) const NEVER: Self = Self([u8::MAX; 6]);

    pub(in crate::state) fn new(at: Option<Timestamp>) -> Self {
        let Some(at) = at else { return Self::NEVER };
        let [bytes @ .., _, _] = at.min(Timestamp::MAX).as_millis().to_le_bytes();
        Self(bytes)
    }

    pub(in crate::state) fn at(self) -> Option<Timestamp> {
        if self == Self::NEVER {
            return None;
        }
        let [a, b, c, d, e, f] = self.0;
        Some(Timestamp::from_millis(u64::from_le_bytes([a, b, c, d, e, f, 0, 0])))
    }
}
