//! Exponential backoff.

use std::time::Duration;

/// A delay that doubles with each failure, between two bounds. It has no jitter: callers add that if many of them may
/// retry at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    pub(crate) min: Duration,
    pub(crate) max: Duration,
}

impl Backoff {
    /// The delay after a failure that followed `earlier_failures` others in a row.
    pub(crate) fn delay(self, earlier_failures: usize) -> Duration {
        let factor = 2_u32.saturating_pow(earlier_failures.try_into().unwrap_or(u32::MAX));
        self.min.saturating_mul(factor).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_maximum() {
        let backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(60) };
        assert_eq!([0, 1, 5, 6, usize::MAX].map(|failures| backoff.delay(failures).as_secs()), [1, 2, 32, 60, 60]);
    }
}
