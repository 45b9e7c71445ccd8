//! Whether users have their own idempotency keys in topics that don't record senders.
//!
//! Nodes derive the keys before they write a command, so all of them must agree on how. The state only tells them.

use std::time::Duration;

use super::{DedupWindow, FormatVersion, Machine};

/// How long after the change a publish may still be applied with the key that a node has derived before it.
const LATE_PUBLISH_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UserKeys {
    /// All publishers share their keys, as nodes of the previous release expect.
    Shared,
    /// Users have their own keys, but may be retrying a publish that was stored under a shared one.
    RecentlySeparated,
    Separate,
}

impl Machine {
    pub(crate) fn user_keys(&self, window: DedupWindow) -> UserKeys {
        if self.format < FormatVersion::V12 {
            return UserKeys::Shared;
        }
        match self.user_keys_since {
            Some(since) if self.time <= since.plus(window.max_age()).plus(LATE_PUBLISH_MAX) => {
                UserKeys::RecentlySeparated
            }
            Some(_) | None => UserKeys::Separate,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::Timestamp;

    #[test]
    fn shared_keys_are_looked_up_for_as_long_as_one_may_be_retried() {
        let window = DedupWindow { max_age_ms: 1_000, ..DedupWindow::default() };
        for (format, since, now, expected) in [
            (FormatVersion::V11, None, 0, UserKeys::Shared),
            (FormatVersion::V12, None, 0, UserKeys::Separate),
            (FormatVersion::V12, Some(5), 61_005, UserKeys::RecentlySeparated),
            (FormatVersion::V12, Some(5), 61_006, UserKeys::Separate),
        ] {
            let mut machine = Machine::new();
            machine.format = format;
            machine.user_keys_since = since.map(Timestamp::from_millis);
            machine.time = Timestamp::from_millis(now);
            assert_eq!(machine.user_keys(window), expected, "{format:?}, {since:?}, {now}");
        }
    }
}
