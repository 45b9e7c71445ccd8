//! What the users of a crowd have experienced, in total.

use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use crate::meter::histogram::{Latencies, Summary};

/// The longest wait that is recorded exactly. Longer ones are recorded as this value.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// A message that takes longer than this is late.
const LATE_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Tally {
    /// The users who have arrived, and have neither left nor given up.
    pub(crate) present: usize,
    /// The users who have no live stream. During a recheck, a user counts only once an attempt has failed.
    pub(crate) waiting: usize,
    /// The users who have had a live stream.
    pub(crate) served: usize,
    /// For each address, the number of streams that have caught up and have not begun to move.
    pub(crate) live: Vec<usize>,
    pub(crate) attempts: Attempts,
    /// The pages whose `EventSource` has given up.
    pub(crate) closed_for_good: u64,
    /// The number of `repl.gap` events. Each is a bug, unless a user waits for longer than a topic retains its
    /// messages.
    pub(crate) gaps: u64,
    /// The number of messages whose id was not after the stream's cursor.
    pub(super) behind_cursor: u64,
    /// The times from when a message was due until a user received it. What precedes a user's first stream is left out.
    pub(crate) delivery: Latencies,
    /// How long users have waited for a stream since `returns_since`.
    pub(crate) returns: Latencies,
    returns_since: Instant,
    /// When the run stopped waiting for users to return.
    pub(crate) returns_until: Option<Instant>,
    pub(crate) to_connected: Timeliness,
    /// The latencies of the deliveries that `to_connected` counts.
    pub(crate) delivery_to_connected: Latencies,
}

/// The deliveries that were due while some users were returning, to users who were connected at that moment.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Timeliness {
    pub(crate) delivered: u64,
    pub(crate) late: u64,
}

/// How many requests for a stream were sent, and how they have ended.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Attempts {
    pub(crate) sent: u64,
    /// The requests that the node ended before the first event, or answered with a status other than 200.
    pub(crate) refused: u64,
    /// The requests that got no response, or whose heartbeats stopped.
    pub(crate) timed_out: u64,
    /// How often a connected user had to wait for another stream.
    pub(crate) interrupted: u64,
}

impl Tally {
    pub(super) fn new(addresses: usize) -> Self {
        Self {
            present: 0,
            waiting: 0,
            served: 0,
            live: vec![0; addresses],
            attempts: Attempts::default(),
            closed_for_good: 0,
            gaps: 0,
            behind_cursor: 0,
            delivery: Latencies::up_to(WAIT_MAX),
            returns: Latencies::up_to(WAIT_MAX),
            returns_since: Instant::now(),
            returns_until: None,
            to_connected: Timeliness::default(),
            delivery_to_connected: Latencies::up_to(WAIT_MAX),
        }
    }

    /// Forgets earlier returns. The users who are already waiting are timed from `now`.
    pub(crate) fn time_returns_from(&mut self, now: Instant) {
        self.returns = Latencies::up_to(WAIT_MAX);
        self.returns_since = now;
        self.to_connected = Timeliness::default();
        self.delivery_to_connected = Latencies::up_to(WAIT_MAX);
    }

    /// Like `returns`, but includes the users who are still waiting, as if they had waited since `returns_since`.
    pub(crate) fn waits(&self) -> Summary {
        let mut waits = self.returns.clone();
        let waited_us = u64::try_from(self.returns_since.elapsed().as_micros()).unwrap_or(u64::MAX);
        for _ in 0..self.waiting {
            waits.record(waited_us);
        }
        waits.summary()
    }

    /// Records a message for a user who was connected when it was due.
    pub(super) fn record_timeliness(&mut self, due: Instant) {
        if due >= self.returns_since && self.returns_until.is_none_or(|until| due < until) {
            let latency = due.elapsed();
            self.delivery_to_connected.record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
            self.to_connected.delivered += 1;
            if latency > LATE_AFTER {
                self.to_connected.late += 1;
            }
        }
    }

    pub(super) fn record_return(&mut self, waiting_since: Instant) {
        let waited = waiting_since.max(self.returns_since).elapsed();
        self.returns.record(u64::try_from(waited.as_micros()).unwrap_or(u64::MAX));
        self.waiting -= 1;
    }

    pub(super) fn live_on(&mut self, node: usize) -> &mut usize {
        self.live.get_mut(node).expect("each address has a count")
    }
}

impl Attempts {
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            sent: self.sent - before.sent,
            refused: self.refused - before.refused,
            timed_out: self.timed_out - before.timed_out,
            interrupted: self.interrupted - before.interrupted,
        }
    }
}
