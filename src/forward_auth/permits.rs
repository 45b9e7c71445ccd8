//! Permits for calls to the application. All calls share a fixed limit, and the calls for streams also share an [`AdaptiveLimit`].
//!
//! An overdue call is either still in the application's queue, or lost, for example because a server crashed. To find
//! out which, one extra call may start as a *probe* when all calls are overdue. If a later call identifies a user in
//! time, the overdue calls that it has overtaken count as lost, and release their permits.
//!
//! Load is shed by the time that calls wait, as in CoDel. The queue absorbs a burst for [`QUEUE_TIMEOUT`]. Once a call has waited
//! that long in vain, the queue is *standing*: a longer queue wouldn't get more sessions checked. Streams then wait only briefly,
//! until one of them finds a free permit.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::concurrency::{AdaptiveLimit, CALLS_MAX, Outcome};
use super::lookup::RESPONSE_TIMEOUT;
use super::pool::{Pool, Slot};

/// Timeout of the wait for a permit. It is separate from the call's timeout: under overload, calls would otherwise
/// start just before their deadline, and none would succeed.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// Replaces `QUEUE_TIMEOUT` for streams during overload: from when a call has timed out in the queue until a call finds
/// a free permit.
const STANDING_QUEUE_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Permits {
    all: Pool,
    /// The pool whose size follows the adaptive `limit`.
    adaptive: Pool,
    limit: Mutex<AdaptiveLimit>,
    /// The start time of the last call that identified a user within `RESPONSE_TIMEOUT`.
    timely_call: watch::Sender<Instant>,
    is_queue_standing: AtomicBool,
    has_last_call_failed: AtomicBool,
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
        Self {
            all: Pool::new(CALLS_MAX),
            adaptive: Pool::new(limit.get()),
            limit: limit.into(),
            timely_call: watch::Sender::new(now),
            is_queue_standing: AtomicBool::new(false),
            has_last_call_failed: AtomicBool::new(false),
        }
    }

    /// Whether less than half of each limit is in use.
    pub(super) fn has_spare(&self) -> bool {
        self.all.has_spare() && self.adaptive.has_spare()
    }

    /// Whether the last call has failed, or has ended too late for its request.
    pub(super) fn has_last_call_failed(&self) -> bool {
        self.has_last_call_failed.load(Ordering::Relaxed)
    }

    /// Waits for a permit. Returns `None` if the call is shed.
    pub(super) async fn acquire_or_shed(&self, will_retry: bool) -> Option<Permit<'_>> {
        if self.all.has_free() && self.adaptive.has_free() {
            self.is_queue_standing.store(false, Ordering::Relaxed);
        }
        if will_retry && self.is_queue_standing.load(Ordering::Relaxed) {
            return timeout(STANDING_QUEUE_TIMEOUT, self.acquire(will_retry)).await.ok();
        }

        let permit = timeout(QUEUE_TIMEOUT, self.acquire(will_retry)).await.ok();
        if permit.is_none() {
            self.is_queue_standing.store(true, Ordering::Relaxed);
        }
        permit
    }

    /// Waits for a permit. The adaptive limit always applies to clients that retry automatically (`will_retry`). For
    /// other clients a rejection is final, so the limit applies to them only while the application is so slow that
    /// their requests would time out anyway.
    async fn acquire(&self, will_retry: bool) -> Permit<'_> {
        let is_adaptive = will_retry || self.limit.lock().is_overloaded();
        let adaptive = if is_adaptive { Some(self.adaptive.acquire().await) } else { None };
        let slots = (adaptive, self.all.acquire().await);
        Permit { permits: self, acquired: Instant::now(), _slots: slots }
    }
}

impl Permit<'_> {
    /// Runs a call, and returns its result and the permit. If the call is overdue and a call that began since then
    /// identifies a user in time, this call is presumed lost: its permit is released early, and isn't returned.
    pub(super) async fn hold_during<T>(self, call: impl Future<Output = T>) -> (T, Option<Self>) {
        let mut call = pin!(call);
        let mut timely_call = self.permits.timely_call.subscribe();
        let overdue_at = self.acquired + RESPONSE_TIMEOUT;
        let overtaken = async { drop(timely_call.wait_for(|started| *started >= overdue_at).await) };

        tokio::select! {
            result = &mut call => return (result, Some(self)),
            () = overtaken => drop(self),
        }
        (call.await, None)
    }

    /// Adjusts the adaptive limit to the outcome of this permit's call. `demand` counts the running and queued calls.
    pub(super) fn record(self, outcome: Outcome, demand: usize) {
        let mut limit = self.permits.limit.lock();
        limit.record(self.acquired, Instant::now(), outcome, demand);
        self.permits.adaptive.resize(limit.get());

        let is_overdue = self.acquired.elapsed() >= RESPONSE_TIMEOUT;
        self.permits.has_last_call_failed.store(outcome == Outcome::Failed || is_overdue, Ordering::Relaxed);
        if outcome == Outcome::Identified && !is_overdue {
            self.permits.timely_call.send_replace(self.acquired);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use tokio::sync::Semaphore;
    use tokio::task::unconstrained;
    use tokio::time::sleep;

    use super::*;

    fn acquire_all(permits: &Permits, will_retry: bool) -> Vec<Permit<'_>> {
        std::iter::from_fn(|| unconstrained(permits.acquire(will_retry)).now_or_never()).collect()
    }

    /// A simulated application with a fixed number of workers, whose calls are limited by `permits`.
    struct Application {
        permits: Permits,
        workers: Semaphore,
        service_time: Duration,
        calls: Cell<usize>,
    }

    impl Application {
        /// Checks the session of a stream. Returns how long it was queued, and whether it got a response in time.
        async fn check_after(&self, delay: Duration) -> (Duration, bool) {
            sleep(delay).await;
            let arrived = Instant::now();
            let permit = self.permits.acquire_or_shed(true).await;
            let queued = arrived.elapsed();
            let Some(permit) = permit else { return (queued, false) };

            self.calls.set(self.calls.get() + 1);
            assert!(self.calls.get() <= CALLS_MAX);
            let _worker = self.workers.acquire().await;
            sleep(self.service_time).await;
            permit.record(Outcome::Identified, self.calls.get());
            self.calls.set(self.calls.get() - 1);
            (queued, arrived.elapsed() - queued < RESPONSE_TIMEOUT)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn at_ten_times_its_capacity_the_application_stays_busy_and_the_excess_is_shed_quickly() {
        const SESSIONS: u32 = 10_000;

        for (workers, service_ms) in [(4, 20), (4, 400), (32, 1_200)] {
            let service_time = Duration::from_millis(service_ms);
            let application = Application {
                permits: Permits::new(),
                workers: Semaphore::new(workers as usize),
                service_time,
                calls: Cell::new(0),
            };
            let interval = service_time / (10 * workers);
            let checks =
                unconstrained(join_all((0..SESSIONS).map(|number| application.check_after(interval * number)))).await;

            let (_, second_half) = checks.split_at(checks.len() / 2);
            let capacity = second_half.len() / 10;
            let served = second_half.iter().filter(|(_, is_served)| *is_served).count();
            assert!(served >= capacity * 9 / 10, "{service_ms} ms: {served} of {capacity}");
            let shed_late = second_half.iter().filter(|(queued, _)| *queued > 2 * STANDING_QUEUE_TIMEOUT).count();
            assert!(shed_late < second_half.len() / 4, "{service_ms} ms: {shed_late}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_streams_get_a_shorter_queue_timeout_and_only_until_the_queue_has_drained() {
        let permits = Permits::new();
        for _overload in 0..2 {
            let _first = permits.acquire_or_shed(true).await.expect("a free permit");
            let _others = acquire_all(&permits, false);
            for (will_retry, wait) in [(true, QUEUE_TIMEOUT), (true, STANDING_QUEUE_TIMEOUT), (false, QUEUE_TIMEOUT)] {
                let arrived = Instant::now();
                assert!(permits.acquire_or_shed(will_retry).await.is_none());
                assert_eq!(arrived.elapsed(), wait);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_counts_as_failed_unless_the_application_answers_in_time() {
        let permits = Permits::new();
        for (outcome, latency, has_failed) in [
            (Outcome::Failed, Duration::ZERO, true),
            (Outcome::Answered, Duration::ZERO, false),
            (Outcome::Identified, RESPONSE_TIMEOUT, true),
            (Outcome::Identified, RESPONSE_TIMEOUT / 2, false),
        ] {
            let permit = permits.acquire(true).await;
            tokio::time::advance(latency).await;
            permit.record(outcome, 1);
            assert_eq!(permits.has_last_call_failed(), has_failed, "{outcome:?} after {latency:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn auth_calls_for_streams_get_no_permit_above_a_lowered_concurrency_limit() {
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
    async fn non_stream_requests_keep_the_full_limit_while_the_application_responds_in_time() {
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
    async fn non_stream_requests_do_not_use_up_the_adaptive_limit_of_streams() {
        let permits = Permits::new();
        let mut others = acquire_all(&permits, false);
        others.truncate(CALLS_MAX - 10);
        assert_eq!(acquire_all(&permits, true).len(), 10);
        others.truncate(20);
        assert_eq!(acquire_all(&permits, true).len(), 16);
    }

    #[tokio::test(start_paused = true)]
    async fn overdue_calls_keep_their_permits_until_a_later_probe_succeeds() {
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
