//! Clock skew between a machine and cluster time, the time that the leader stamps on Raft log entries.

use std::fmt;
use std::time::Duration;

use jiff::SignedDuration;

use super::Timestamp;

/// How many milliseconds a machine's clock is ahead of cluster time; negative if it is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockOffset(i64);

impl ClockOffset {
    /// The largest offset that is not reported as clock skew. NTP keeps clocks much closer than this.
    pub(crate) const TOLERANCE: Duration = Duration::from_secs(10);

    pub(crate) fn between(clock: Timestamp, cluster_time: Timestamp) -> Self {
        Self(clock.as_millis().cast_signed() - cluster_time.as_millis().cast_signed())
    }

    pub(crate) fn as_millis(self) -> i64 {
        self.0
    }

    /// Whether an operator should check the clocks.
    pub(crate) fn is_large(self) -> bool {
        Duration::from_millis(self.0.unsigned_abs()) > Self::TOLERANCE
    }
}

/// Formats the offset like `2h 30m ahead of cluster time`.
impl fmt::Display for ClockOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = SignedDuration::from_secs(self.0.saturating_abs().saturating_add(500) / 1_000);
        let direction = if self.0 < 0 { "behind" } else { "ahead of" };
        write!(f, "{seconds:#} {direction} cluster time")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_offset_is_displayed_as_ahead_of_or_behind_cluster_time() {
        let cluster_time = Timestamp::from_millis(100_000_000);
        let offset = |clock_ms| ClockOffset::between(Timestamp::from_millis(clock_ms), cluster_time);
        assert_eq!(offset(108_999_999).to_string(), "2h 30m ahead of cluster time");
        assert_eq!(offset(99_985_000).to_string(), "15s behind cluster time");
        assert_eq!(
            [99_985_000, 99_995_000, 100_009_000, 100_011_000].map(|ms| offset(ms).is_large()),
            [true, false, false, true]
        );
    }
}
