//! Overload control in virtual time, on a simulated quarter of a core.

use std::mem;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{advance, sleep, sleep_until};

use super::queue::WAITING_BYTES_MAX;
use super::*;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// How much longer than its CPU time all work takes.
const SLOWDOWN: u32 = 4;

const SHARED_DELIVERY_COST: Duration = Duration::from_micros(25);
const PERSONAL_MESSAGE_COST: Duration = Duration::from_micros(100);

/// The load on a node.
#[derive(Clone, Copy)]
struct Load {
    stage: AdmissionStage,
    stream_threads: usize,
    step_cost: Duration,
    /// The CPU time that each client causes after its stage, such as its replay. The budget doesn't count it.
    follow_up_cost: Duration,
    /// The CPU time that other work needs in each pass.
    other_work: Duration,
    /// The number of readers of a shared topic. Each gets at most one delivery in a pass.
    shared_readers: u32,
    /// The messages per second to that topic.
    shared_rate: u32,
    /// The messages per second to personal topics. Each is a delivery of its own.
    personal_rate: u32,
    clients: u32,
    /// The time over which the clients arrive.
    arrival_time: Duration,
}

impl Load {
    /// Ten times as many clients as an otherwise idle node can serve in `duration`.
    fn storm(stage: AdmissionStage, step_cost: Duration, duration: Duration) -> Self {
        Self {
            stage,
            stream_threads: 1,
            step_cost,
            follow_up_cost: Duration::ZERO,
            other_work: Duration::ZERO,
            shared_readers: 0,
            shared_rate: 0,
            personal_rate: 0,
            clients: 10 * capacity(step_cost, duration),
            arrival_time: duration,
        }
    }
}

#[derive(Default)]
struct Outcome {
    /// How long each admitted client had waited.
    waits: Vec<Duration>,
    shed: usize,
    pass_times: Vec<Duration>,
}

impl Outcome {
    /// The longest pass after the first few seconds, in which the node learns what a client costs.
    fn longest_steady_pass(&self) -> Duration {
        self.pass_times[self.pass_times.len() / 4..].iter().copied().max().expect("there were passes")
    }
}

/// Runs passes for `duration`.
async fn simulate(load: Load, duration: Duration) -> Outcome {
    let overload = Arc::new(Overload::new(load.stream_threads));
    let outcome = Arc::<Mutex<Outcome>>::default();
    let cpu_time_used = Arc::<Mutex<Duration>>::default();
    for number in 0..load.clients {
        let shared = (overload.clone(), outcome.clone(), cpu_time_used.clone());
        tokio::spawn(async move {
            let (overload, outcome, cpu_time_used) = shared;
            sleep(load.arrival_time * number / load.clients).await;
            let arrived = Instant::now();
            let permit = match load.stage {
                AdmissionStage::Handshake => overload.admit_handshake(8 * SECOND).await,
                AdmissionStage::OpenStream => overload.admit_stream(1_000).await.ok(),
            };
            match permit {
                Some(mut permit) => {
                    permit.cpu_time_used = load.step_cost;
                    *cpu_time_used.lock() += load.step_cost + load.follow_up_cost;
                    outcome.lock().waits.push(arrived.elapsed());
                }
                None => outcome.lock().shed += 1,
            }
        });
    }

    let passes = async {
        let mut passes = RecentPasses::default();
        let began = Instant::now();
        let (mut previous_start, mut start) = (Duration::ZERO, Duration::ZERO);
        loop {
            let admitted = overload.refill_and_admit(load.stage, overload.refill_amount(load.stage, &passes));
            // The clock advances only after the admitted clients have run.
            sleep(MS).await;
            let admitted_work = mem::take(&mut *cpu_time_used.lock());

            // A pass delivers the messages that were published during the previous one.
            let published =
                |rate: u32| u32::try_from((start * rate).as_secs() - (previous_start * rate).as_secs()).unwrap();
            let (personal_messages, shared_messages) = (published(load.personal_rate), published(load.shared_rate));
            let shared_deliveries = load.shared_readers * shared_messages.min(1);
            let delivery_work = PERSONAL_MESSAGE_COST * personal_messages + SHARED_DELIVERY_COST * shared_deliveries;

            let cpu_time = admitted_work + load.other_work + delivery_work;
            let elapsed = cpu_time * SLOWDOWN;
            passes.record(Pass {
                elapsed,
                cpu_time,
                admitted,
                deliveries: personal_messages + shared_deliveries,
                merged_messages: load.shared_readers * shared_messages - shared_deliveries,
            });
            outcome.lock().pass_times.push(elapsed);

            (previous_start, start) = (start, start + elapsed);
            sleep_until(began + start).await;
        }
    };
    let _: Result<(), _> = timeout(duration, passes).await;
    mem::take(&mut *outcome.lock())
}

fn refill_after_idle_pass(overload: &Overload, stage: AdmissionStage) {
    overload.refill_and_admit(stage, overload.refill_amount(stage, &RecentPasses::default()));
}

fn capacity(step_cost: Duration, duration: Duration) -> u32 {
    u32::try_from(duration.as_micros() / (step_cost * SLOWDOWN).as_micros()).expect("a small number")
}

#[tokio::test(start_paused = true)]
async fn at_ten_times_its_capacity_a_node_keeps_its_throughput_and_bounds_run_queue_latency() {
    let duration = 10 * SECOND;
    for (stage, step_cost, stream_threads) in [
        (AdmissionStage::Handshake, MS, 1),
        (AdmissionStage::Handshake, MS, 64),
        (AdmissionStage::Handshake, 6 * MS, 1),
        (AdmissionStage::OpenStream, MS / 2, 1),
    ] {
        let capacity = capacity(step_cost, duration);
        let load = Load { stream_threads, ..Load::storm(stage, step_cost, duration) };
        let outcome = simulate(load, duration).await;

        let served_quickly = outcome.waits.iter().filter(|wait| **wait < SECOND / 4).count();
        assert!(outcome.waits.len() >= capacity as usize * 9 / 10, "{stage:?}: {} of {capacity}", outcome.waits.len());
        assert!(served_quickly >= capacity as usize * 8 / 10, "{stage:?}: {served_quickly} of {capacity}");
        assert!(outcome.shed > capacity as usize, "{stage:?}: {}", outcome.shed);
        let longest_pass = outcome.pass_times.into_iter().max().expect("there were passes");
        assert!(longest_pass <= (CPU_BURST + 2 * step_cost) * SLOWDOWN, "{stage:?}: {longest_pass:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_clients_get_a_bounded_share_of_the_cpu_while_other_work_saturates_the_node() {
    let duration = 10 * SECOND;
    for (stage, percent) in [(AdmissionStage::Handshake, 20..=30), (AdmissionStage::OpenStream, 10..=15)] {
        let capacity = capacity(MS, duration);
        let load = Load { other_work: 50 * MS, ..Load::storm(stage, MS, duration) };
        let served = simulate(load, duration).await.waits.len();
        assert!(percent.contains(&(100 * served / capacity as usize)), "{stage:?}: {served} of {capacity}");
    }
}

#[tokio::test(start_paused = true)]
async fn next_to_a_busy_topic_new_clients_get_most_of_the_cpu_and_run_queue_latency_stays_low() {
    let duration = 10 * SECOND;
    for stage in [AdmissionStage::Handshake, AdmissionStage::OpenStream] {
        let load = Load { shared_readers: 200, shared_rate: 200, ..Load::storm(stage, MS, duration) };
        let outcome = simulate(load, duration).await;

        let percent = 100 * outcome.waits.len() / capacity(MS, duration) as usize;
        assert!(percent >= 75, "{stage:?}: {percent} %");
        assert!(outcome.longest_steady_pass() <= 250 * MS, "{stage:?}: {:?}", outcome.longest_steady_pass());
    }
}

#[tokio::test(start_paused = true)]
async fn on_a_node_that_keeps_up_new_clients_delay_messages_by_at_most_250_ms() {
    let duration = 20 * SECOND;
    for (personal_rate, shared_rate, follow_up_cost) in
        [(600, 0, MS), (600, 0, 3 * MS), (1_200, 0, MS / 2), (300, 5, MS)]
    {
        let storm = Load::storm(AdmissionStage::OpenStream, MS / 4, duration);
        let load = Load { personal_rate, shared_rate, shared_readers: 400, follow_up_cost, clients: 20_000, ..storm };
        let outcome = simulate(load, duration).await;

        let longest_pass = outcome.longest_steady_pass();
        assert!(longest_pass <= 250 * MS, "{personal_rate}/s, {follow_up_cost:?}: {longest_pass:?}");

        // The messages need at most half of the CPU, and new clients get most of the rest.
        let percent = 100 * outcome.waits.len() / capacity(load.step_cost + follow_up_cost, duration) as usize;
        assert!(percent >= 45, "{personal_rate}/s, {follow_up_cost:?}: {percent} %");
    }
}

#[test]
fn the_estimate_of_usable_threads_tracks_the_cpu_cores_available_to_the_process() {
    let mut passes = RecentPasses::default();
    for (free_cores, expected_threads) in [(64.0, 64), (0.25, 1), (3.8, 8)] {
        for _ in 0..2_000 {
            let cores = f64::from(passes.usable_threads(64)).min(free_cores);
            passes.record(Pass { elapsed: MS, cpu_time: MS.mul_f64(cores), ..Pass::default() });
        }
        assert_eq!(passes.usable_threads(64), expected_threads);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_occupies_a_thread_while_it_runs_but_not_while_it_waits_for_a_reply() {
    let queue = Overload::new(64).streams;
    let has_free_thread = |threads| queue.wait_for_free_thread(threads).now_or_never().is_some();

    let mut permit = queue.try_admit().expect("the budget is full");
    permit.run(|| assert!(!has_free_thread(1) && has_free_thread(2)));
    assert!(has_free_thread(1));
}

#[tokio::test(start_paused = true)]
async fn a_burst_that_the_node_can_serve_in_time_is_not_shed() {
    let load = Load { clients: 30_000, ..Load::storm(AdmissionStage::OpenStream, MS / 40, Duration::ZERO) };
    let outcome = simulate(load, 10 * SECOND).await;
    assert_eq!((outcome.waits.len(), outcome.shed), (30_000, 0));
}

#[tokio::test(start_paused = true)]
async fn clients_that_keep_returning_do_not_starve_each_other() {
    // Serving each of these clients once takes a second.
    let overload = Overload::new(1);
    let poll_until_shed = async || {
        while let Ok(mut permit) = overload.admit_stream(1).await {
            permit.cpu_time_used = CPU_REFILL_MIN;
        }
    };
    let mut clients: FuturesUnordered<_> = (0..100).map(|_| poll_until_shed()).collect();

    for _ in 0..2_000 {
        assert!(timeout(10 * MS, clients.next()).await.is_err(), "a client was shed");
        refill_after_idle_pass(&overload, AdmissionStage::OpenStream);
    }
    assert!(overload.is_overloaded());
}

#[tokio::test(start_paused = true)]
async fn no_client_is_shed_after_its_handshake_even_if_handshakes_are_cheaper_than_streams() {
    let overload = Overload::new(1);
    let connect = async || {
        overload.admit_handshake(8 * SECOND).await?.cpu_time_used = MS / 10;
        overload.admit_stream(1).await.expect("no handshake is wasted").cpu_time_used = MS;
        Some(())
    };
    let clients: FuturesUnordered<_> = (0..8_000).map(|_| connect()).collect();
    let mut outcomes = clients.collect::<Vec<_>>();

    // Each pass has the budget for one stream, so about 800 are opened before the other clients have waited too long.
    let outcomes = loop {
        if let Ok(outcomes) = timeout(10 * MS, &mut outcomes).await {
            break outcomes;
        }
        refill_after_idle_pass(&overload, AdmissionStage::Handshake);
        refill_after_idle_pass(&overload, AdmissionStage::OpenStream);
    };
    let connected = outcomes.iter().flatten().count();
    assert!(connected >= 750, "{connected}");
}

#[tokio::test(start_paused = true)]
async fn the_cpu_cost_per_client_is_estimated_accurately_even_if_the_cpu_clock_ticks_every_10_ms() {
    let queue = Overload::new(1).streams;

    // On average, a tick falls on one in 100 clients.
    for clients_until_tick in [1, 199, 50, 150].repeat(5) {
        queue.refill(SECOND);
        for _ in 1..clients_until_tick {
            queue.try_admit().expect("the budget is full");
        }
        queue.try_admit().expect("the budget is full").cpu_time_used = 10 * MS;
    }

    let cost = Duration::from_secs_f64(queue.cpu_seconds_per_client());
    assert!((90..=110).contains(&cost.as_micros()), "{cost:?}");
}

fn without_budget() -> Overload {
    let overload = Overload::new(1);
    for queue in [&overload.handshakes, &overload.streams] {
        queue.try_admit().expect("the budget is full").cpu_time_used = SECOND;
    }
    overload
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_have_a_memory_limit_and_free_it_when_they_give_up() {
    let overload = without_budget();
    let mut large = Box::pin(overload.admit_stream(WAITING_BYTES_MAX));
    assert!(large.as_mut().now_or_never().is_none());
    assert!(matches!(overload.admit_stream(1).now_or_never(), Some(Err(_))));

    drop(large);
    assert!(overload.admit_stream(1).now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn message_delivery_has_priority_over_rejecting_a_flood_of_stream_requests() {
    let overload = Arc::new(without_budget());
    let (rejections, mut rejection_count) = watch::channel(0);
    let mut clients = JoinSet::new();
    for _ in 0..3_000 {
        let (overload, rejections) = (overload.clone(), rejections.clone());
        clients.spawn(async move {
            overload.admit_stream(1).await.expect_err("there is no budget");
            rejections.send_modify(|count| *count += 1);
        });
    }

    // The delivery enters the run queue at the first rejection, when all clients are overdue.
    let delivery = tokio::spawn(async move { *rejection_count.wait_for(|count| *count > 0).await.unwrap() });
    let rejected_before_delivery = delivery.await.unwrap();
    assert!(rejected_before_delivery < 100, "{rejected_before_delivery}");

    clients.join_all().await;
    assert_eq!(*rejections.borrow(), 3_000);
}

#[tokio::test(start_paused = true)]
async fn a_stream_request_stuck_in_the_parse_queue_is_rejected_within_10_seconds() {
    let overload = without_budget();
    let mut stalled: Vec<_> = (0..100).map(|_| Box::pin(overload.wait_to_parse())).collect();
    assert!(stalled.iter_mut().all(|request| request.as_mut().now_or_never().is_none()));

    let request = async {
        overload.wait_to_parse().await;
        overload.admit_stream(1).await
    };
    assert!(matches!(timeout(10 * SECOND, request).await, Ok(Err(_))));
}

#[tokio::test(start_paused = true)]
async fn a_long_admission_wait_marks_the_node_as_overloaded_even_if_the_client_gives_up() {
    let overload = without_budget();
    let mut client = Box::pin(overload.admit_handshake(8 * SECOND));
    assert!(client.as_mut().now_or_never().is_none());
    refill_after_idle_pass(&overload, AdmissionStage::Handshake);
    assert!(!overload.is_overloaded() && !overload.report().expects_clients);

    advance(OVERLOADED_AFTER_WAIT).await;
    refill_after_idle_pass(&overload, AdmissionStage::Handshake);
    drop(client);
    assert!(overload.is_overloaded() && overload.report().expects_clients);
}

#[tokio::test(start_paused = true)]
async fn the_retry_delay_of_shed_streams_follows_the_rate_at_which_streams_are_admitted() {
    let overload = without_budget();
    let mut clients: Vec<_> = (0..2).map(|_| Box::pin(overload.admit_stream(1))).collect();
    assert!(clients.iter_mut().all(|client| client.as_mut().now_or_never().is_none()));

    // One of the two is admitted after a second.
    advance(SECOND).await;
    overload.streams.refill(SECOND);

    let mut delay = Duration::ZERO;
    for _ in 0..20 {
        delay = overload.admit_stream(WAITING_BYTES_MAX).await.expect_err("the queue is full");
    }
    assert!((10..=20).contains(&delay.as_secs()), "{delay:?}");
}

#[tokio::test(start_paused = true)]
async fn the_measured_admission_interval_includes_slow_scheduling_but_not_process_pauses() {
    for (passes_ms, interval_ms) in [([2, 2, 2, 2], 2), ([2, 6_000, 2, 3_000], 2), ([2_000; 4], 1_500)] {
        let overload = without_budget();
        let mut clients: Vec<_> = (0..10).map(|_| Box::pin(overload.admit_stream(1))).collect();
        assert!(clients.iter_mut().all(|client| client.as_mut().now_or_never().is_none()));

        // Each pass admits one client.
        let mut refill = SECOND;
        for pass_ms in passes_ms {
            advance(pass_ms * MS).await;
            overload.streams.refill(refill);
            refill = Duration::from_secs_f64(overload.streams.cpu_seconds_per_client());
        }

        // After a pause, the clients time out before the next pass.
        advance(6 * SECOND).await;
        assert_eq!(overload.streams.admission_interval(), Some(interval_ms * MS), "{passes_ms:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_overload_report_has_the_wait_time_of_the_oldest_pending_user() {
    let overload = Overload::new(2);
    let mut pending = Vec::new();
    for _ in 0..3 {
        pending.push(overload.track_pending_users());
        advance(SECOND).await;
    }
    let waits = [1, 0, 0].map(|index| {
        pending.remove(index);
        overload.report().longest_user_wait.map(|wait| wait.as_secs())
    });
    assert_eq!(waits, [Some(3), Some(1), None]);
}

#[tokio::test(start_paused = true)]
async fn the_longer_an_overload_lasts_the_longer_shed_clients_are_expected_to_reconnect() {
    let overload = Overload::new(2);
    for (storm_seconds, return_time) in [(100, RETURN_LONG), (0, RETURN_SHORT), (10, 30 * SECOND)] {
        for _ in 0..=storm_seconds {
            advance(SECOND).await;
            overload.record_shed_connection();
        }

        let ended = Instant::now();
        while overload.report().expects_clients {
            advance(SECOND).await;
        }
        assert_eq!(ended.elapsed(), return_time);
    }
}

#[tokio::test(start_paused = true)]
async fn the_more_clients_are_shed_the_longer_they_wait() {
    let overload = Overload::new(2);
    assert!(!overload.is_overloaded() && !overload.report().expects_clients);
    for (clients, delay) in [(1, RETRY_INTERVAL_MIN), (49_999, 10 * SECOND), (550_001, RETRY_DELAY_MAX)] {
        (0..clients).for_each(|_| overload.record_shed_stream());
        let last = overload.retry_delay();
        assert!((delay / 2..=delay).contains(&last), "{last:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_overload_state_and_retry_delay_reset_quickly_but_shed_clients_are_still_expected_back() {
    let overload = Overload::new(2);
    overload.schedule_retry(RETRY_DELAY_MAX, RETURN_SHORT);
    overload.admit_stream(1).await.expect("the budget is full");
    assert!(overload.is_overloaded());
    assert!(overload.retry_delay() >= RETRY_DELAY_MAX / 2);

    advance(OVERLOAD_ENDS_AFTER).await;
    overload.admit_stream(1).await.expect("the budget is full");
    assert!(!overload.is_overloaded());
    assert!(overload.retry_delay() <= RETRY_INTERVAL_MIN);

    advance(RETRY_DELAY_MAX).await;
    assert!(overload.report().expects_clients);
    advance(RETURN_SHORT).await;
    assert!(!overload.report().expects_clients);
}

#[tokio::test(start_paused = true)]
async fn no_client_waits_for_admission_once_budget_refills_have_stopped() {
    let overload = Arc::new(Overload::new(1));
    let mut passes =
        Box::pin(Arc::clone(&overload).run_budget_refills(AdmissionStage::Handshake, DeliveryCounts::default));
    assert!(passes.as_mut().now_or_never().is_none());

    let _whole_budget: Vec<_> = std::iter::from_fn(|| overload.handshakes.try_admit()).collect();
    let mut waiting = Box::pin(overload.admit_handshake(SECOND));
    assert!(waiting.as_mut().now_or_never().is_none());

    drop(passes);
    assert!(waiting.await.is_some());
    assert!(overload.admit_handshake(SECOND).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn message_delivery_has_priority_over_streams_whose_session_checks_end_at_once() {
    let overload = Arc::new(Overload::new(1));
    let (opened, mut opened_count) = watch::channel(0);
    let mut clients = JoinSet::new();
    for _ in 0..3_000 {
        let (overload, opened) = (overload.clone(), opened.clone());
        clients.spawn(async move {
            overload.await_session_check(sleep(SECOND)).await;
            opened.send_modify(|count| *count += 1);
        });
    }

    // The delivery enters the run queue when the first stream opens.
    let delivery = tokio::spawn(async move { *opened_count.wait_for(|count| *count > 0).await.unwrap() });
    let opened_before_delivery = delivery.await.unwrap();
    assert!(opened_before_delivery < 100, "{opened_before_delivery}");

    clients.join_all().await;
    assert_eq!(*opened.borrow(), 3_000);
}

#[tokio::test(start_paused = true)]
async fn a_stream_with_a_cached_session_waits_for_no_turn() {
    assert_eq!(Overload::new(1).await_session_check(async { "user" }).now_or_never(), Some("user"));
}
