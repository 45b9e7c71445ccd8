//! How many calls the application gets at once: additive increase and multiplicative decrease (AIMD), driven by delay.
//!
//! An application with too many calls queues them, together with the requests for its own pages. That shows as *queueing delay*: how
//! much longer a call takes than the fastest recent one. So an application that is slow but has no queue keeps its concurrency. All
//! nodes see the same queue, and back off without coordination.

use std::time::Duration;

use tokio::time::Instant;

use super::lookup::RESPONSE_TIMEOUT;

const CALLS_MIN: usize = 4;

/// The initial limit. In a burst, every node sends this many calls before any of them has a response.
const CALLS_INITIAL: usize = 16;

pub(super) const CALLS_MAX: usize = 64;

/// A call that takes this much longer than the fastest recent call is a sign that the application is congested.
const DELAY_MAX: Duration = Duration::from_millis(500);

/// Below this queueing delay, the limit doubles with each round trip, as in the slow start of TCP.
const DELAY_NEGLIGIBLE: Duration = Duration::from_millis(100);

/// The limit is halved after this many consecutive signs of congestion. One is not enough: it may come from a single
/// slow session, whereas a queue delays all calls.
const SIGNS_MAX: u32 = 3;

/// Calls are compared with a baseline: the lowest latency in the current and the previous period of this length.
const BASELINE_PERIOD: Duration = Duration::from_secs(15);

/// How a call has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The application has identified a user.
    Identified,
    /// The application has responded without identifying a user, which may take much less time.
    Answered,
    /// The application has not responded, or has responded with 429 or 5xx.
    Failed,
}

#[derive(Debug)]
pub(super) struct AdaptiveLimit {
    calls: usize,
    /// The number of responses that were delayed by at most `DELAY_MAX`, since the limit was last raised or halved.
    timely_responses: usize,
    /// The number of consecutive calls that have shown congestion.
    congestion_signs: u32,
    decreased_at: Instant,
    last_latency: Duration,
    /// The lowest recent latency of calls that identify a user. It is kept apart, as other responses may be much
    /// faster.
    fastest_identification: Baseline,
    /// The lowest recent latency of any call that didn't fail. Calls that identify no user are compared with it.
    fastest_response: Baseline,
}

/// The latency of the fastest recent call.
#[derive(Debug)]
struct Baseline {
    previous_period: Duration,
    current_period: Duration,
    period_ends: Instant,
}

impl AdaptiveLimit {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            calls: CALLS_INITIAL,
            timely_responses: 0,
            congestion_signs: 0,
            decreased_at: now,
            last_latency: Duration::ZERO,
            fastest_identification: Baseline::new(now),
            fastest_response: Baseline::new(now),
        }
    }

    pub(super) fn get(&self) -> usize {
        self.calls
    }

    /// Whether congestion has lowered the limit, and the last call took longer than a request waits for it.
    pub(super) fn is_overloaded(&self) -> bool {
        self.calls < CALLS_INITIAL && self.last_latency >= RESPONSE_TIMEOUT
    }

    /// Adjusts the limit at the end of a call. `demand` is the number of running and queued calls.
    pub(super) fn record(&mut self, started: Instant, now: Instant, outcome: Outcome, demand: usize) {
        let latency = now - started;
        self.last_latency = latency;
        let baseline = self.update_baselines(outcome, latency, now);
        let delay = latency.saturating_sub(baseline);

        if outcome != Outcome::Failed && delay <= DELAY_MAX {
            self.timely_responses += 1;
            self.congestion_signs = 0;
            if delay <= DELAY_NEGLIGIBLE || self.timely_responses >= self.calls {
                self.calls += 1;
                self.timely_responses = 0;
            }
        } else if started >= self.decreased_at {
            // Only calls that began after the last decrease say something about the current limit.
            self.congestion_signs += 1;
            if self.congestion_signs == SIGNS_MAX {
                self.calls /= 2;
                self.timely_responses = 0;
                self.congestion_signs = 0;
                self.decreased_at = now;
            }
        }

        // Keep the limit close to the demand, because a limit that is never reached is not known to be safe. Deferred
        // checks use only half of the limit, so twice the demand would leave them no room to grow.
        self.calls = self.calls.clamp(CALLS_MIN, (4 * demand).clamp(CALLS_INITIAL, CALLS_MAX));
    }

    /// Records a call's latency, and returns the baseline to compare it with.
    fn update_baselines(&mut self, outcome: Outcome, latency: Duration, now: Instant) -> Duration {
        if outcome != Outcome::Failed {
            self.fastest_response.record(latency, now);
        }
        if outcome != Outcome::Identified {
            return self.fastest_response.get();
        }

        self.fastest_identification.record(latency, now);
        self.fastest_identification.get()
    }
}

impl Baseline {
    fn new(now: Instant) -> Self {
        Self { previous_period: Duration::MAX, current_period: Duration::MAX, period_ends: now }
    }

    fn get(&self) -> Duration {
        self.previous_period.min(self.current_period)
    }

    fn record(&mut self, latency: Duration, now: Instant) {
        if now < self.period_ends {
            self.current_period = self.current_period.min(latency);
        } else {
            self.previous_period = self.current_period;
            self.current_period = latency;
            self.period_ends = now + BASELINE_PERIOD;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Simulates ten minutes in which nodes always have sessions to check. Returns the calls per second, and the longest latency
    /// after the first ten seconds.
    fn storm(nodes: usize, workers: usize, service_ms: u64) -> (usize, Duration) {
        let start = Instant::now();
        let service = Duration::from_millis(service_ms);
        let mut limits: Vec<_> = (0..nodes).map(|_| (AdaptiveLimit::new(start), 0)).collect();
        // Start each node with a baseline latency of zero, as if the application had only just become slow.
        limits.iter_mut().for_each(|(limit, _)| limit.record(start, start, Outcome::Identified, 1));

        let mut free_at = VecDeque::from(vec![start; workers]);
        let mut calls = VecDeque::new();
        let mut now = start;
        let mut answered = 0;
        let mut longest = Duration::ZERO;
        while now - start < Duration::from_secs(600) {
            for (node, (limit, running)) in limits.iter_mut().enumerate() {
                while *running < limit.get() {
                    let end = free_at.pop_front().expect("a worker").max(now) + service;
                    free_at.push_back(end);
                    calls.push_back((node, now, end));
                    *running += 1;
                }
            }

            let (node, started, end) = calls.pop_front().expect("a call");
            now = end;
            answered += 1;
            limits[node].1 -= 1;
            limits[node].0.record(started, now, Outcome::Identified, 1_000);
            if now - start > Duration::from_secs(10) {
                longest = longest.max(now - started);
            }
        }
        (answered / 600, longest)
    }

    #[test]
    fn the_concurrency_limit_keeps_the_application_busy_and_its_queue_wait_below_the_timeout() {
        for nodes in [1, 3, 8] {
            let (rate, longest) = storm(nodes, 4, 100);
            assert!(rate >= 39 && longest < Duration::from_secs(3), "{nodes} nodes: {rate} a second, {longest:?}");
        }
    }

    #[test]
    fn a_slow_application_with_spare_workers_gets_the_maximum_number_of_calls() {
        let (rate, _) = storm(3, 1_000, 2_000);
        assert!(rate > 3 * CALLS_MAX / 2 * 9 / 10, "{rate}");
    }

    #[test]
    fn slow_responses_lower_the_concurrency_limit_unless_only_signed_in_users_are_slow() {
        for (slow_outcome, expected) in [(Outcome::Answered, CALLS_INITIAL / 2), (Outcome::Identified, CALLS_INITIAL)] {
            let now = Instant::now();
            let mut limit = AdaptiveLimit::new(now);
            limit.record(now, now, Outcome::Answered, 1);
            for _ in 0..SIGNS_MAX {
                limit.record(now, now + 2 * DELAY_MAX, slow_outcome, 1);
            }
            assert_eq!(limit.get(), expected);
        }
    }

    #[test]
    fn the_concurrency_limit_falls_after_repeated_failures_and_resets_when_demand_is_low() {
        let now = Instant::now();
        let mut limit = AdaptiveLimit::new(now);
        let mut after = |outcomes: &[Outcome], demand| {
            outcomes.repeat(100).into_iter().for_each(|outcome| limit.record(now, now, outcome, demand));
            limit.get()
        };
        assert_eq!(after(&[Outcome::Failed, Outcome::Identified], 1_000), CALLS_MAX);
        assert_eq!(after(&[Outcome::Identified], 1), CALLS_INITIAL);
        assert_eq!(after(&[Outcome::Failed], 1_000), CALLS_MIN);
        assert_eq!(after(&[Outcome::Answered], 1), CALLS_INITIAL);
    }
}
