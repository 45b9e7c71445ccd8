//! When an idle stream sends its next heartbeat.
//!
//! Waking a thread costs more than writing a heartbeat. So the due times are rounded down to ticks that all streams
//! share.
//!
//! WebKit's `fetch` holds back a chunk that arrives while its page is busy, until the next one arrives. Such a client
//! gets two *early* heartbeats after its last event: one for a page that is quick, and one for a page that was still busy.

use std::time::Duration;

use tokio::time::Instant;

use super::Stream;

/// Heartbeat times are rounded down to ticks of at most this length, so that one wakeup serves many streams (about 70
/// with the default limits). Longer ticks would cause bursts that delay messages.
const ROUNDING_TICK_MAX: Duration = Duration::from_millis(100);

/// Rounding may make a heartbeat early by at most the interval divided by this number, which keeps a short
/// `--keep-alive` accurate.
const TICKS_PER_INTERVAL_MIN: u32 = 100;

/// The time from the last event to the first early heartbeat. A stream whose events come faster gets none.
const FIRST_EARLY_DELAY: Duration = Duration::from_millis(100);

/// The time from the first early heartbeat to the second, which must arrive when the page is no longer busy. A slow
/// phone is busy for about 400 ms when it renders a burst of three updates.
const SECOND_EARLY_DELAY: Duration = Duration::from_millis(800);

/// Which early heartbeat a stream sends next. It is one byte, which fits into the padding of a [`Stream`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EarlyHeartbeat {
    /// The client needs none.
    Never,
    First,
    Second,
    /// Both were sent since the last event.
    Done,
}

impl EarlyHeartbeat {
    pub(super) fn after_event(self) -> Self {
        if self == Self::Never { Self::Never } else { Self::First }
    }

    pub(super) fn after_heartbeat(self) -> Self {
        match self {
            Self::Never => Self::Never,
            Self::First => Self::Second,
            Self::Second | Self::Done => Self::Done,
        }
    }

    pub(super) fn is_pending(self) -> bool {
        self.delay().is_some()
    }

    fn delay(self) -> Option<Duration> {
        match self {
            Self::First => Some(FIRST_EARLY_DELAY),
            Self::Second => Some(SECOND_EARLY_DELAY),
            Self::Never | Self::Done => None,
        }
    }
}

impl Stream {
    pub(super) fn heartbeat_due(&self) -> Instant {
        let interval = self.heartbeat_interval().min(self.early_heartbeat.delay().unwrap_or(Duration::MAX));
        let due = self.last_sent + interval;
        // Heartbeat times are rounded down so that streams share wakeups. Polls are exempt: a poll usually lasts one
        // interval, so it would send a needless heartbeat just before its end.
        if self.is_poll() { due } else { due - since_last_tick(due - self.node.inner.started_at, interval) }
    }
}

fn since_last_tick(uptime: Duration, interval: Duration) -> Duration {
    let tick = ROUNDING_TICK_MAX.min(interval / TICKS_PER_INTERVAL_MIN);
    Duration::from_nanos_u128(uptime.as_nanos().checked_rem(tick.as_nanos()).unwrap_or(0))
}

#[test]
fn heartbeats_are_aligned_to_a_shared_timer_and_come_less_than_one_tick_early() {
    let ms = Duration::from_millis;
    for (uptime, interval, early) in [(15_200, 15_000, 0), (15_299, 15_000, 99), (15_299, 1_000, 9), (15_299, 0, 0)] {
        assert_eq!(since_last_tick(ms(uptime), ms(interval)), ms(early));
    }
}
