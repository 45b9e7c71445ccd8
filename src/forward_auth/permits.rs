//! A semaphore for calls to the application, whose size follows an [`AdaptiveLimit`].

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::concurrency::{AdaptiveLimit, Outcome};

#[derive(Debug)]
pub(super) struct Permits {
    free: Semaphore,
    size: Mutex<Size>,
}

#[derive(Debug)]
struct Size {
    limit: AdaptiveLimit,
    /// The permits that are free or in use. After a decrease, they exceed the limit until enough calls have ended.
    permits: usize,
}

#[derive(Debug)]
pub(super) struct Permit<'a> {
    permit: SemaphorePermit<'a>,
    acquired: Instant,
}

impl Permits {
    pub(super) fn new() -> Self {
        let limit = AdaptiveLimit::new(Instant::now());
        let permits = limit.get();
        Self { free: Semaphore::new(permits), size: Size { limit, permits }.into() }
    }

    /// Whether at most half of the permits are in use.
    pub(super) fn has_spare(&self) -> bool {
        2 * self.free.available_permits() >= self.size.lock().permits
    }

    pub(super) async fn acquire(&self) -> Permit<'_> {
        let permit = self.free.acquire().await.expect("the semaphore is never closed");
        Permit { permit, acquired: Instant::now() }
    }

    /// `demand` is the number of running and queued calls.
    pub(super) fn release(&self, Permit { permit, acquired }: Permit<'_>, outcome: Outcome, demand: usize) {
        let mut size = self.size.lock();
        size.limit.record(acquired, Instant::now(), outcome, demand);
        permit.forget();
        let (left, limit) = (size.permits - 1, size.limit.get());
        size.permits = if left < limit {
            self.free.add_permits(limit - left);
            limit
        } else {
            left - self.free.forget_permits(left - limit)
        };
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn after_a_decrease_no_call_starts_until_fewer_than_the_limit_are_running() {
        let permits = Permits::new();
        let acquire_all = || std::iter::from_fn(|| permits.acquire().now_or_never()).collect::<Vec<_>>();
        let free_after = |permit| {
            permits.release(permit, Outcome::Failed, 100);
            acquire_all().len()
        };
        let free: Vec<_> = acquire_all().into_iter().take(5).map(free_after).collect();
        assert_eq!(free, [1, 2, 0, 0, 0]);
    }
}
