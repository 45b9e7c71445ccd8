//! A queue in front of one expensive step, which admits clients as far as a budget of CPU time allows.
//!
//! The budget is a token bucket of CPU seconds. An admission reserves what the step has recently cost, and is charged its
//! measured cost afterwards. The queue therefore needs to know neither the speed of the core nor the type of the TLS key.
//!
//! Clients are admitted in order if the whole queue can be served soon. In a longer queue, that would serve every
//! client just as it gives up, so the newest client goes first. This is the adaptive LIFO of Ben Maurer's "Fail at
//! Scale". The switch depends on the time to drain the queue, and not on the age of its oldest client: clients that
//! poll keep returning, and would otherwise starve that client even in a short queue.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::client_cost::ClientCost;
use super::service_rate::ServiceRate;
use crate::platform::thread_cpu_time;

/// The longest time that a queue may need to serve all of its clients, if it is to serve them in order of arrival.
const FIFO_DRAIN_TIME_MAX: Duration = Duration::from_secs(2);

/// The limit on the total memory of queued requests. Anybody can fill the queue, since it comes before authentication.
pub(super) const WAITING_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The clients that wait for a TLS handshake or for their stream to be opened, and the CPU budget for that work.
#[derive(Debug)]
pub(super) struct AdmissionQueue {
    /// The CPU seconds that can be saved up while few clients arrive.
    cpu_budget_capacity: f64,
    state: Mutex<State>,
    /// The number of [`RunnableClient`]s.
    runnable_count: watch::Sender<u32>,
    low_budget: Notify,
    refills_ended: CancellationToken,
}

#[derive(Debug)]
struct State {
    /// The CPU seconds that are left for admitting clients. The value is negative if clients have used more than was
    /// left.
    budget_cpu_seconds: f64,
    client_cost: ClientCost,
    /// The waiting clients, numbered in order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    arrival_count: u64,
    waiting_bytes: usize,
    /// The measurement restarts when a client finds the queue empty.
    service_rate: ServiceRate,
}

#[derive(Debug)]
struct Waiter {
    arrived_at: Instant,
    bytes: usize,
    /// Wakes the client when it is admitted. It receives the CPU seconds that were reserved for it.
    admit: oneshot::Sender<(f64, RunnableClient)>,
}

impl AdmissionQueue {
    pub(super) fn new(cpu_budget_capacity: Duration) -> Self {
        let cpu_budget_capacity = cpu_budget_capacity.as_secs_f64();
        let state = State {
            budget_cpu_seconds: cpu_budget_capacity,
            client_cost: ClientCost::new(),
            waiters: BTreeMap::new(),
            arrival_count: 0,
            waiting_bytes: 0,
            service_rate: ServiceRate::starting_at(Instant::now()),
        };
        Self {
            cpu_budget_capacity,
            state: state.into(),
            runnable_count: watch::Sender::new(0),
            low_budget: Notify::new(),
            refills_ended: CancellationToken::new(),
        }
    }

    /// Returns a guard for the task that refills the budget. Once the guard is dropped, the queue admits every client.
    pub(super) fn begin_refills(&self) -> DropGuard {
        self.refills_ended.clone().drop_guard()
    }

    /// Admits a client if it doesn't have to wait.
    pub(super) fn try_admit(&self) -> Option<CpuPermit<'_>> {
        let mut state = self.state.lock();
        if state.budget_cpu_seconds <= 0.0 || !state.waiters.is_empty() {
            return None;
        }
        Some(self.permit(state.reserve_cpu_seconds(), self.count_as_runnable()))
    }

    /// Queues a client whose request occupies `bytes` of memory. Returns `None` if the client is shed, because
    /// `overdue` has completed or the queue is full. Dropping the future removes the client from the queue.
    pub(super) async fn wait(&self, bytes: usize, overdue: impl Future<Output = ()>) -> Option<CpuPermit<'_>> {
        let (admit, admitted) = oneshot::channel();
        let arrival_number = self.state.lock().push(Waiter { arrived_at: Instant::now(), bytes, admit })?;
        let _entry = QueueEntry { queue: self, arrival_number };
        self.low_budget.notify_one();

        let (reserved_cpu_seconds, runnable) = tokio::select! {
            biased;
            admission = admitted => admission.ok()?,
            () = self.refills_ended.cancelled() => (0.0, self.count_as_runnable()),
            () = overdue => return None,
        };
        Some(self.permit(reserved_cpu_seconds, runnable))
    }

    /// Adds CPU time to the budget, and admits the waiting clients that it covers. Returns their number.
    pub(super) fn refill(&self, cpu_time: Duration) -> u32 {
        let added = cpu_time.as_secs_f64();
        let mut admitted = Vec::new();

        let mut state = self.state.lock();
        state.service_rate.record_pass(Instant::now());
        state.budget_cpu_seconds = (state.budget_cpu_seconds + added).min(added.max(self.cpu_budget_capacity));
        while state.budget_cpu_seconds > 0.0
            && let Some(waiter) = state.pop()
        {
            admitted.push((waiter, state.reserve_cpu_seconds()));
        }
        drop(state);

        let count = u32::try_from(admitted.len()).unwrap_or(u32::MAX);
        for (waiter, reserved_cpu_seconds) in admitted {
            // Sending fails if the client has just stopped waiting.
            let _ = waiter.admit.send((reserved_cpu_seconds, self.count_as_runnable()));
        }
        count
    }

    /// Waits until fewer than `threads` admitted clients are running or waiting to run.
    pub(super) async fn wait_for_free_thread(&self, threads: u32) {
        self.runnable_count.subscribe().wait_for(|count| *count < threads).await.expect("the queue has a sender");
    }

    /// Waits until clients are queued, or the CPU budget has fallen below half of its capacity.
    pub(super) async fn needs_refill(&self) {
        while !self.is_budget_low(&self.state.lock()) {
            self.low_budget.notified().await;
        }
    }

    /// How long the oldest client in the queue has waited.
    pub(super) fn longest_wait(&self) -> Duration {
        self.state.lock().waiters.values().next().map_or(Duration::ZERO, |oldest| oldest.arrived_at.elapsed())
    }

    /// The average time between two admissions since the queue was last empty.
    pub(super) fn admission_interval(&self) -> Option<Duration> {
        self.state.lock().service_rate.admission_interval()
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.state.lock().waiters.is_empty()
    }

    /// The moving average of the CPU seconds that one admitted client uses. It is always positive.
    pub(super) fn cpu_seconds_per_client(&self) -> f64 {
        self.state.lock().client_cost.cpu_seconds()
    }

    fn is_budget_low(&self, state: &State) -> bool {
        state.budget_cpu_seconds < self.cpu_budget_capacity / 2.0 || !state.waiters.is_empty()
    }

    fn count_as_runnable(&self) -> RunnableClient {
        self.runnable_count.send_modify(|count| *count += 1);
        RunnableClient(self.runnable_count.clone())
    }

    fn permit(&self, reserved_cpu_seconds: f64, runnable: RunnableClient) -> CpuPermit<'_> {
        CpuPermit { queue: self, reserved_cpu_seconds, runnable: Some(runnable), cpu_time_used: Duration::ZERO }
    }
}

impl State {
    /// Takes the expected CPU seconds of one client from the budget, and returns them.
    fn reserve_cpu_seconds(&mut self) -> f64 {
        let expected = self.client_cost.cpu_seconds();
        self.budget_cpu_seconds -= expected;
        expected
    }

    /// Queues a waiter. Returns its key in `waiters`, or `None` if the queue is full.
    fn push(&mut self, waiter: Waiter) -> Option<u64> {
        if self.waiting_bytes + waiter.bytes > WAITING_BYTES_MAX {
            return None;
        }
        if self.waiters.is_empty() {
            self.service_rate = ServiceRate::starting_at(waiter.arrived_at);
        }

        self.arrival_count += 1;
        self.waiting_bytes += waiter.bytes;
        self.waiters.insert(self.arrival_count, waiter);
        Some(self.arrival_count)
    }

    /// Removes the waiter that is to be admitted next.
    fn pop(&mut self) -> Option<Waiter> {
        let waiter_count = u32::try_from(self.waiters.len()).unwrap_or(u32::MAX);
        let drain_time = self.service_rate.admission_interval().unwrap_or_default().saturating_mul(waiter_count);

        let mut numbers = self.waiters.keys().copied();
        let arrival_number = if drain_time > FIFO_DRAIN_TIME_MAX { numbers.next_back() } else { numbers.next() }?;

        self.service_rate.record_admission();
        self.remove(arrival_number)
    }

    fn remove(&mut self, arrival_number: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&arrival_number)?;
        self.waiting_bytes -= waiter.bytes;
        Some(waiter)
    }
}

/// Removes a waiter from the queue when it is dropped.
struct QueueEntry<'a> {
    queue: &'a AdmissionQueue,
    arrival_number: u64,
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        self.queue.state.lock().remove(self.arrival_number);
    }
}

/// Counts a client from its admission until its work has finished, or first waits for something other than the CPU.
#[derive(Debug)]
struct RunnableClient(watch::Sender<u32>);

impl Drop for RunnableClient {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// Allows a client one TLS handshake, or to open one stream. Dropping the permit charges the measured CPU time to the
/// queue's budget.
#[derive(Debug)]
pub(crate) struct CpuPermit<'a> {
    queue: &'a AdmissionQueue,
    /// The CPU seconds that were taken from the budget in advance.
    reserved_cpu_seconds: f64,
    runnable: Option<RunnableClient>,
    pub(super) cpu_time_used: Duration,
}

impl CpuPermit<'_> {
    /// Runs the admitted work, and measures its CPU time.
    pub(crate) fn run<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let before = thread_cpu_time();
        let output = work();
        self.cpu_time_used += thread_cpu_time().saturating_sub(before);
        drop(self.runnable.take());
        output
    }

    /// Runs the admitted work as a future. Only the CPU time of its polls is charged, not the time in which it waits.
    pub(crate) async fn run_future<F: Future>(mut self, work: F) -> F::Output {
        let mut work = pin!(work);
        poll_fn(|cx| self.run(|| work.as_mut().poll(cx))).await
    }
}

impl Drop for CpuPermit<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.budget_cpu_seconds += self.reserved_cpu_seconds - self.cpu_time_used.as_secs_f64();
        state.client_cost.record_client(self.cpu_time_used);

        if self.queue.is_budget_low(&state) {
            self.queue.low_budget.notify_one();
        }
    }
}
