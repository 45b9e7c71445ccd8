//! Per-client rate and concurrency limits.
//!
//! A client is identified by the subject of its token, or without one by its IP address. A service is not limited.

mod client_ip;
mod concurrency;
mod daily_quota;
mod proxies;
mod refusals;
mod request_bytes;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub(super) use self::client_ip::{ClientIp, Remote};
pub(super) use self::concurrency::{ConcurrencyLimit, Permit};
use self::daily_quota::DailyQuota;
pub(crate) use self::proxies::{Proxies, forwarded_addresses, forwarded_hosts, is_forwarded};
pub(crate) use self::refusals::{Limit, RecentRefusals, Refusals};
pub(super) use self::request_bytes::{HTTP2_TASK_BYTES, request_bytes};
pub(super) use crate::token_buckets::TokenBuckets;

/// The burst size of the publish rate limit, in seconds at the configured rate.
const PUBLISH_BURST_SECONDS: u32 = 10;

/// Identifies the client that a limit applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum RateLimitKey {
    /// The subject of a token, or the token's id if it has no subject.
    Subject(String),
    Ip(ClientIp),
}

impl fmt::Display for RateLimitKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subject(subject) => f.write_str(subject),
            Self::Ip(ip) => write!(f, "{ip}"),
        }
    }
}

/// A per-client rate limit; unlimited by default. Clones share the same buckets.
#[derive(Clone, Debug, Default)]
pub(crate) struct RateLimiter {
    buckets: Option<Arc<TokenBuckets<RateLimitKey>>>,
    /// The daily quota, which counts bytes in the limiter for publishes, and topics in the limiter for creations.
    pub(super) quota: DailyQuota,
}

impl RateLimiter {
    /// Limits the messages that a client may publish per second, with a burst of ten seconds' worth. A larger batch
    /// overdraws the client's token bucket, which delays their later publishes.
    pub(crate) fn for_publishes(per_second: u32) -> Self {
        Self::new(f64::from(per_second), f64::from(per_second) * f64::from(PUBLISH_BURST_SECONDS))
    }

    /// Topics and stream tickets that a client may create per minute.
    /// Allows a burst of one minute's worth.
    pub(crate) fn for_creations(per_minute: u32) -> Self {
        Self::new(f64::from(per_minute) / 60.0, f64::from(per_minute))
    }

    fn new(per_second: f64, burst: f64) -> Self {
        Self { buckets: Some(Arc::new(TokenBuckets::new(per_second, burst))), quota: DailyQuota::default() }
    }

    pub(crate) fn with_daily_quota(self, per_day: Option<u32>) -> Self {
        Self { quota: DailyQuota::new(per_day), ..self }
    }

    /// Takes `amount` tokens from the client's bucket; `false` if it has fewer. A client without a key is not limited.
    pub(super) fn take(&self, key: impl FnOnce() -> Option<RateLimitKey>, amount: usize) -> bool {
        let Some(buckets) = &self.buckets else { return true };
        key().is_none_or(|key| buckets.take(key, amount))
    }

    /// The capacity of the client's token bucket, or `None` if the client isn't limited.
    pub(super) fn burst_size(&self, key: Option<&RateLimitKey>) -> Option<usize> {
        key.and(self.buckets.as_ref()).map(|buckets| buckets.burst())
    }

    /// How long the client has to wait for `amount` tokens.
    pub(super) fn time_until_available(&self, key: Option<RateLimitKey>, amount: usize) -> Duration {
        self.buckets.as_ref().zip(key).map_or(Duration::ZERO, |(buckets, key)| buckets.wait(&key, amount))
    }

    /// Refunds up to `unused` of the `taken` tokens, but only those that exceeded the burst size and so put the client
    /// into debt.
    pub(super) fn refund_token_debt(&self, key: Option<RateLimitKey>, taken: usize, unused: usize) {
        if let Some((buckets, key)) = self.buckets.as_ref().zip(key) {
            buckets.refund_overdraft(&key, taken, unused);
        }
    }

    /// Refunds `amount` tokens to the client's rate-limit bucket.
    pub(super) fn give_back(&self, key: Option<RateLimitKey>, amount: usize) {
        if let Some((buckets, key)) = self.buckets.as_ref().zip(key) {
            for _ in 0..amount {
                buckets.give_back(&key);
            }
        }
    }
}

/// How many streams a client may have open on this node; unlimited by default. Clones share the count.
#[derive(Clone, Debug)]
pub(crate) struct StreamLimit(Arc<ConcurrencyLimit<RateLimitKey>>);

impl StreamLimit {
    /// Allows at most `max` streams per client.
    pub(crate) fn new(max: usize) -> Self {
        Self(ConcurrencyLimit::new(max))
    }

    pub(super) fn acquire(&self, key: RateLimitKey) -> Option<Permit<RateLimitKey>> {
        self.0.acquire(key)
    }
}

impl Default for StreamLimit {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}
