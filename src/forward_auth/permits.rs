//! A semaphore for calls to the application, whose size follows an [`AdaptiveLimit`].
//!
//! Overdue calls are either in the application's queue or lost, for example with one of its servers. A later call shows which: if
//! that is answered in time, the calls that it has overtaken give up their permits. So one *probe* may start when all calls are overdue.

use std::pin::pin;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::concurrency::{AdaptiveLimit, Outcome};
use super::lookup::RESPONSE_TIMEOUT;

#[derive(Debug)]
pub(super) struct Permits {
    free: Semaphore,
    state: Mutex<State>,
    /// The start of the last call that has identified a user in time.
    timely_call: watch::Sender<Instant>,
}

#[derive(Debug)]
struct State {
    limit: AdaptiveLimit,
    /// The permits that are free or in use. After a decrease or a burst, they exceed the limit until enough calls have ended.
    permits: usize,
    last_acquired: Instant,
}

#[derive(Debug)]
pub(super) struct Permit<'a> {
    permits: &'a Permits,
    acquired: Instant,
}

impl Permits {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        let limit = AdaptiveLimit::new(now);
        let permits = limit.get();
        let state = State { limit, permits, last_acquired: now };
        Self { free: Semaphore::new(permits), state: state.into(), timely_call: watch::Sender::new(now) }
    }

    /// Whether at most half of the permits are in use.
    pub(super) fn has_spare(&self) -> bool {
        2 * self.free.available_permits() >= self.state.lock().permits
    }

    /// Streams retry by themselves. Other requests would fail, so they may exceed the limit in a [burst](AdaptiveLimit::burst).
    pub(super) async fn acquire(&self, is_for_stream: bool) -> Permit<'_> {
        if !self.try_exceed_limit(is_for_stream) {
            self.free.acquire().await.expect("the semaphore is never closed").forget();
            self.state.lock().last_acquired = Instant::now();
        }
        Permit { permits: self, acquired: Instant::now() }
    }

    fn try_exceed_limit(&self, is_for_stream: bool) -> bool {
        let mut state = self.state.lock();
        let is_probe = state.last_acquired.elapsed() >= RESPONSE_TIMEOUT;
        let is_burst = !is_for_stream && state.permits < state.limit.burst();
        let exceeds = self.free.available_permits() == 0 && (is_probe || is_burst);
        if exceeds {
            (state.permits, state.last_acquired) = (state.permits + 1, Instant::now());
        }
        exceeds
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
        self.permits.state.lock().limit.record(self.acquired, Instant::now(), outcome, demand);
        if outcome == Outcome::Identified && self.acquired.elapsed() < RESPONSE_TIMEOUT {
            self.permits.timely_call.send_replace(self.acquired);
        }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let (free, mut state) = (&self.permits.free, self.permits.state.lock());
        let (left, limit) = (state.permits - 1, state.limit.get());
        state.permits = if left < limit {
            free.add_permits(limit - left);
            limit
        } else {
            left - free.forget_permits(left - limit)
        };
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt;
    use tokio::task::unconstrained;

    use super::*;

    fn acquire_all(permits: &Permits, is_for_stream: bool) -> Vec<Permit<'_>> {
        std::iter::from_fn(|| unconstrained(permits.acquire(is_for_stream)).now_or_never()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_decrease_there_is_no_burst_and_no_call_starts_above_the_limit() {
        let permits = Permits::new();
        assert_eq!(acquire_all(&permits, false).len(), 64);
        let free_after = |permit: Permit<'_>| {
            permit.record(Outcome::Failed, 100);
            acquire_all(&permits, true).len()
        };
        let free: Vec<_> = acquire_all(&permits, true).into_iter().take(5).map(free_after).collect();
        assert_eq!(free, [1, 2, 0, 0, 0]);
        assert_eq!(acquire_all(&permits, false).len(), 8);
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
