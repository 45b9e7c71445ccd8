//! Decides whether a reader of the latest values is too slow for live messages.
//!
//! Only the time that writes to its connection take counts. A round costs the node many times as much as a live delivery,
//! so if waiting for the CPU counted too, a busy node would send its fast readers into rounds, and stay busy for good.

use std::time::Duration;

use tokio::time::Instant;

use crate::domain::Position;

/// How long live messages may wait for a reader before it skips them.
const LAG_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The duration of all completed writes.
    write_time: Duration,
    write_began: Option<Instant>,
    /// A position that the broker had reached, and the write time from which the stream has been on its way there.
    target: Option<(Position, Duration)>,
}

impl Lag {
    pub(super) fn begin_write(&mut self, now: Instant) {
        self.write_began = Some(now);
    }

    pub(super) fn end_write(&mut self) {
        self.write_time += self.write_began.take().map_or(Duration::ZERO, |began| began.elapsed());
    }

    /// Starts to measure how long the stream takes to reach `position`, unless it is on its way to an earlier one.
    pub(super) fn aim_at(&mut self, position: Position) {
        self.target.get_or_insert((position, self.write_time));
    }

    /// Ends the measurement, since no message waits for the reader.
    pub(super) fn clear(&mut self) {
        self.target = None;
    }

    pub(super) fn is_measuring(&self) -> bool {
        self.target.is_some()
    }

    /// Whether a stream that is now at `position` has been too slow. Reaching the target in time ends the measurement.
    pub(super) fn is_too_slow_at(&mut self, position: Position) -> bool {
        let Some((target, since)) = self.target else { return false };
        if self.write_time.saturating_sub(since) > LAG_MAX {
            return true;
        }
        if position >= target {
            self.clear();
        }
        false
    }

    /// Whether all writes together have taken longer than live messages may wait.
    pub(super) fn has_written_for_long(&self) -> bool {
        self.write_time > LAG_MAX
    }
}
