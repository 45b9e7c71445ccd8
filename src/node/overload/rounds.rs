//! Measurements of the recent rounds, from which the next refill is computed.

use std::time::Duration;

/// The time over which the CPU usage is averaged. It spans several of the 100 ms periods of a container's CPU limit.
const CPU_USAGE_WINDOW: Duration = Duration::from_millis(250);

/// How many threads may work for new clients, for each core that the process gets. It is more than one so that the
/// usage can grow if more cores are free.
const THREADS_PER_CORE: f64 = 2.0;

/// One pass through the run queue of the stream threads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Round {
    pub(super) elapsed: Duration,
    /// The CPU time that the whole process used.
    pub(super) cpu_time: Duration,
    /// The number of times that a subscriber was sent a batch of messages.
    pub(super) deliveries: u32,
}

#[derive(Debug, Default)]
pub(super) struct RecentRounds {
    pub(super) last: Round,
    /// The moving average of the number of cores that the process used during the rounds.
    pub(super) cores: f64,
}

impl RecentRounds {
    pub(super) fn record(&mut self, round: Round) {
        let window = CPU_USAGE_WINDOW.max(round.elapsed);
        let weight = round.elapsed.div_duration_f64(window);
        self.cores = self.cores * (1.0 - weight) + round.cpu_time.div_duration_f64(window);
        self.last = round;
    }

    /// How many of the stream threads may work for new clients. On a large shared host, a node has a thread for each
    /// of the host's cores, but may get only a fraction of one.
    pub(super) fn usable_threads(&self, stream_threads: u32) -> u32 {
        let wanted = THREADS_PER_CORE * self.cores;
        (1..stream_threads).find(|threads| f64::from(*threads) >= wanted).unwrap_or(stream_threads)
    }
}
