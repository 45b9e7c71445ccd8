//! Measurements of the recent rounds, from which the next refill is computed.

use std::time::Duration;

/// The time over which the CPU usage is averaged. It spans several of the 100 ms periods of a container's CPU limit.
const CPU_USAGE_WINDOW: Duration = Duration::from_millis(250);

/// How many threads may work for new clients, for each core that the process gets. It is more than one so that the
/// usage can grow if more cores are free.
const THREADS_PER_CORE: f64 = 2.0;

/// How long new clients may make a round, unless their least share makes it longer. A message waits for up to two rounds.
const ROUND_TIME_MAX: Duration = Duration::from_millis(100);

/// Beside a busy topic, a node with fewer cores gets the refill for this many. It would otherwise shed even a few hundred
/// new clients.
const FAN_OUT_CORES_MIN: f64 = 0.25;

/// The CPU time of a write to a subscriber, on a slow machine under a CPU limit.
const DELIVERY_CPU_TIME: Duration = Duration::from_micros(50);

/// One pass through the run queue of the stream threads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Round {
    pub(super) elapsed: Duration,
    /// The CPU time that the whole process used.
    pub(super) cpu_time: Duration,
    /// The number of clients that the round's refill has admitted.
    pub(super) admitted: u32,
    /// The number of times that a subscriber was sent a batch of messages.
    pub(super) deliveries: u32,
    /// The number of messages in those batches, apart from the first of each.
    pub(super) merged_messages: u32,
}

impl Round {
    fn cpu_time_saved_by_merging(&self) -> Duration {
        DELIVERY_CPU_TIME * self.merged_messages
    }

    /// Whether the node keeps up only by merging messages: separate writes would have taken more than the whole round.
    /// However long new clients make a round, this needs more messages per second than the node could write singly.
    fn is_saturated_by_fan_out(&self) -> bool {
        self.cpu_time_saved_by_merging() > self.cpu_time
    }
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

    /// The CPU time of which new clients always get a share. A round includes the replays of earlier clients, so a storm
    /// could inflate its own share. While deliveries wait for that, a round counts only up to its bound.
    pub(super) fn cpu_time_to_share(&self) -> Duration {
        if self.last.deliveries == 0 {
            return self.last.cpu_time;
        }
        self.last.cpu_time.min(ROUND_TIME_MAX.mul_f64(self.cores) + self.last.cpu_time_saved_by_merging())
    }

    /// The refill that admits a new client for each delivery of the last round, as if they all took turns in the run
    /// queue. It needs a bound, since a longer round collects more deliveries to personal topics, which don't merge.
    pub(super) fn refill_beside_deliveries(&self, cpu_seconds_per_client: f64) -> Duration {
        let Round { cpu_time, admitted, deliveries, .. } = self.last;

        let cpu_seconds_max = if self.last.is_saturated_by_fan_out() {
            // No refill could make this round short, so only the time that the new clients add is bounded.
            ROUND_TIME_MAX.as_secs_f64() * self.cores.max(FAN_OUT_CORES_MIN)
        } else {
            // Under a CPU limit, the time of a single round depends on where the pauses fall. Its CPU time doesn't.
            let round_seconds = cpu_time.as_secs_f64() / self.cores;
            f64::from(admitted) * cpu_seconds_per_client * ROUND_TIME_MAX.as_secs_f64() / round_seconds
        };

        // If the CPU clock has not advanced, the maximum may be NaN, which `min` ignores.
        Duration::from_secs_f64((f64::from(deliveries) * cpu_seconds_per_client).min(cpu_seconds_max))
    }

    /// How many of the stream threads may work for new clients. On a large shared host, a node has a thread for each
    /// of the host's cores, but may get only a fraction of one.
    pub(super) fn usable_threads(&self, stream_threads: u32) -> u32 {
        let wanted = THREADS_PER_CORE * self.cores;
        (1..stream_threads).find(|threads| f64::from(*threads) >= wanted).unwrap_or(stream_threads)
    }
}
