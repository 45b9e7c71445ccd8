//! Permits for calls to the application. All calls share a fixed limit, and the calls for streams also share an [`AdaptiveLimit`].
//!
//! Overdue calls are either in the application's queue or lost, for example with one of its servers. A later call shows which: if
//! that is answered in time, the calls that it has overtaken give up their permits. So one *probe* may start when all calls are overdue.

use std::pin::pin;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::concurrency::{AdaptiveLimit, CALLS_MAX, Outcome};
use super::lookup::RESPONSE_TIMEOUT;
use super::pool::{Pool, Slot};

#[derive(Debug)]
pub(super) struct Permits {
    all: Pool,
    /// Its size follows `limit`.
    adaptive: Pool,
    limit: Mutex<AdaptiveLimit>,
    /// The start of the last call that has identified a user in time.
    timely_call: watch::Sender<Instant>,
}

#[derive(Debug)]
pub(super) struct Permit<'a> {
    permits: &'a Permits,
    acquired: Instant,
    _slots: (Option<Slot<'a>>, Slot<'a>),
}

impl Permits {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        let limit = AdaptiveLimit::new(now);
        let (all, adaptive) = (Pool::new(CALLS_MAX), Pool::new(limit.get()));
        Self { all, adaptive, limit: limit.into(), timely_call: watch::Sender::new(now) }
    }

    /// Whether at most half of each limit is in use.
    pub(super) fn has_spare(&self) -> bool {
        self.all.has_spare() && self.adaptive.has_spare()
    }

    /// `will_retry`: the client retries automatically. Any other request would fail at the adaptive limit, so that limit applies to
    /// it only while the application is too slow for the request anyway.
    pub(super) async fn acquire(&self, will_retry: bool) -> Permit<'_> {
        let is_adaptive = will_retry || self.limit.lock().is_overloaded();
        let adaptive = if is_adaptive { Some(self.adaptive.acquire().await) } else { None };
        let slots = (adaptive, self.all.acquire().await);
        Permit { permits: self, acquired: Instant::now(), _slots: slots }
    }
}

impl Permit<'_> {
    /// Runs a call. Returns its result, and the permit unless the call was overtaken.
    pub(super) async fn hold_during<T>(self, call: impl Future<Output = T>) -> (T, Option<Self>) {
        let (mut call, mut timely_call) = (pin!(call), self.permits.timely_call.subscribe());
        let overdue_at = self.acquired + RESPONSE_TIMEOUT;
        let overtaken = async { drop(timely_call.wait_for(|started| *started >= overdue_at).await) };
        tokio::select! {
            result = &mut call => return (result, Some(self)),
            () = overtaken => drop(self),
        }
        (call.await, None)
    }

    /// Adjusts the limit. `demand` is the number of running and queued calls.
    pub(super) fn record(self, outcome: Outcome, demand: usize) {
        let mut limit = self.permits.limit.lock();
        limit.record(self.acquired, Instant::now(), outcome, demand);
        self.permits.adaptive.resize(limit.get());
        if outcome == Outcome::Identified && self.acquired.elapsed() < RESPONSE_TIMEOUT {
            self.permits.timely_call.send_replace(self.acquired);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::task::unconstrained;

    use super::*;

    fn acquire_all(permits: &Permits, will_retry: bool) -> Vec<Permit<'_>> {
        std::iter::from_fn(|| unconstrained(permits.acquire(will_retry)).now_or_never()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_decrease_no_call_for_a_stream_starts_above_the_limit() {
        let permits = Permits::new();
        let free_after = |permit: Permit<'_>| {
            permit.record(Outcome::Failed, 100);
            acquire_all(&permits, true).len()
        };
        let mut running = acquire_all(&permits, true);
        let free: Vec<_> = running.drain(..5).map(free_after).collect();
        assert_eq!(free, [1, 2, 0, 0, 0]);
        drop(running);
        assert_eq!(acquire_all(&permits, true).len(), 8);
    }

    #[tokio::test(start_paused = true)]
    async fn other_requests_keep_the_full_limit_while_the_application_responds_in_time() {
        let permits = Permits::new();
        for (latency, free) in [(Duration::ZERO, CALLS_MAX), (RESPONSE_TIMEOUT, 4), (RESPONSE_TIMEOUT / 2, CALLS_MAX)] {
            for _ in 0..3 {
                let permit = permits.acquire(true).await;
                tokio::time::advance(latency).await;
                permit.record(Outcome::Failed, 1);
            }
            assert_eq!(acquire_all(&permits, false).len(), free, "{latency:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn other_requests_leave_the_adaptive_limit_to_streams() {
        let permits = Permits::new();
        let mut others = acquire_all(&permits, false);
        others.truncate(CALLS_MAX - 10);
        assert_eq!(acquire_all(&permits, true).len(), 10);
        others.truncate(20);
        assert_eq!(acquire_all(&permits, true).len(), 16);
    }

    #[tokio::test(start_paused = true)]
    async fn overdue_calls_keep_their_permits_until_a_probe_overtakes_them() {
        let permits = Permits::new();
        let mut stuck: Vec<_> = acquire_all(&permits, true)
            .into_iter()
            .map(|permit| Box::pin(permit.hold_during(pending::<()>())))
            .collect();
        for (outcome, free) in [(Outcome::Failed, 0), (Outcome::Identified, 16)] {
            tokio::time::advance(RESPONSE_TIMEOUT).await;
            let [probe] = acquire_all(&permits, true).try_into().expect("one probe");
            probe.record(outcome, 1);
            assert!(stuck.iter_mut().all(|call| call.now_or_never().is_none()));
            assert_eq!(acquire_all(&permits, true).len(), free);
        }
    }
}
