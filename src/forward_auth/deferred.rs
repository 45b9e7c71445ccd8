//! Paces the session checks that were skipped, late or failed, and whose streams are served anonymously meanwhile.
//!
//! Such a check needs a new request, since only a response can carry the application's `Set-Cookie`. The streams
//! therefore wait for a time *slot* to reconnect, and only while the application has capacity to spare. A slot can't reserve a
//! permit, because its request comes later, and perhaps to another node. The rate of slots adapts instead: it rises
//! slowly enough for the first calls to reveal a queue, and falls while they occupy half of the
//! [adaptive limit](super::concurrency). While calls fail, each slot above the lowest rate needs a timely answer to earn it.

use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// How long calls count as failing after the last one that was late or has failed.
pub(crate) const FAILURE_TTL: Duration = Duration::from_secs(35);

/// More than one slot for each answer lets the rate rise, even if some sessions always fail.
const SLOTS_PER_ANSWER: usize = 2;

const SLOTS_PER_SECOND_MIN: f64 = 2.0;
const SLOTS_PER_SECOND_MAX: f64 = 500.0;

/// How much the rate of deferred checks rises with each check. The rate thus doubles in about three seconds.
const RATE_INCREASE: f64 = 0.25;

/// The factor by which the rate falls in each [`BUSY_POLL_INTERVAL`] without spare capacity.
const RATE_DECREASE_FACTOR: f64 = 0.9;

/// How often the first check in the queue tests whether the application has spare capacity. The other checks sleep.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// After this long without a deferred check, the rate returns to its minimum, as the load may have changed meanwhile.
const RATE_TTL: Duration = Duration::from_secs(3);

/// The queue of deferred checks. Tokio's mutex is fair, so its waiters form the queue.
#[derive(Debug)]
pub(super) struct DeferredChecks {
    pace: Mutex<Pace>,
    earned_slots: Semaphore,
    last_failure: parking_lot::Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct Pace {
    slots_per_second: f64,
    last_slot: Instant,
}

impl DeferredChecks {
    pub(super) fn new() -> Self {
        let pace = Pace { slots_per_second: SLOTS_PER_SECOND_MIN, last_slot: Instant::now() };
        Self { pace: pace.into(), earned_slots: Semaphore::new(0), last_failure: None.into() }
    }

    pub(super) fn record_call(&self, is_answered_in_time: bool) {
        if !is_answered_in_time {
            *self.last_failure.lock() = Some(Instant::now());
        } else if self.earned_slots.available_permits() <= SLOTS_PER_ANSWER {
            self.earned_slots.add_permits(SLOTS_PER_ANSWER);
        }
    }

    /// Waits until the caller may have its session checked. Dropping the future gives up its place in the queue.
    pub(super) async fn wait_for_slot(&self, has_spare_capacity: impl Fn() -> bool) {
        let mut pace = self.pace.lock().await;
        sleep_until(pace.last_slot + Duration::from_secs_f64(pace.slots_per_second.recip())).await;

        let are_calls_failing = self.last_failure.lock().is_some_and(|at| at.elapsed() < FAILURE_TTL);
        let due_at_lowest_rate = pace.last_slot + Duration::from_secs_f64(SLOTS_PER_SECOND_MIN.recip());
        let earned_slot = async { self.earned_slots.acquire().await.map(SemaphorePermit::forget) };
        let is_earned = !are_calls_failing || timeout_at(due_at_lowest_rate, earned_slot).await.is_ok();

        while !has_spare_capacity() {
            sleep(BUSY_POLL_INTERVAL).await;
            pace.slots_per_second = (pace.slots_per_second * RATE_DECREASE_FACTOR).max(SLOTS_PER_SECOND_MIN);
        }

        if pace.last_slot.elapsed() >= RATE_TTL {
            pace.slots_per_second = SLOTS_PER_SECOND_MIN;
        } else if is_earned {
            pace.slots_per_second = (pace.slots_per_second + RATE_INCREASE).min(SLOTS_PER_SECOND_MAX);
        }
        pace.last_slot = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use futures_util::future::join_all;
    use tokio::sync::Semaphore;
    use tokio::task::unconstrained;

    use super::*;
    use crate::forward_auth::concurrency::Outcome;
    use crate::forward_auth::permits::Permits;

    const RECONNECT_TIME: Duration = Duration::from_millis(600);

    #[tokio::test(start_paused = true)]
    async fn deferred_checks_use_spare_capacity_and_keep_the_queue_of_the_application_short() {
        const GUESTS: u32 = 1_000;

        for (workers, service_ms, mean_delay_ms_max, seconds_max) in [
            (2, 400..=400, 600, 250),
            (4, 100..=100, 200, 50),
            (4, 20..=20, 20, 30),
            (100, 300..=300, 20, 40),
            // This application is idle, although the times of its calls vary more than a queue would make them.
            (200, 40..=480, 20, 40),
        ] {
            let random = RefCell::new(fastrand::Rng::with_seed(1));
            let demand = Cell::new(0);
            let workers = Semaphore::new(workers);
            let permits = Permits::new();
            let checks = DeferredChecks::new();
            let queueing_delay_of_check = async || {
                checks.wait_for_slot(|| permits.has_spare()).await;
                sleep(RECONNECT_TIME).await;

                let arrived = Instant::now();
                demand.set(demand.get() + 1);
                let permit = permits.acquire_or_shed(true).await.expect("no check is skipped again");
                let _worker = workers.acquire().await;
                let delay = arrived.elapsed();
                let service_time = Duration::from_millis(random.borrow_mut().u64(service_ms.clone()));
                sleep(service_time).await;
                permit.record(Outcome::Answered, demand.replace(demand.get() - 1));
                delay
            };

            let began = Instant::now();
            let delays = unconstrained(join_all((0..GUESTS).map(|_| queueing_delay_of_check()))).await;
            let mean_delay = delays.iter().sum::<Duration>() / GUESTS;
            assert!(mean_delay.as_millis() <= mean_delay_ms_max, "{service_ms:?} ms: {mean_delay:?}");
            assert!(began.elapsed().as_secs() < seconds_max, "{service_ms:?} ms: {:?}", began.elapsed());
        }
    }
}
