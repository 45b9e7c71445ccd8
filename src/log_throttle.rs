//! Limits how often a line is logged, for warnings that anybody can cause.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Allows one line per interval, or one for each of a few keys.
#[derive(Debug)]
pub(crate) struct LogThrottle {
    interval: Duration,
    keys_max: usize,
    /// The keys that were logged within the last interval, and when.
    logged: Mutex<Vec<(String, Instant)>>,
}

impl LogThrottle {
    pub(crate) fn new(interval: Duration) -> Self {
        Self::with_keys(interval, 1)
    }

    /// Creates a throttle that allows each key once per interval, and at most `keys_max` keys in any interval.
    pub(crate) fn with_keys(interval: Duration, keys_max: usize) -> Self {
        Self { interval, keys_max, logged: Mutex::default() }
    }

    /// Whether the line may be logged now. If so, it counts as logged.
    pub(crate) fn allow(&self) -> bool {
        self.allow_key("")
    }

    /// Whether the line for this key may be logged now. If so, it counts as logged.
    pub(crate) fn allow_key(&self, key: &str) -> bool {
        let now = Instant::now();
        let mut logged = self.logged.lock();
        logged.retain(|(_, at)| now - *at < self.interval);

        let is_allowed = logged.len() < self.keys_max && logged.iter().all(|(known, _)| known != key);
        if is_allowed {
            logged.push((key.to_owned(), now));
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn a_line_that_keeps_coming_is_logged_once_per_interval() {
        let throttle = LogThrottle::new(INTERVAL);
        let mut logged_at_seconds = Vec::new();
        for second in 0..25 {
            if throttle.allow() {
                logged_at_seconds.push(second);
            }
            advance(Duration::from_secs(1)).await;
        }
        assert_eq!(logged_at_seconds, [0, 10, 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_of_a_limited_number_of_keys_is_logged_once_per_interval() {
        let throttle = LogThrottle::with_keys(INTERVAL, 2);
        assert_eq!(["a", "a", "b", "c"].map(|key| throttle.allow_key(key)), [true, false, true, false]);
        advance(INTERVAL).await;
        assert_eq!(["c", "a", "b"].map(|key| throttle.allow_key(key)), [true, true, false]);
    }
}
