//! How much one user may add to the cluster in a day.

use std::sync::Arc;
use std::time::Duration;

use super::{RateLimitKey, TokenBuckets};

const DAY: Duration = Duration::from_secs(86_400);

/// A token bucket for each user that holds one day's worth, and refills evenly. It is unlimited by default.
#[derive(Clone, Debug, Default)]
pub(crate) struct DailyQuota(Option<Arc<TokenBuckets<RateLimitKey>>>);

impl DailyQuota {
    pub(super) fn new(per_day: Option<u32>) -> Self {
        Self(per_day.map(f64::from).map(|per_day| Arc::new(TokenBuckets::new(per_day / DAY.as_secs_f64(), per_day))))
    }

    /// Charges an amount to a user's quota.
    ///
    /// # Errors
    /// The quota has too little left. The error is the time until it has enough, or `None` if the amount exceeds the
    /// whole quota.
    pub(in crate::http) fn take(&self, user: &RateLimitKey, amount: usize) -> Result<(), Option<Duration>> {
        if amount == 0 {
            return Ok(());
        }
        match &self.0 {
            Some(buckets) if amount > buckets.burst() => Err(None),
            Some(buckets) if !buckets.take(user.clone(), amount) => Err(Some(buckets.wait(user, amount))),
            Some(_) | None => Ok(()),
        }
    }

    pub(in crate::http) fn give_back(&self, user: &RateLimitKey, amount: usize) {
        if let Some(buckets) = &self.0 {
            // The bucket refunds only the part of a charge that exceeds its burst size. Overstating the charge by the
            // burst size makes it refund all of `amount`.
            buckets.refund_overdraft(user, buckets.burst() + amount, amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_daily_quota_refills_over_a_day_and_cannot_be_overdrawn() {
        let quota = DailyQuota::new(Some(86_400));
        let ada = RateLimitKey::Subject("ada".to_owned());
        assert_eq!(quota.take(&ada, 86_401), Err(None));
        assert_eq!(quota.take(&ada, 86_400), Ok(()));
        quota.give_back(&ada, 40);
        assert_eq!(quota.take(&ada, 100), Err(Some(Duration::from_secs(60))));
        advance(Duration::from_secs(60)).await;
        assert_eq!(quota.take(&ada, 100), Ok(()));
    }
}
