//! Estimates the CPU time that one admitted client uses.
//!
//! Some CPU clocks advance in ticks, such as every 10 ms in gVisor. Most clients then seem to cost nothing, and a few
//! a whole tick. A *sample* therefore covers all clients since the clock last advanced. With a precise clock, that is
//! one client.

use std::time::Duration;

/// The weight of a new sample in the moving averages.
const SMOOTHING_FACTOR: f64 = 1.0 / 8.0;

/// This guess only limits how many clients are admitted before their real cost has been measured.
const INITIAL_COST: Duration = Duration::from_micros(625);

#[derive(Debug)]
pub(super) struct ClientCost {
    // These are averaged separately, since an average of their ratios would overrate the samples with few clients.
    cpu_seconds_per_sample: f64,
    clients_per_sample: f64,
    clients_since_last_sample: u32,
}

impl ClientCost {
    pub(super) fn new() -> Self {
        Self {
            cpu_seconds_per_sample: INITIAL_COST.as_secs_f64(),
            clients_per_sample: 1.0,
            clients_since_last_sample: 0,
        }
    }

    pub(super) fn record_client(&mut self, cpu_time: Duration) {
        self.clients_since_last_sample = self.clients_since_last_sample.saturating_add(1);
        if cpu_time.is_zero() {
            return;
        }

        let clients = f64::from(self.clients_since_last_sample);
        self.clients_per_sample += (clients - self.clients_per_sample) * SMOOTHING_FACTOR;
        self.cpu_seconds_per_sample += (cpu_time.as_secs_f64() - self.cpu_seconds_per_sample) * SMOOTHING_FACTOR;
        self.clients_since_last_sample = 0;
    }

    /// The estimate, which is always positive.
    pub(super) fn cpu_seconds(&self) -> f64 {
        self.cpu_seconds_per_sample / self.clients_per_sample
    }
}
