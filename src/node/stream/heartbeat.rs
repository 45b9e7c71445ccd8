//! When an idle stream sends its next heartbeat.
//!
//! Waking a thread costs more than writing a heartbeat. So the due times are rounded down to ticks that all streams
//! share.

use std::time::Duration;

use tokio::time::Instant;

use super::Stream;

/// Heartbeat times are rounded down to ticks of at most this length, so that one wakeup serves many streams (about 70
/// with the default limits). Longer ticks would cause bursts that delay messages.
const ROUNDING_TICK_MAX: Duration = Duration::from_millis(100);

/// Rounding may make a heartbeat early by at most the interval divided by this number, which keeps a short
/// `--keep-alive` accurate.
const TICKS_PER_INTERVAL_MIN: u32 = 100;

impl Stream {
    pub(super) fn heartbeat_due(&self) -> Instant {
        let interval = self.heartbeat_interval();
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
