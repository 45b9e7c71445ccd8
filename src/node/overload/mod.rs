//! Overload control: decides when new clients get CPU time, and sheds those that have waited too long.
//!
//! A new client has two expensive [stages](AdmissionStage). Both run on the stream threads, in the same run queue as
//! the deliveries to connected users. If any number of them could join that queue, deliveries would wait behind them
//! all, and clients would time out just before they are served. Each stage therefore has an [`AdmissionQueue`] with a budget
//! of CPU time. The budget is refilled once per *pass*, the time that a task takes to get through the run queue.
//!
//! - A delivery waits for only one refill's worth of new clients, however many there are: usually a few milliseconds.
//! - If the threads have nothing else to do, passes follow each other at once, and new clients get all of the CPU.
//! - If other work makes the passes long, the refill grows with them, so that new clients keep a share.
//! - New clients may also [alternate with deliveries](RecentPasses::refill_beside_deliveries), as long as the measured
//!   passes stay short. Beside a topic that is too busy for short passes anyway, they get most of the CPU: fan-out loses
//!   no throughput in longer passes, because it then sends more messages with each write.
//! - A client is shed only before a stage. Handshakes are admitted no faster than their streams can be opened, so the
//!   clients that must wait do so before the node has spent anything on them.
//! - Parsing and rejecting requests can't be avoided, so that work has no budget, but [a low priority](turns).
//!
//! The node reports waiting and shed clients to the cluster, so that no [grace period](crate::control::grace) ends
//! before they can be back. The limits on the number of connections are not here, but in the HTTP listener.
//!
//! Of the session checks that got no answer, only those that this node has skipped delay leaves (`unchecked_streams`).

mod client_cost;
mod passes;
mod queue;
mod service_rate;
#[cfg(test)]
mod tests;
mod turns;
mod unchecked_streams;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use self::passes::{Pass, RecentPasses};
use self::queue::AdmissionQueue;
pub(crate) use self::queue::CpuPermit;
use self::turns::Turns;
pub(crate) use self::unchecked_streams::UncheckedStreamGuard;
use self::unchecked_streams::UncheckedStreams;
use crate::broker::DeliveryCounts;
use crate::control::report::HealthReport;
use crate::control::timing::{RETURN_LONG, RETURN_SHORT, return_time_after};
use crate::platform::process_cpu_time;
use crate::task;

/// The least CPU time per thread that each refill adds to the budget for handshakes or for opening streams.
const CPU_REFILL_MIN: Duration = Duration::from_millis(1);

/// The unused CPU time that an admission queue can save up. It covers ordinary traffic, which therefore never waits.
const CPU_BURST: Duration = Duration::from_millis(5);

/// How long a request for a stream may wait. Our clients give a node twice as long to respond.
const STREAM_WAIT_MAX: Duration = Duration::from_secs(5);

/// A node counts as overloaded once a client has waited this long. Proxies and health checks often give up after a second.
const OVERLOADED_AFTER_WAIT: Duration = Duration::from_millis(500);

/// How long a node still counts as overloaded after the last long wait or shed client. This covers the usual SSE
/// `retry` delay, after which the first shed clients are back.
const OVERLOAD_ENDS_AFTER: Duration = Duration::from_secs(3);

/// The least spacing between the retry times that are assigned to shed streams, so that they don't all return at once.
const RETRY_INTERVAL_MIN: Duration = Duration::from_micros(200);

/// The longest time that the client of a shed stream is told to wait before it retries.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(120);

/// A CPU-intensive stage of connecting a new client. Each stage has its own queue and CPU budget.
#[derive(Clone, Copy, Debug)]
pub(super) enum AdmissionStage {
    /// The key exchange and the signature of a TLS handshake.
    Handshake,
    /// The handler of a request for a stream, which checks the credentials and subscribes.
    OpenStream,
}

/// Admits a node's new clients, and keeps track of those that it has made wait.
#[derive(Debug)]
pub(crate) struct Overload {
    stream_threads: u32,
    handshakes: AdmissionQueue,
    streams: AdmissionQueue,
    turns: Turns,
    round_turns: Turns,
    pub(crate) unchecked_streams: UncheckedStreams,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// When the last of the shed clients is due to retry. It is `None` once the overload has ended.
    last_retry_due: Option<Instant>,
    overloaded_until: Instant,
    /// Since when this node has been expecting delayed or rejected clients without a break.
    clients_expected_since: Instant,
    /// The time by which all clients that were delayed or rejected can be back.
    clients_expected_until: Instant,
    /// The start times of the current waits of users to be authenticated or added to presence, oldest first.
    user_wait_starts: BTreeMap<u64, Instant>,
}

impl Overload {
    pub(super) fn new(stream_threads: usize) -> Self {
        let stream_threads = u32::try_from(stream_threads).unwrap_or(1);
        let now = Instant::now();
        let state = State {
            last_retry_due: None,
            overloaded_until: now,
            clients_expected_since: now,
            clients_expected_until: now,
            user_wait_starts: BTreeMap::new(),
        };
        Self {
            stream_threads,
            handshakes: AdmissionQueue::new(CPU_BURST),
            streams: AdmissionQueue::new(CPU_BURST),
            turns: Turns::new(),
            round_turns: Turns::new(),
            unchecked_streams: UncheckedStreams::default(),
            state: state.into(),
        }
    }

    /// Waits until a TLS handshake may use the CPU. Returns `None` after `wait_max`; the caller must then close the connection,
    /// and call [`Self::record_shed_connection`].
    pub(crate) async fn admit_handshake(&self, wait_max: Duration) -> Option<CpuPermit<'_>> {
        match self.try_admit(AdmissionStage::Handshake) {
            // A waiting handshake counts as 0 bytes, because the listener already limits the number of handshakes.
            None => self.handshakes.wait(0, sleep(wait_max)).await,
            permit => permit,
        }
    }

    /// Waits until a new connection's request for a stream may be parsed.
    pub(crate) async fn wait_to_parse(&self) {
        self.turns.wait().await;
    }

    /// Waits until a stream of the latest values may begin a round.
    pub(crate) async fn wait_to_begin_round(&self) {
        self.round_turns.wait_without_limit().await;
    }

    /// Waits until a request for a stream may be handled. `request_bytes` is the memory that it occupies meanwhile.
    ///
    /// # Errors
    /// The request is shed, and its client should wait this much longer than usual before it retries.
    pub(crate) async fn admit_stream(&self, request_bytes: usize) -> Result<CpuPermit<'_>, Duration> {
        if let Some(permit) = self.try_admit(AdmissionStage::OpenStream) {
            return Ok(permit);
        }

        // An overdue request stays in the queue until it is rejected, so that it counts towards the memory limit.
        let turn_to_shed = async {
            sleep(STREAM_WAIT_MAX).await;
            self.turns.wait().await;
        };
        self.streams.wait(request_bytes, turn_to_shed).await.ok_or_else(|| {
            let interval = self.streams.admission_interval().unwrap_or_default();
            self.schedule_retry(interval.max(RETRY_INTERVAL_MIN), RETURN_LONG);
            self.retry_delay()
        })
    }

    /// Awaits the session check of an admitted stream. If that has to wait for the application, the stream continues with a
    /// [low priority](turns), because results may arrive faster than the node can open streams.
    pub(crate) async fn await_session_check<T>(&self, check: impl Future<Output = T>) -> T {
        let mut check = pin!(check);
        if let Some(cached) = check.as_mut().now_or_never() {
            return cached;
        }

        let result = check.await;
        self.turns.wait().await;
        result
    }

    /// How much longer than usual a client that is shed now should wait before it retries.
    pub(crate) fn retry_delay(&self) -> Duration {
        let delay = self.state.lock().retry_backlog(Instant::now()).max(RETRY_INTERVAL_MIN);

        // Without jitter, all clients that get the longest delay would return together.
        delay.mul_f64(0.5 + 0.5 * fastrand::f64())
    }

    /// Records that a stream was shed because the application is overloaded.
    pub(crate) fn record_shed_stream(&self) {
        self.schedule_retry(RETRY_INTERVAL_MIN, RETURN_SHORT);
    }

    /// Records that a connection was closed before its handshake. Its client can't be told when to retry.
    pub(crate) fn record_shed_connection(&self) {
        self.schedule_retry(Duration::ZERO, RETURN_LONG);
    }

    /// Records that a client was rejected through no fault of its own, and will retry. Disconnected users stay in
    /// presence until that client has had time to return.
    pub(crate) fn expect_retry(&self) {
        self.state.lock().expect_client(Duration::ZERO, RETURN_SHORT);
    }

    /// Records that connected users are waiting to be authenticated or added to presence, until the guard is dropped.
    pub(crate) fn track_pending_users(&self) -> PendingUsersGuard<'_> {
        let mut state = self.state.lock();
        let key = state.user_wait_starts.last_key_value().map_or(0, |(last, _)| last + 1);
        state.user_wait_starts.insert(key, Instant::now());
        PendingUsersGuard { overload: self, key }
    }

    /// Whether new clients have recently had a long wait, or have been shed.
    pub(crate) fn is_overloaded(&self) -> bool {
        Instant::now() < self.state.lock().overloaded_until
    }

    /// Returns a report in which only the fields about waiting clients are set.
    pub(super) fn report(&self) -> HealthReport {
        let now = Instant::now();
        let unchecked_wait = self.unchecked_streams.longest_wait();
        let state = self.state.lock();
        HealthReport {
            overloaded: now < state.overloaded_until,
            expects_clients: now < state.clients_expected_until,
            longest_user_wait: state.user_wait_starts.values().next().map(|since| now - *since).max(unchecked_wait),
            ..HealthReport::default()
        }
    }

    /// Refills a stage's CPU budget once per pass through the run queue. This must run on the stream
    /// threads, and ends only when they shut down.
    pub(super) async fn run_budget_refills(
        self: Arc<Self>,
        stage: AdmissionStage,
        delivery_counts: impl Fn() -> DeliveryCounts,
    ) {
        // A stopping node cancels this task, and then waits for its connections. Dropping this guard admits all queued
        // clients, so that they don't delay the shutdown.
        let _refilling = self.queue(stage).begin_refills();

        let mut passes = RecentPasses::default();
        loop {
            self.queue(stage).needs_refill().await;
            let began = Instant::now();
            let cpu_time_before = process_cpu_time();
            let delivered_before = delivery_counts();

            // tokio prefers the tasks that a runtime's own threads wake. Refilling from another thread puts the admitted
            // clients at the end of the shared run queue, and this task behind them.
            let amount = self.refill_amount(stage, &passes);
            let overload = Arc::clone(&self);
            let Ok(admitted) = task::spawn_blocking(move || overload.refill_and_admit(stage, amount)).await else {
                return;
            };

            // The admitted clients may still be in another run queue: the kernel's, if there are more threads than cores,
            // or that of Raft's threads, if their connections also carry publishes. Admitting more would flood it.
            let threads = passes.usable_threads(self.stream_threads);
            let _ = timeout(OVERLOADED_AFTER_WAIT, self.queue(stage).wait_for_free_thread(threads)).await;

            // A pass includes the requests that wait to be parsed or rejected. Otherwise admissions would overtake
            // them, and their clients would time out.
            self.turns.wait().await;

            let delivered = delivery_counts();
            let saturating = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
            passes.record(Pass {
                elapsed: began.elapsed(),
                cpu_time: process_cpu_time().saturating_sub(cpu_time_before),
                admitted,
                deliveries: saturating(delivered.batches - delivered_before.batches),
                merged_messages: saturating(delivered.merged_messages - delivered_before.merged_messages),
            });
        }
    }

    /// Admits a client if it doesn't have to wait.
    fn try_admit(&self, stage: AdmissionStage) -> Option<CpuPermit<'_>> {
        let permit = self.queue(stage).try_admit()?;

        // The node has capacity to spare again, so the clients of a later overload needn't wait behind the earlier ones.
        let mut state = self.state.lock();
        if state.overloaded_until <= Instant::now() {
            state.last_retry_due = None;
        }
        Some(permit)
    }

    /// Returns the number of admitted clients.
    fn refill_and_admit(&self, stage: AdmissionStage, amount: Duration) -> u32 {
        let queue = self.queue(stage);
        if queue.longest_wait() >= OVERLOADED_AFTER_WAIT {
            self.state.lock().record_overload(Duration::ZERO, RETURN_SHORT);
        }
        queue.refill(amount)
    }

    /// The CPU time to add to a stage's budget: a share of what the whole process used during the last pass, or more
    /// beside deliveries.
    fn refill_amount(&self, stage: AdmissionStage, passes: &RecentPasses) -> Duration {
        // Opening a stream causes more work later, such as its replay, which counts towards the pass. Streams therefore
        // get a smaller share and maximum.
        let min = CPU_REFILL_MIN * passes.usable_threads(self.stream_threads);
        let stream_share = (passes.cpu_time_to_share() / 8).clamp(min, 10 * min);
        let handshake_share = (passes.cpu_time_to_share() / 4).clamp(min, 100 * min);

        let beside_deliveries =
            |queue: &AdmissionQueue| passes.refill_beside_deliveries(queue.cpu_seconds_per_client());
        let for_streams = stream_share.max(beside_deliveries(&self.streams));
        let for_handshakes = handshake_share.max(beside_deliveries(&self.handshakes));

        match stage {
            AdmissionStage::OpenStream => for_streams,
            // Admit as many handshakes as streams. Any more would only lengthen the queue of streams.
            AdmissionStage::Handshake if self.streams.has_waiters() => {
                let cost_ratio = self.handshakes.cpu_seconds_per_client() / self.streams.cpu_seconds_per_client();
                for_handshakes.min(for_streams.mul_f64(cost_ratio))
            }
            AdmissionStage::Handshake => for_handshakes,
        }
    }

    fn queue(&self, stage: AdmissionStage) -> &AdmissionQueue {
        match stage {
            AdmissionStage::Handshake => &self.handshakes,
            AdmissionStage::OpenStream => &self.streams,
        }
    }

    /// Schedules the retry of a shed client `interval` after that of the previous one.
    /// `return_time_max` is how much later the client may really be back: in a long storm, it fails at every node, and
    /// reaches its longest backoff.
    fn schedule_retry(&self, interval: Duration, return_time_max: Duration) {
        let now = Instant::now();
        let mut state = self.state.lock();
        let begins_shedding = state.last_retry_due.is_none();

        let delay = (state.retry_backlog(now) + interval).min(RETRY_DELAY_MAX);
        state.last_retry_due = Some(now + delay);
        state.record_overload(delay, return_time_max);
        drop(state);

        if begins_shedding {
            warn!("more clients are coming than this node can take at once, telling some to return later");
        }
    }
}

impl State {
    /// The time until the last of the shed clients is due to retry.
    fn retry_backlog(&self, now: Instant) -> Duration {
        self.last_retry_due.map_or(Duration::ZERO, |due| due.duration_since(now))
    }

    fn record_overload(&mut self, retry_delay: Duration, return_time_max: Duration) {
        self.overloaded_until = Instant::now() + OVERLOAD_ENDS_AFTER;
        self.expect_client(retry_delay, return_time_max);
    }

    /// Expects a client that is due to retry after `retry_delay`, and may have been failing since the disruption began.
    fn expect_client(&mut self, retry_delay: Duration, return_time_max: Duration) {
        let now = Instant::now();
        if self.clients_expected_until <= now {
            self.clients_expected_since = now;
        }

        let retry_due = now + retry_delay;
        let return_time = return_time_after(retry_due - self.clients_expected_since, return_time_max);
        self.clients_expected_until = self.clients_expected_until.max(retry_due + return_time);
    }
}

/// A guard that is held while connected users wait to be added to presence. They may be members who are reconnecting,
/// so grace periods that run out during the wait don't remove anybody yet.
#[derive(Debug)]
pub(crate) struct PendingUsersGuard<'a> {
    overload: &'a Overload,
    key: u64,
}

impl Drop for PendingUsersGuard<'_> {
    fn drop(&mut self) {
        self.overload.state.lock().user_wait_starts.remove(&self.key);
    }
}
