//! Points in time, in milliseconds.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Milliseconds since the Unix epoch. In the log it is the leader's clock. In the API it is RFC 3339 with three decimals
/// (`2026-11-21T07:33:00.000Z`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Timestamp(u64);

#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("not an RFC 3339 time, such as 2026-11-21T07:33:00Z")]
pub(crate) struct TimestampError;

impl Timestamp {
    /// 9999-12-30T22:00:00.000Z, the last moment that RFC 3339 can express in every time zone.
    pub(crate) const MAX: Self = Self(253_402_207_200_000);

    /// The wall clock of this machine. Not for the replicated state, which takes the time from log entries.
    pub(crate) fn now() -> Self {
        let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        Self::from_millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    /// Converts milliseconds since the Unix epoch, saturating at [`Self::MAX`].
    pub(crate) fn from_millis(millis: u64) -> Self {
        Self(millis.min(Self::MAX.0))
    }

    /// Milliseconds since the Unix epoch.
    pub(crate) const fn as_millis(self) -> u64 {
        self.0
    }

    /// The moment `duration` before this one, or the Unix epoch.
    pub(crate) fn minus(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }

    /// The moment `duration` after this one, at most [`Self::MAX`].
    pub(crate) fn plus(self, duration: Duration) -> Self {
        Self::from_millis(self.0.saturating_add(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }

    /// The time from `earlier` to this moment, or zero.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// The first whole second after this time.
    pub(crate) fn next_second(self) -> Self {
        Self::from_millis((self.as_millis() / 1_000 + 1) * 1_000)
    }

    /// Parses RFC 3339 with any offset. Times before 1970 become 1970.
    ///
    /// # Errors
    /// The text is not RFC 3339.
    pub(crate) fn parse_rfc3339(text: &str) -> Result<Self, TimestampError> {
        let parsed: jiff::Timestamp = text.parse().map_err(|_| TimestampError)?;
        Ok(Self::from_millis(u64::try_from(parsed.as_millisecond()).unwrap_or(0)))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = i64::try_from(self.0).expect("a timestamp is at most the year 9999");
        let timestamp = jiff::Timestamp::from_millisecond(millis).expect("a timestamp is at most the year 9999");
        write!(f, "{timestamp:.3}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_round_trips_through_rfc3339_with_millisecond_precision() {
        let time = Timestamp::from_millis(1_795_246_380_007);
        assert_eq!(time.to_string(), "2026-11-21T07:33:00.007Z");
        assert_eq!(Timestamp::parse_rfc3339(&time.to_string()), Ok(time));
        assert_eq!(Timestamp::parse_rfc3339("2026-11-21T09:33:00.007+02:00"), Ok(time));
        assert_eq!(Timestamp::from_millis(u64::MAX).to_string(), "9999-12-30T22:00:00.000Z");
    }

    #[test]
    fn invalid_times_are_refused() {
        for text in ["", "yesterday", "2026-11-21", "2026-13-01T00:00:00Z", "99999-01-01T00:00:00Z"] {
            assert_eq!(Timestamp::parse_rfc3339(text), Err(TimestampError), "{text}");
        }
    }
}
