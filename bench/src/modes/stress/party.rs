//! Users whose experience is reported together. Each has an `EventSource`.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

use super::measurement::Experience;
use crate::load::crowd::{Arrival, Behaviour, Credentials, Crowd, Percent, Protocol, Route, Topics};

pub(super) struct Party {
    pub(super) crowd: Arc<Crowd>,
    users: Range<usize>,
    threads: Handle,
}

impl Party {
    pub(super) fn new(
        users: Range<usize>,
        credentials: Credentials,
        topics: Topics,
        route: Route,
        threads: &Handle,
    ) -> Result<Self> {
        let behaviour = Behaviour {
            protocol: Protocol::Repl,
            // An `EventSource` doesn't watch for heartbeats.
            keep_alive: Duration::ZERO,
            credentials,
            has_own_connections: matches!(route, Route::Nodes(_)),
            event_sources: Percent(100),
            leavers: Percent(0),
        };
        let crowd = Arc::new(Crowd::new(topics, route, behaviour)?);
        crowd.start_throttle(threads);
        Ok(Self { crowd, users, threads: threads.clone() })
    }

    pub(super) fn size(&self) -> usize {
        self.users.len()
    }

    /// Starts a limited number of users at a time, so that they don't overload the node.
    pub(super) async fn arrive_early(&self) -> Result<()> {
        self.crowd.arrive(self.users.clone(), Arrival::Early, &self.threads).await
    }

    /// Starts the users at even intervals, and doesn't wait for their streams.
    pub(super) async fn arrive_within(&self, duration: Duration) -> Result<()> {
        self.restart_waits();
        let mut due = Instant::now();
        for user in self.users.clone() {
            // Even a timer that is already due can take a millisecond.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            self.crowd.arrive(user..user + 1, Arrival::WithoutHistory, &self.threads).await?;
            due += duration / u32::try_from(self.size())?;
        }
        Ok(())
    }

    /// How many of the users have had a stream.
    pub(super) fn served(&self) -> usize {
        self.crowd.tally().served
    }

    /// Whether all users have had a stream.
    pub(super) fn has_arrived(&self) -> bool {
        self.served() >= self.size()
    }

    /// Whether nobody is waiting for a stream.
    pub(super) fn is_served(&self) -> bool {
        self.crowd.tally().waiting == 0
    }

    /// Leaves the time until now out of the users' waits.
    pub(super) fn restart_waits(&self) {
        self.crowd.tally().time_returns_from(Instant::now());
    }

    pub(super) fn experience(&self) -> Experience {
        let tally = self.crowd.tally();
        Experience {
            waits: tally.waits(),
            without_stream: tally.waiting as u64 + tally.closed_for_good,
            attempts: tally.attempts,
            delivery: tally.delivery.summary(),
        }
    }
}
