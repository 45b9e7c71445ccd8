//! Measures how fast a busy queue admits its clients.
//!
//! Shed clients are told to return at this rate. A pause of the process, as for a snapshot of its virtual machine, must
//! therefore not count as service time, or the clients would stay away from an idle node for minutes.

use std::time::Duration;

use tokio::time::Instant;

use crate::control::timing::PAUSED_AFTER;

#[derive(Debug)]
pub(super) struct ServiceRate {
    /// The total length of the completed passes, without pauses.
    service_time: Duration,
    admissions: u32,
    pass_began: Instant,
    previous_pass: Duration,
}

impl ServiceRate {
    pub(super) fn starting_at(now: Instant) -> Self {
        Self { service_time: Duration::ZERO, admissions: 0, pass_began: now, previous_pass: Duration::ZERO }
    }

    /// Ends the current pass, and begins the next.
    pub(super) fn record_pass(&mut self, now: Instant) {
        let pass = now - self.pass_began;

        // A pause makes a single pass very long, whereas load also lengthens the pass before it.
        self.service_time += if pass > PAUSED_AFTER { pass.min(self.previous_pass) } else { pass };
        self.previous_pass = pass;
        self.pass_began = now;
    }

    pub(super) fn record_admission(&mut self) {
        self.admissions = self.admissions.saturating_add(1);
    }

    /// The average time between two admissions, or `None` before the first.
    pub(super) fn admission_interval(&self) -> Option<Duration> {
        self.service_time.checked_div(self.admissions)
    }
}
