//! Histograms of durations, for metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Buckets per power of two, so that quantiles are accurate to 25%.
const SUB_BUCKETS: u32 = 4;

/// The buckets cover a microsecond to an hour. The last bucket also counts all longer durations.
const BUCKETS: usize = 4 * 32;

/// A histogram of durations. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub struct DurationHistogram(Arc<Counts>);

#[derive(Debug)]
struct Counts {
    buckets: [AtomicU64; BUCKETS],
    total_micros: AtomicU64,
}

impl Default for Counts {
    fn default() -> Self {
        Self { buckets: [const { AtomicU64::new(0) }; BUCKETS], total_micros: AtomicU64::new(0) }
    }
}

impl DurationHistogram {
    pub fn record(&self, took: Duration) {
        self.record_many(took, 1);
    }

    /// Counts a duration `count` times.
    pub(crate) fn record_many(&self, took: Duration, count: u64) {
        let bucket = bucket(took).min(BUCKETS - 1);
        self.0.buckets.get(bucket).expect("the index is clamped").fetch_add(count, Ordering::Relaxed);

        let micros = u64::try_from(took.as_micros() * u128::from(count)).unwrap_or(u64::MAX);
        self.0.total_micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// The exclusive upper bound in microseconds, and the count, of each bucket that isn't empty.
    #[must_use]
    pub fn counts(&self) -> Vec<(u64, u64)> {
        let counts = self.0.buckets.iter().map(|count| count.load(Ordering::Relaxed));
        (0..).map(upper_bound).zip(counts).filter(|(_, count)| *count > 0).collect()
    }

    /// The number of recorded durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts().iter().map(|(_, count)| count).sum()
    }

    /// The sum of the recorded durations.
    pub(crate) fn total(&self) -> Duration {
        Duration::from_micros(self.0.total_micros.load(Ordering::Relaxed))
    }
}

/// The bucket of a duration: four for each power of two.
fn bucket(took: Duration) -> usize {
    let micros = took.as_micros().max(1);
    let exponent = micros.ilog2();
    let sub_bucket = ((micros * u128::from(SUB_BUCKETS)) >> exponent) - u128::from(SUB_BUCKETS);
    (exponent * SUB_BUCKETS) as usize + usize::try_from(sub_bucket).unwrap_or(0)
}

/// The exclusive upper bound of a bucket, in microseconds.
fn upper_bound(bucket: u32) -> u64 {
    let exponent = bucket / SUB_BUCKETS;
    let sub_bucket = bucket % SUB_BUCKETS;
    (u64::from(SUB_BUCKETS + sub_bucket + 1) << exponent).div_ceil(u64::from(SUB_BUCKETS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_counted_in_a_bucket_whose_upper_bound_is_at_most_a_quarter_higher() {
        for micros in [1, 2, 3, 5, 8, 9, 1_000, 1_234, 999_999, 60_000_000] {
            let histogram = DurationHistogram::default();
            histogram.record(Duration::from_micros(micros));
            let (upper_bound, count) = *histogram.counts().first().expect("a bucket");
            assert_eq!((count, histogram.count()), (1, 1));
            assert_eq!(histogram.total(), Duration::from_micros(micros));
            assert!(micros < upper_bound && upper_bound <= micros + micros / 4 + 1, "{micros} {upper_bound}");
        }
    }

    #[test]
    fn extreme_durations_are_counted() {
        let histogram = DurationHistogram::default();
        histogram.record(Duration::ZERO);
        histogram.record(Duration::MAX);
        assert_eq!(histogram.count(), 2);
    }
}
