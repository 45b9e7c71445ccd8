//! Measures how fast a busy queue admits its clients.
//!
//! Shed clients are told to return at this rate. A pause of the process, as for a snapshot of its virtual machine, must
//! therefore not count as service time, or the clients would stay away from an idle node for minutes.

use std::time::Duration;

use tokio::time::Instant;

use crate::control::timing::PAUSED_AFTER;

#[derive(Debug)]
pub(super) struct ServiceRate {
    /// The total length of the completed rounds, without pauses.
    service_time: Duration,
    admissions: u32,
    round_began: Instant,
    previous_round: Duration,
}

impl ServiceRate {
    pub(super) fn starting_at(now: Instant) -> Self {
        Self { service_time: Duration::ZERO, admissions: 0, round_began: now, previous_round: Duration::ZERO }
    }

    /// Ends the current round, and begins the next.
    pub(super) fn record_round(&mut self, now: Instant) {
        let round = now - self.round_began;

        // A pause makes a single round very long, whereas load also lengthens the round before it.
        self.service_time += if round > PAUSED_AFTER { round.min(self.previous_round) } else { round };
        self.previous_round = round;
        self.round_began = now;
    }

    pub(super) fn record_admission(&mut self) {
        self.admissions = self.admissions.saturating_add(1);
    }

    /// The average time between two admissions, or `None` before the first.
    pub(super) fn admission_interval(&self) -> Option<Duration> {
        self.service_time.checked_div(self.admissions)
    }
}
