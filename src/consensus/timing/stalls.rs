//! How late Raft's timers have recently fired. That shows whether a node has caused an election itself, because its
//! threads were blocked or got no CPU.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a stall is remembered. This covers the elections that it can cause.
const STALL_TTL: Duration = Duration::from_secs(10);

/// Shorter delays are ordinary scheduling.
const STALL_MIN: Duration = Duration::from_millis(20);

/// Like [Raft's clock](super::runtime), this is shared by all nodes of a process.
pub(super) static STALLS: RecentStalls = RecentStalls(Mutex::new(Vec::new()));

/// The stalls that are longer than all later ones, each with its end. The first is thus the oldest and the longest.
pub(super) struct RecentStalls(Mutex<Vec<(Instant, Duration)>>);

impl RecentStalls {
    /// Records that a timer, which was due at `due`, has fired now.
    pub(super) fn record_timer(&self, due: Instant) {
        let stall = due.elapsed();
        if stall >= STALL_MIN {
            let mut stalls = self.0.lock();
            stalls.retain(|(ended, earlier)| *earlier > stall && ended.elapsed() < STALL_TTL);
            stalls.push((Instant::now(), stall));
        }
    }

    fn longest(&self) -> Duration {
        let stalls = self.0.lock();
        stalls.iter().find(|(ended, _)| ended.elapsed() < STALL_TTL).map_or(Duration::ZERO, |(_, stall)| *stall)
    }
}

/// The longest recent stall of Raft's threads, or zero if there was none.
pub(crate) fn longest_recent_stall() -> Duration {
    STALLS.longest()
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_longest_timer_stall_of_the_last_ten_seconds_is_reported() {
        let stalls = RecentStalls(Mutex::default());
        let mut longest_ms = Vec::new();
        for stall_ms in [5, 100, 400, 50, 200, 0, 0, 0, 0] {
            advance(Duration::from_secs(3)).await;
            stalls.record_timer(Instant::now() - Duration::from_millis(stall_ms));
            longest_ms.push(stalls.longest().as_millis());
        }
        assert_eq!(longest_ms, [0, 100, 400, 400, 400, 400, 200, 200, 0]);
    }
}
