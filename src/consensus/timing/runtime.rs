//! The clock by which openraft measures time. It runs slower on a slow network, during an election on slow disks, and
//! on a busy leader.
//!
//! openraft takes its timeouts at the start and never changes them, and none fits every network: 60 ms for the response
//! to a heartbeat are plenty between machines of one site, and never enough between two continents. So the timeouts
//! stay, and the clock changes. While it runs seven times slower, openraft waits seven times as long for everything,
//! and the ratios between heartbeat, response and election timeouts, which keep a leader stable, don't change.
//!
//! Safety never depends on this clock. Nodes whose clocks run at different rates work together.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, OptionalSend};
use parking_lot::RwLock;
use thiserror::Error;
use tokio::time::{self, Instant};

use super::stalls::STALLS;

/// openraft's runtime has no state of its own, so there is one clock for the whole process.
static CLOCK: RwLock<Clock> = RwLock::new(Clock::REAL);

/// How often a sleeping timer rechecks its deadline while Raft's clock is slowed. If the clock returns to normal speed,
/// the timer must notice, or a leader's next heartbeat would come after its followers' timeouts.
const SLEEP_CHECK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
struct Clock {
    /// The factor by which Raft's timeouts are extended for [network
    /// latency](crate::consensus::transport::round_trips).
    network_scale: u32,
    /// The factor by which Raft's timeouts are extended during [an election on slow disks](super::election_backoff).
    election_scale: u32,
    /// The factor by which Raft's timeouts are extended while [heartbeat replies are late](super::busy_leader).
    load_scale: u32,
    /// The real time at which this clock last changed its rate, and its own reading at that moment.
    last_rate_change: Option<(Instant, Instant)>,
}

impl Clock {
    const REAL: Self = Self { network_scale: 1, election_scale: 1, load_scale: 1, last_rate_change: None };

    /// The factor by which this clock runs slower than real time.
    fn timeout_scale(&self) -> u32 {
        self.network_scale.max(self.election_scale).max(self.load_scale).max(1)
    }

    /// This clock's reading at a given real time.
    fn reading_at(&self, time: Instant) -> Instant {
        self.last_rate_change
            .map_or(time, |(then, shown)| shown + time.saturating_duration_since(then) / self.timeout_scale())
    }

    /// Applies `change` to the scale factors. The clock continues from its current reading at the new rate.
    fn change_rate(&mut self, now: Instant, change: impl FnOnce(&mut Self)) {
        let before = *self;
        change(self);
        if self.timeout_scale() != before.timeout_scale() {
            self.last_rate_change = Some((now, before.reading_at(now)));
        }
    }
}

pub(in crate::consensus) fn network_scale() -> u32 {
    CLOCK.read().network_scale
}

pub(in crate::consensus) fn set_network_scale(scale: u32) {
    CLOCK.write().change_rate(Instant::now(), |clock| clock.network_scale = scale);
}

pub(super) fn set_election_scale(scale: u32) {
    // Unit tests don't scale the clock, because it is global, and they run many nodes in one process, some on paused
    // time.
    if !cfg!(test) {
        CLOCK.write().change_rate(Instant::now(), |clock| clock.election_scale = scale);
    }
}

/// Slows Raft's clock, and so extends its timeouts, by at least this factor until the returned guard is dropped.
pub(super) fn slow_down_for_load(scale: u32) -> ClockSlowdownGuard {
    set_load_scale(scale);
    ClockSlowdownGuard
}

/// A guard that keeps Raft's clock slowed on a busy leader until it is dropped.
pub(super) struct ClockSlowdownGuard;

impl Drop for ClockSlowdownGuard {
    fn drop(&mut self) {
        set_load_scale(1);
    }
}

fn set_load_scale(scale: u32) {
    // Unit tests don't scale the clock, because it is global, and they run many nodes in one process, some on paused
    // time.
    if !cfg!(test) {
        CLOCK.write().change_rate(Instant::now(), |clock| clock.load_scale = scale);
    }
}

/// Converts a duration on Raft's clock, which may be slowed, to real time.
pub(in crate::consensus) fn scale_timeout(duration: Duration) -> Duration {
    duration.saturating_mul(CLOCK.read().timeout_scale())
}

/// An instant on Raft's clock, which may run slower than real time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RaftInstant(Instant);

impl openraft::Instant for RaftInstant {
    fn now() -> Self {
        Self(CLOCK.read().reading_at(Instant::now()))
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for RaftInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for RaftInstant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for RaftInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for RaftInstant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for RaftInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0 - earlier.0
    }
}

/// A future with a deadline on this clock, which may change its rate meanwhile. openraft's timers for heartbeats and
/// elections are such timeouts.
pub(crate) struct Timeout<F> {
    future: Pin<Box<F>>,
    expiry: <RaftRuntime as AsyncRuntime>::Sleep,
}

#[derive(Debug, Error)]
#[error("the deadline has passed")]
pub(crate) struct Elapsed;

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.expiry.as_mut().poll(context).map(|()| Err(Elapsed)),
        }
    }
}

/// openraft's Tokio runtime, with timers that use the scaled clock.
#[derive(Debug)]
pub(crate) struct RaftRuntime(TokioRuntime);

impl AsyncRuntime for RaftRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;
    type Instant = RaftInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // The future is boxed, so that tokio's task is compiled once per output type instead of once for each of
        // openraft's futures.
        TokioRuntime::spawn(Box::pin(future) as Pin<Box<dyn Future<Output = T::Output> + Send>>)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Self::sleep_until(<RaftInstant as openraft::Instant>::now() + duration)
    }

    fn sleep_until(deadline: RaftInstant) -> Self::Sleep {
        Box::pin(async move {
            loop {
                let left = time_until(deadline);
                let sleep = time::sleep(scale_timeout(left).min(left.max(SLEEP_CHECK_INTERVAL)));
                let due = sleep.deadline();
                sleep.await;
                STALLS.record_timer(due);

                if time_until(deadline).is_zero() {
                    return;
                }
            }
        })
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Self::timeout_at(<RaftInstant as openraft::Instant>::now() + duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: RaftInstant, future: F) -> Self::Timeout<R, F> {
        Timeout { future: Box::pin(future), expiry: Self::sleep_until(deadline) }
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

fn time_until(deadline: RaftInstant) -> Duration {
    openraft::Instant::saturating_duration_since(&deadline, openraft::Instant::now())
}

#[cfg(test)]
mod tests {
    use std::env;
    use std::future::pending;
    use std::process::Command;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_ends_sooner_when_the_clock_speeds_up() {
        // In a process of its own, since it changes the clock of all tests.
        const IS_ALONE: &str = "CLOCK_TEST_IS_ALONE";
        if env::var_os(IS_ALONE).is_none() {
            let mut alone = Command::new(env::current_exe().expect("this binary has a path"));
            let output = alone.arg("a_timeout_ends_sooner").env(IS_ALONE, "1").output().expect("it starts");
            let text = String::from_utf8_lossy(&output.stdout);
            return assert!(text.contains("ok. 1 passed"), "{text}");
        }
        set_network_scale(25);
        let (began, heartbeat) = (Instant::now(), Duration::from_millis(60));
        let speed_up = async {
            set_network_scale(1);
            pending::<()>().await;
        };
        RaftRuntime::timeout(heartbeat, speed_up).await.expect_err("it never ends");
        assert!((heartbeat..2 * heartbeat).contains(&began.elapsed()), "{:?}", began.elapsed());
    }

    #[test]
    fn the_raft_clock_does_not_jump_when_its_rate_changes() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut clock = Clock::REAL;
        assert_eq!(clock.reading_at(at(100)), at(100));
        clock.change_rate(at(100), |clock| (clock.network_scale, clock.election_scale) = (2, 5));
        assert_eq!([100, 200, 600].map(|ms| clock.reading_at(at(ms))), [100, 120, 200].map(at));
        clock.change_rate(at(600), |clock| (clock.network_scale, clock.election_scale) = (1, 1));
        assert_eq!([600, 700].map(|ms| clock.reading_at(at(ms))), [200, 300].map(at));
        assert_eq!(clock.reading_at(at(500)), at(200), "read just before it changed");
    }
}
