//! Detects a client that has gone without closing its connection, by sending it pings.

use std::task::{Context, Waker};
use std::time::Duration;

use h2::{Ping, PingPong};
use tokio::time::Instant;

use crate::http::server::connection_state::ConnectionState;

/// The longest interval between two pings, and the timeout for the answer to each.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(20);

/// This long after the last ping, the next ping is sent early along with any other write. The value is just below the
/// default `--keep-alive`, so that a ping shares a write with an idle stream's heartbeat.
const EARLY_PING_AFTER: Duration = Duration::from_secs(14);

pub(super) struct KeepAlive {
    pings: PingPong,
    last_ping: Instant,
}

impl KeepAlive {
    pub(super) fn new(pings: PingPong) -> Self {
        Self { pings, last_ping: Instant::now() }
    }

    /// Queues a ping if one is due. Returns when to call it again, or `None` if the client has timed out.
    pub(super) fn check(&mut self, state: &ConnectionState) -> Option<Instant> {
        let is_alive = self.last_ping.elapsed() < PING_INTERVAL || self.ping_if_answered(state);
        is_alive.then(|| self.last_ping + PING_INTERVAL)
    }

    /// Queues a ping if one will soon be due. Call it before a write.
    pub(super) fn ping_early_if_nearly_due(&mut self, state: &ConnectionState) {
        if self.last_ping.elapsed() >= EARLY_PING_AFTER {
            self.ping_if_answered(state);
        }
    }

    /// Queues a ping if the client has answered the last one, and returns whether it has. Any bytes count as an answer,
    /// since the pong itself may wait behind a slow upload.
    fn ping_if_answered(&mut self, state: &ConnectionState) -> bool {
        let has_answered = state.take_has_read();
        if has_answered {
            // `h2` sends a ping only once the answer to the last one was taken.
            let _ = self.pings.poll_pong(&mut Context::from_waker(Waker::noop()));
            let _ = self.pings.send_ping(Ping::opaque());
            self.last_ping = Instant::now();
        }
        has_answered
    }
}
