//! Adapts the size of batches, and the delay before a failed request is retried.

use std::time::Duration;

use super::queue::MESSAGES_MAX;
use crate::backoff::Backoff;

/// The delay before a failed request is retried, without jitter. It only grows after failures that a smaller batch
/// can't avoid: the receiver is rate limiting, or the batch had a single message or gap.
pub(super) const BACKOFF: Backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(60) };

/// A longer `Retry-After` is capped at this value.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(5 * 60);

/// After a success, the batch size limit grows by the batch's size divided by this. If the limit doubled instead, every
/// other request would fail once batches reached the largest size that the receiver accepts.
const GROWTH_DIVISOR: usize = 8;

#[derive(Debug)]
pub(super) struct Pace {
    parts_max: usize,
    /// The size of the last batch, if it failed. Its retry is no larger, even if more messages have been read since.
    failed: Option<usize>,
    /// The failures in a row that a smaller batch could not have avoided.
    failures: usize,
}

/// The wait after a failure.
#[derive(Debug)]
pub(super) struct Pause {
    pub(super) mandatory: Duration,
    /// A further wait, which ends early when the operator skips a message.
    pub(super) skippable: Duration,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { parts_max: MESSAGES_MAX, failed: None, failures: 0 }
    }

    pub(super) fn parts_max(&self) -> usize {
        self.parts_max.min(self.failed.unwrap_or(MESSAGES_MAX))
    }

    /// Records that a batch of this size was acknowledged.
    pub(super) fn record_success(&mut self, parts: usize) {
        self.parts_max = MESSAGES_MAX.min(self.parts_max + parts.div_ceil(GROWTH_DIVISOR));
        self.failed = None;
        self.failures = 0;
    }

    /// Records that a batch of this size has failed, and returns how long to wait. Halves the size limit unless the
    /// failure is due to a rate limit, against which smaller batches don't help.
    pub(super) fn record_failure(&mut self, parts: usize, is_rate_limit: bool, retry_after: Duration) -> Pause {
        self.failed = Some(parts);
        let backoff = BACKOFF.delay(self.failures).mul_f64(1.0 - fastrand::f64() / 2.0);

        if !is_rate_limit {
            // Halve the size of the failed batch. A batch of one says nothing about which size is too large, so in that
            // case halve the current limit instead.
            let too_large = if parts > 1 { parts } else { self.parts_max };
            self.parts_max = too_large.div_ceil(2);
        }
        if is_rate_limit || parts == 1 {
            self.failures += 1;
        }

        let mandatory = retry_after.min(RETRY_AFTER_MAX) + backoff.min(BACKOFF.min);
        Pause { mandatory, skippable: backoff.saturating_sub(mandatory) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn failures_halve_the_batch_size_before_backing_off_and_successes_restore_the_size() {
        let mut pace = Pace::new();
        let limits = [(100, 1), (50, 1), (25, 1), (13, 1), (7, 1), (4, 1), (2, 1), (1, 1), (1, 2), (1, 4), (1, 8)];
        for (parts, seconds) in limits.into_iter().chain([(1, 16), (1, 32), (1, 60), (1, 60)]) {
            assert_eq!(pace.parts_max(), parts);
            let Pause { mandatory, skippable } = pace.record_failure(parts, false, Duration::ZERO);
            let longest = Duration::from_secs(seconds);
            assert!((longest / 2..=longest).contains(&(mandatory + skippable)), "{mandatory:?} + {skippable:?}");
        }
        (0..30).for_each(|_| pace.record_success(pace.parts_max()));
        assert_eq!(pace.parts_max(), MESSAGES_MAX);
    }

    #[test]
    fn retry_after_is_honoured_up_to_a_bound_and_with_jitter() {
        let mandatory = |seconds| Pace::new().record_failure(1, true, Duration::from_secs(seconds)).mandatory;
        assert_eq!([20, 86_400, u64::MAX].map(|seconds| mandatory(seconds).as_secs()), [20, 300, 300]);
        assert!((0..10).map(|_| mandatory(20)).collect::<BTreeSet<_>>().len() > 1);
    }
}
