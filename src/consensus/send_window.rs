//! Flow control for requests between nodes: decides when the next one may be sent while earlier ones are unanswered.
//!
//! A small, fixed window makes batches grow under load, which saves CPU time. Between regions, it would also make each
//! request wait for an earlier one's round trip. Further requests are therefore *pipelined* for as long as the network
//! latency explains why the oldest one is unanswered. Once that response is overdue, the receiver is busy or
//! unreachable, and more requests would only pile up.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Nothing is pipelined while this much is in flight. It is enough for 35 MB/s at a round trip of 60 ms.
const PIPELINED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The number of paced requests in the time that the network needs for one. At most 48 are thus sent before the first
/// is overdue, which is fewer than the 64 requests of a connection that a node handles concurrently.
const PACED_REQUESTS_PER_LATENCY: u32 = 32;

/// The resolution of tokio's timers. It exceeds the latency of a local network, where no batch is thus pipelined.
const PACING_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// How closely pipelined requests may follow each other.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pacing {
    /// The requests are spread evenly, so that each can batch the work that has arrived since the previous one.
    Even,
    /// The requests are sent at once, because an earlier stage has batched them.
    Immediate,
}

/// Tracks the unanswered requests of one sender.
#[derive(Debug)]
pub(crate) struct SendWindow {
    /// The number of requests that may be in flight on any network.
    base_size: usize,
    pacing: Pacing,
    next_id: u64,
    in_flight: watch::Sender<BTreeMap<u64, SentRequest>>,
}

#[derive(Debug)]
struct SentRequest {
    sent_at: Instant,
    bytes: usize,
}

/// Counts a request as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard {
    id: u64,
    in_flight: watch::Sender<BTreeMap<u64, SentRequest>>,
}

impl SendWindow {
    pub(crate) fn new(base_size: usize, pacing: Pacing) -> Self {
        Self { base_size, pacing, next_id: 0, in_flight: watch::Sender::default() }
    }

    /// Waits until another request may be sent. `latency` is the time that the network adds to each request.
    pub(crate) async fn ready(&self, latency: Duration) {
        let mut responses = self.in_flight.subscribe();
        loop {
            let now = Instant::now();
            let send_at = self.next_send_time(&responses.borrow_and_update(), latency, now);
            match send_at {
                Some(send_at) if send_at <= now => return,
                Some(send_at) => _ = timeout_at(send_at, responses.changed()).await,
                None => _ = responses.changed().await,
            }
        }
    }

    /// Records that a request is being sent.
    pub(crate) fn record_send(&mut self, bytes: usize) -> InFlightGuard {
        let id = self.next_id;
        self.next_id += 1;
        self.in_flight.send_modify(|requests| _ = requests.insert(id, SentRequest { sent_at: Instant::now(), bytes }));
        InFlightGuard { id, in_flight: self.in_flight.clone() }
    }

    /// When the next request may be sent, or `None` if it must wait for a response.
    fn next_send_time(
        &self,
        in_flight: &BTreeMap<u64, SentRequest>,
        latency: Duration,
        now: Instant,
    ) -> Option<Instant> {
        if in_flight.len() < self.base_size {
            return Some(now);
        }
        if in_flight.values().map(|request| request.bytes).sum::<usize>() >= PIPELINED_BYTES_MAX {
            return None;
        }

        let (_, oldest) = in_flight.first_key_value()?;
        let (_, newest) = in_flight.last_key_value()?;
        let send_at = match self.pacing {
            Pacing::Even => now.max(newest.sent_at + PACING_INTERVAL_MIN.max(latency / PACED_REQUESTS_PER_LATENCY)),
            Pacing::Immediate => now,
        };

        // The extra half allows for jitter, and for the receiver's flush.
        let overdue_at = oldest.sent_at + latency * 3 / 2;
        (send_at < overdue_at).then_some(send_at)
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.in_flight.send_modify(|requests| _ = requests.remove(&self.id));
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::{advance, sleep, timeout};

    use super::*;

    const DISTANT: Duration = Duration::from_millis(64);

    /// The number of requests that are sent to a receiver that never responds.
    async fn count_unanswered(latency: Duration, bytes: usize) -> usize {
        let mut window = SendWindow::new(2, Pacing::Even);
        let mut sent = Vec::new();
        while timeout(Duration::from_secs(60), window.ready(latency)).await.is_ok() {
            sent.push(window.record_send(bytes));
        }
        sent.len()
    }

    #[tokio::test(start_paused = true)]
    async fn no_batch_is_pipelined_on_a_local_network() {
        assert_eq!(count_unanswered(Duration::from_micros(500), 100).await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn unanswered_requests_are_bounded_in_number_and_size() {
        assert_eq!(count_unanswered(DISTANT, 100).await, 49);
        assert_eq!(count_unanswered(DISTANT * 10, 100).await, 49);
        assert_eq!(count_unanswered(DISTANT, PIPELINED_BYTES_MAX / 4).await, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn steady_requests_to_a_distant_node_never_wait_for_the_send_window() {
        let mut window = SendWindow::new(2, Pacing::Even);
        for _ in 0..100 {
            assert_eq!(window.ready(DISTANT).now_or_never(), Some(()));
            let guard = window.record_send(100);
            tokio::spawn(sleep(DISTANT).map(|()| drop(guard)));
            sleep(Duration::from_millis(2)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_overdue_response_stops_the_pipeline_until_it_arrives() {
        let mut window = SendWindow::new(1, Pacing::Immediate);
        let first = window.record_send(100);
        advance(DISTANT).await;
        let _second = window.record_send(100);
        assert_eq!(window.ready(DISTANT).now_or_never(), Some(()));

        advance(DISTANT / 2).await;
        let mut ready = Box::pin(window.ready(DISTANT));
        assert_eq!(ready.as_mut().now_or_never(), None);
        drop(first);
        assert_eq!(ready.now_or_never(), Some(()));
    }
}
