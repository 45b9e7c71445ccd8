//! The web application behind `--auth-url`: a fixed number of workers behind one queue, as in gunicorn or PHP-FPM.
//!
//! A call occupies a worker even if the node has stopped waiting for it. The work is simulated with a timer, so the
//! application's capacity doesn't depend on how busy the machine is.

use std::collections::HashSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use axum::Router;
use axum::extract::State;
use axum::routing::get;
use http::header::COOKIE;
use http::{HeaderMap, StatusCode};
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

use super::https;
use crate::meter::counts::to_f64;
use crate::wire::SERVER_NAME;

/// How long a node may cache the application's answer about a session. The manual's auth route uses the same value.
const CLAIMS_LIFE_SECONDS: i64 = 300;

/// With [`Condition::SomeCallsSlow`], one call in this many is slow.
const CALLS_PER_SLOW_CALL: usize = 50;

/// A slow call takes this much longer, so a node stops waiting for it.
const SLOW_CALL_DELAY: Duration = Duration::from_millis(3_500);

#[derive(Debug)]
pub(crate) struct Application {
    pub(crate) url: String,
    queue: Arc<Mutex<Queue>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Capacity {
    pub(crate) workers: usize,
    /// The average time for which a call occupies a worker.
    pub(crate) call_seconds: f64,
    /// The share by which a call's time may differ from the average, in either direction.
    pub(crate) spread: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Usage {
    pub(crate) calls: usize,
    /// The longest response time, which the application's own pages would also have had.
    pub(crate) longest_response_seconds: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    Healthy,
    /// The application is down, and its proxy answers 502.
    Down,
    SomeCallsSlow,
}

#[derive(Debug)]
struct Queue {
    capacity: Capacity,
    condition: Condition,
    /// When each worker will have finished its calls.
    busy_until: Vec<Instant>,
    usage: Usage,
    /// The signed-in users whom the application has identified.
    identified: HashSet<String>,
}

impl Application {
    /// Starts the application on `runtime`, where it serves until that runtime ends. With TLS, it keeps no connection open.
    pub(crate) async fn start(capacity: Capacity, has_tls: bool, runtime: &Handle) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let queue = Arc::new(Mutex::new(Queue::new(capacity, Instant::now())));
        let router = Router::new().route("/auth", get(identify)).with_state(Arc::clone(&queue));

        let url = if has_tls {
            runtime.spawn(https::serve(listener, router)?);
            format!("https://{SERVER_NAME}:{}/auth", address.port())
        } else {
            runtime.spawn(axum::serve(listener, router).into_future());
            format!("http://{address}/auth")
        };
        Ok(Self { url, queue })
    }

    pub(crate) fn set_condition(&self, condition: Condition) {
        self.queue.lock().condition = condition;
    }

    pub(crate) fn usage(&self) -> Usage {
        self.queue.lock().usage
    }

    /// How many different sessions the application has checked.
    pub(crate) fn checked_sessions(&self) -> usize {
        self.queue.lock().identified.len()
    }
}

impl Capacity {
    /// An application whose calls all take the same time.
    pub(crate) fn constant(workers: usize, call_seconds: f64) -> Self {
        Self { workers, call_seconds, spread: 0.0 }
    }

    /// The time that the application needs to check each user once.
    pub(crate) fn minimum_seconds(self, users: usize) -> f64 {
        to_f64(users.div_ceil(self.workers) as u64) * self.call_seconds
    }

    /// The time of a call, from the shortest at a `quantile` of 0 to the longest at 1.
    fn call_time(self, quantile: f64) -> Duration {
        Duration::from_secs_f64(self.call_seconds * (1.0 + self.spread * (2.0 * quantile - 1.0)))
    }
}

impl fmt::Display for Capacity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [shortest, longest] = [0.0, 1.0].map(|quantile| self.call_time(quantile).as_millis());
        write!(f, "{} workers and calls of {shortest} to {longest} ms", self.workers)
    }
}

impl Queue {
    fn new(capacity: Capacity, now: Instant) -> Self {
        Self {
            capacity,
            condition: Condition::Healthy,
            busy_until: vec![now; capacity.workers],
            usage: Usage::default(),
            identified: HashSet::new(),
        }
    }

    /// Gives a call to the worker that is free first, and returns when it will be answered. Returns `None` while the
    /// application is down.
    fn push(&mut self, now: Instant) -> Option<Instant> {
        let number = self.usage.calls;
        self.usage.calls += 1;
        let delay = match self.condition {
            Condition::Down => return None,
            Condition::SomeCallsSlow if number.is_multiple_of(CALLS_PER_SLOW_CALL) => SLOW_CALL_DELAY,
            Condition::SomeCallsSlow | Condition::Healthy => Duration::ZERO,
        };

        let done = self.busy_until.iter_mut().min().expect("there is a worker");
        *done = now.max(*done) + self.capacity.call_time(fastrand::f64()) + delay;
        self.usage.longest_response_seconds = self.usage.longest_response_seconds.max((*done - now).as_secs_f64());
        Some(*done)
    }
}

async fn identify(State(queue): State<Arc<Mutex<Queue>>>, headers: HeaderMap) -> Result<String, StatusCode> {
    let done = queue.lock().push(Instant::now()).ok_or(StatusCode::BAD_GATEWAY)?;
    sleep_until(done).await;

    let user = headers.get(COOKIE).and_then(|cookie| cookie.to_str().ok()?.strip_prefix("session="));
    let user = user.ok_or(StatusCode::UNAUTHORIZED)?;
    queue.lock().identified.insert(user.to_owned());

    let expiry = Timestamp::now().as_second() + CLAIMS_LIFE_SECONDS;
    Ok(json!({ "sub": user, "exp": expiry, "repl": { "subscribe": ["user:*", "group:*"] } }).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_to_the_simulated_app_queue_for_a_worker_and_idle_time_allows_no_burst() {
        let capacity = Capacity::constant(2, 1.0);
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut queue = Queue::new(capacity, start);
        assert_eq!([0, 0, 0, 0, 0, 10].map(|arrival| queue.push(at(arrival))), [1, 1, 2, 2, 3, 11].map(at).map(Some));
        assert_eq!(queue.usage, Usage { calls: 6, longest_response_seconds: 3.0 });
        assert_eq!(capacity.minimum_seconds(5), 3.0);
    }
}
