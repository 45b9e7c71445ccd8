//! The kinds of volumes, and when a volume completes each request.

use std::time::{Duration, Instant};

use serde::Serialize;

const MIB: u32 = 1024 * 1024;

/// An idle volume accumulates credit for at most this long, and can spend it in a burst.
const BURST: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Disk {
    /// The machine's own disk.
    #[default]
    Local,
    Network,
    Small,
    Budget,
}

/// Reads and writes share these limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    iops: u32,
    bytes_per_second: u32,
    latency: Duration,
}

/// A token bucket that serves requests in order of arrival, so a small write waits behind earlier large ones.
#[derive(Debug)]
pub(super) struct RequestQueue {
    limits: Limits,
    busy_until: Instant,
}

impl Disk {
    pub(crate) const ALL: [Self; 4] = [Self::Local, Self::Network, Self::Small, Self::Budget];

    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Network => "network",
            Self::Small => "small",
            Self::Budget => "budget",
        }
    }

    pub(super) fn limits(self) -> Option<Limits> {
        let (iops, mib_per_second, latency_us) = match self {
            Self::Local => return None,
            Self::Network => (3_000, 125, 1_000),
            Self::Small => (4_000, 16, 100),
            Self::Budget => (500, 60, 4_000),
        };
        Some(Limits { iops, bytes_per_second: mib_per_second * MIB, latency: Duration::from_micros(latency_us) })
    }
}

impl RequestQueue {
    pub(super) fn new(limits: Limits, now: Instant) -> Self {
        Self { limits, busy_until: now }
    }

    /// Adds a read or a write, and returns when it completes.
    pub(super) fn push(&mut self, bytes: u32, now: Instant) -> Instant {
        let Limits { iops, bytes_per_second, latency } = self.limits;
        let second = Duration::from_secs(1);
        let service_time = (second / iops).max(second * bytes / bytes_per_second);

        self.busy_until = self.busy_until.max(now - BURST) + service_time;
        self.busy_until.max(now) + latency
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_requests_complete_in_order_and_are_delayed_by_the_iops_or_the_bandwidth_limit() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let limits = Limits { iops: 100, bytes_per_second: 1_000, latency: Duration::from_millis(1) };
        let mut queue = RequestQueue::new(limits, start);

        for (case, arrival_ms, bytes, completion_ms) in [
            ("a large request is limited by its bytes", 0, 500, 501),
            ("a small one waits behind it, and is limited by IOPS", 0, 1, 511),
            ("an idle volume adds only its latency", 5_000, 100, 5_001),
            ("it has saved up no more than one burst", 5_000, 100, 5_101),
        ] {
            assert_eq!(queue.push(bytes, at(arrival_ms)), at(completion_ms), "{case}");
        }
    }
}
