//! Measurements of the recent passes, from which the next refill is computed.

use std::time::Duration;

/// The time over which the CPU usage is averaged. It spans several of the 100 ms periods of a container's CPU limit.
const CPU_USAGE_WINDOW: Duration = Duration::from_millis(250);

/// How many threads may work for new clients, for each core that the process gets. It is more than one so that the
/// usage can grow if more cores are free.
const THREADS_PER_CORE: f64 = 2.0;

/// How long new clients may make a pass, unless their least share makes it longer. A message waits for up to two passes.
const PASS_TIME_MAX: Duration = Duration::from_millis(100);

/// Beside a busy topic, a node with fewer cores gets the refill for this many. It would otherwise shed even a few hundred
/// new clients.
const FAN_OUT_CORES_MIN: f64 = 0.25;

/// The CPU time of a write to a subscriber, on a slow machine under a CPU limit.
const DELIVERY_CPU_TIME: Duration = Duration::from_micros(50);

/// One pass through the run queue of the stream threads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pass {
    pub(super) elapsed: Duration,
    /// The CPU time that the whole process used.
    pub(super) cpu_time: Duration,
    /// The number of clients that the pass's refill has admitted.
    pub(super) admitted: u32,
    /// The number of times that a subscriber was sent a batch of messages.
    pub(super) deliveries: u32,
    /// The number of messages in those batches, apart from the first of each.
    pub(super) merged_messages: u32,
}

impl Pass {
    fn cpu_time_saved_by_merging(&self) -> Duration {
        DELIVERY_CPU_TIME * self.merged_messages
    }

    /// Whether the node keeps up only by merging messages: separate writes would have taken more than the whole pass.
    /// However long new clients make a pass, this needs more messages per second than the node could write singly.
    fn is_saturated_by_fan_out(&self) -> bool {
        self.cpu_time_saved_by_merging() > self.cpu_time
    }
}

#[derive(Debug, Default)]
pub(super) struct RecentPasses {
    pub(super) last: Pass,
    /// The moving average of the number of cores that the process used during the passes.
    pub(super) cores: f64,
}

impl RecentPasses {
    pub(super) fn record(&mut self, pass: Pass) {
        let window = CPU_USAGE_WINDOW.max(pass.elapsed);
        let weight = pass.elapsed.div_duration_f64(window);
        self.cores = self.cores * (1.0 - weight) + pass.cpu_time.div_duration_f64(window);
        self.last = pass;
    }

    /// The CPU time of which new clients always get a share. A pass includes the replays of earlier clients, so a storm
    /// could inflate its own share. While deliveries wait for that, a pass counts only up to its bound.
    pub(super) fn cpu_time_to_share(&self) -> Duration {
        if self.last.deliveries == 0 {
            return self.last.cpu_time;
        }
        self.last.cpu_time.min(PASS_TIME_MAX.mul_f64(self.cores) + self.last.cpu_time_saved_by_merging())
    }

    /// The refill that admits a new client for each delivery of the last pass, as if they all alternated in the run
    /// queue. It needs a bound, since a longer pass collects more deliveries to personal topics, which don't merge.
    pub(super) fn refill_beside_deliveries(&self, cpu_seconds_per_client: f64) -> Duration {
        let Pass { cpu_time, admitted, deliveries, .. } = self.last;

        let cpu_seconds_max = if self.last.is_saturated_by_fan_out() {
            // No refill could make this pass short, so only the time that the new clients add is bounded.
            PASS_TIME_MAX.as_secs_f64() * self.cores.max(FAN_OUT_CORES_MIN)
        } else {
            // Under a CPU limit, the time of a single pass depends on where the pauses fall. Its CPU time doesn't.
            let pass_seconds = cpu_time.as_secs_f64() / self.cores;
            f64::from(admitted) * cpu_seconds_per_client * PASS_TIME_MAX.as_secs_f64() / pass_seconds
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
