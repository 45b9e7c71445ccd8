//! Token buckets: rate limits per key, such as an IP address.

use std::collections::HashMap;
use std::fmt;
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The maximum number of buckets in memory. At the limit, full buckets are dropped, since a missing bucket counts as
/// full.
const BUCKETS_MAX: usize = 65_536;

/// A token bucket for each key.
pub(crate) struct TokenBuckets<K> {
    per_second: f64,
    burst: f64,
    buckets: Mutex<HashMap<K, Bucket>>,
}

#[derive(Clone, Copy)]
struct Bucket {
    /// The available tokens. A negative number is a debt that refills must repay first.
    tokens: f64,
    updated: Instant,
}

impl<K: Eq + Hash> TokenBuckets<K> {
    /// Creates buckets that hold `burst` tokens, and refill at `per_second`.
    pub(crate) fn new(per_second: f64, burst: f64) -> Self {
        Self { per_second, burst, buckets: Mutex::default() }
    }

    /// Takes `amount` tokens if they are available, and returns whether it did. An amount above `burst` requires a full
    /// bucket, and the excess becomes a debt.
    pub(crate) fn take(&self, key: K, amount: usize) -> bool {
        let amount = as_tokens(amount);
        self.update(key, |tokens| {
            let is_enough = amount.min(self.burst) <= *tokens;
            if is_enough {
                *tokens -= amount;
            }
            is_enough
        })
    }

    /// Takes `amount` tokens for work that is already done. Returns how long it takes to repay the resulting debt.
    pub(crate) fn charge(&self, key: K, amount: usize) -> Duration {
        self.update(key, |tokens| {
            *tokens -= as_tokens(amount);
            self.refill_time(-*tokens)
        })
    }

    /// Refills the bucket of a key, and lets `change` take from it.
    fn update<T>(&self, key: K, change: impl FnOnce(&mut f64) -> T) -> T {
        let now = Instant::now();
        let mut buckets = self.buckets.lock();

        if buckets.len() >= BUCKETS_MAX && !buckets.contains_key(&key) {
            buckets.retain(|_, bucket| self.refilled(*bucket, now) < self.burst);
            // This many active keys suggest an attack. Reset all limits instead of refusing new clients.
            if buckets.len() >= BUCKETS_MAX / 4 * 3 {
                buckets.clear();
            }
        }

        let bucket = buckets.entry(key).or_insert(Bucket { tokens: self.burst, updated: now });
        *bucket = Bucket { tokens: self.refilled(*bucket, now), updated: now };
        change(&mut bucket.tokens)
    }

    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a count of tokens")]
    pub(crate) fn burst(&self) -> usize {
        self.burst as usize
    }

    /// How long it is until `amount` tokens can be taken.
    pub(crate) fn wait(&self, key: &K, amount: usize) -> Duration {
        let tokens = self.buckets.lock().get(key).map_or(self.burst, |bucket| self.refilled(*bucket, Instant::now()));
        self.refill_time(as_tokens(amount).min(self.burst) - tokens)
    }

    fn refill_time(&self, missing: f64) -> Duration {
        Duration::try_from_secs_f64(missing.max(0.0) / self.per_second).unwrap_or_default()
    }

    /// Puts one token back into the key's bucket.
    pub(crate) fn give_back(&self, key: &K) {
        self.add(key, 1.0);
    }

    /// Refunds up to `unused` tokens of an earlier withdrawal of `taken` tokens. Only the part of `taken` that exceeded
    /// the burst size, and so became a debt, can be refunded.
    pub(crate) fn refund_overdraft(&self, key: &K, taken: usize, unused: usize) {
        self.add(key, (as_tokens(taken) - self.burst).clamp(0.0, as_tokens(unused)));
    }

    fn add(&self, key: &K, tokens: f64) {
        if let Some(bucket) = self.buckets.lock().get_mut(key) {
            bucket.tokens += tokens;
        }
    }

    fn refilled(&self, bucket: Bucket, now: Instant) -> f64 {
        (bucket.tokens + now.duration_since(bucket.updated).as_secs_f64() * self.per_second).min(self.burst)
    }
}

fn as_tokens(amount: usize) -> f64 {
    f64::from(u32::try_from(amount).unwrap_or(u32::MAX))
}

impl<K> fmt::Debug for TokenBuckets<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenBuckets").field("per_second", &self.per_second).field("burst", &self.burst).finish()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_key_starts_with_a_full_bucket_that_refills() {
        let buckets = TokenBuckets::new(2.0, 10.0);
        assert!((0..10).all(|_| buckets.take("a", 1)));
        assert!(!buckets.take("a", 1) && buckets.take("b", 10));
        advance(Duration::from_secs(1)).await;
        assert!(!buckets.take("a", 3), "a refusal takes nothing");
        assert!(buckets.take("a", 2) && !buckets.take("a", 1));
        advance(Duration::from_secs(100)).await;
        assert!(buckets.take("a", 10) && !buckets.take("a", 1));
    }

    #[tokio::test(start_paused = true)]
    async fn taking_more_than_a_full_bucket_leaves_a_debt_that_delays_later_requests() {
        let buckets = TokenBuckets::new(2.0, 10.0);
        assert!(buckets.take("a", 1_000));
        assert_eq!([1, 10, 1_000].map(|amount| buckets.wait(&"a", amount).as_millis()), [495_500, 500_000, 500_000]);
        advance(Duration::from_secs(499)).await;
        assert!(!buckets.take("a", 1_000));
        advance(Duration::from_secs(1)).await;
        assert!(buckets.take("a", 1_000));
        buckets.refund_overdraft(&"a", 1_000, 1_000);
        assert_eq!(buckets.wait(&"a", 10), Duration::from_secs(5), "the bucket stays empty");
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_key_that_overdraws_its_bucket_has_to_wait() {
        let buckets = TokenBuckets::new(10.0, 10.0);
        let waits = [("a", 10), ("a", 5), ("b", 5)].map(|(key, amount)| buckets.charge(key, amount).as_millis());
        assert_eq!(waits, [0, 500, 0]);
        advance(Duration::from_secs(2)).await;
        assert_eq!(buckets.charge("a", 10), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_buckets_is_bounded() {
        let buckets = TokenBuckets::new(1.0, 1.0);
        for key in 0..3 * BUCKETS_MAX {
            assert!(buckets.take(key, 1));
        }
        assert!(buckets.buckets.lock().len() <= BUCKETS_MAX);
    }
}
