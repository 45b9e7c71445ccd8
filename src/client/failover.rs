//! Failover between servers: how long to wait between attempts, and when to give up.

use std::time::Duration;

use reqwest::RequestBuilder;
use tokio::time::{Instant, timeout_at};

use super::attempts::Attempts;
use super::policy::{Decision, RequestKind};
use super::stream::Stream;
use super::{Client, ClientError, Idempotent};
use crate::backoff::Backoff;

/// Limits of the pause after all servers have failed: random, with an upper bound that doubles each time.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(2) };

/// Exponential backoff with jitter, but only after all servers have failed.
#[derive(Debug, Default)]
pub(super) struct FailoverBackoff {
    failures: usize,
}

impl FailoverBackoff {
    /// The pause after another failure, with this number of servers.
    pub(super) fn pause(&mut self, servers: usize) -> Duration {
        self.failures += 1;
        if !self.failures.is_multiple_of(servers) {
            return Duration::ZERO;
        }
        BACKOFF.delay(self.failures / servers - 1).mul_f64(fastrand::f64())
    }

    pub(super) fn all_failed(&self, servers: usize) -> bool {
        self.failures >= servers
    }
}

/// The retry state of a stream. Without a retry timeout, each server is tried once for the first connection, and reconnecting has
/// no time limit.
#[derive(Debug)]
pub(super) struct Failover<'a> {
    attempts: Attempts<'a>,
    /// When the current series of attempts began.
    since: Option<Instant>,
    backoff: FailoverBackoff,
    /// Whether the stream, or a test request after a failed attempt, has ever reached a node.
    has_connected: bool,
}

impl<'a> Failover<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self { attempts: Attempts::new(client), since: None, backoff: FailoverBackoff::default(), has_connected: false }
    }

    /// Connects to the current server, within the time limit.
    pub(super) async fn open(
        &mut self,
        route: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Stream, ClientError> {
        let limit = self.deadline().zip(self.attempts.client.retry_timeout);
        let stream = Stream::open(&mut self.attempts, route, customize);
        let Some((deadline, retry_timeout)) = limit else { return stream.await };
        timeout_at(deadline, stream).await.unwrap_or(Err(ClientError::Timeout(retry_timeout)))
    }

    /// Resets the backoff and the time limit after a successful connection.
    pub(super) fn connected(&mut self) {
        *self = Self { has_connected: true, ..Self::new(self.attempts.client) };
    }

    /// Chooses the next server after a failed attempt or a lost connection, which has no error if the stream ended normally. Returns
    /// the pause before the next attempt, and the error. `retry` is the pause that the stream has asked for.
    ///
    /// # Errors
    /// The error is final, no server is left to try, or the pause would last until the deadline.
    pub(super) async fn failed(
        &mut self,
        retry: Option<Duration>,
        error: Option<ClientError>,
    ) -> Result<(Duration, Option<ClientError>), ClientError> {
        let client = self.attempts.client;
        let deadline = self.deadline();
        let decision = match &error {
            Some(error) => self.attempts.decide(error, RequestKind::Unit(Idempotent::YES), deadline).await,
            None => Decision::Retry { failover: true, wait: Duration::ZERO },
        };

        // `was_rejected` means that a proxy refused the stream, but a test request to the same address reached a node.
        // The address is therefore right, which counts as having connected.
        let was_rejected = self.attempts.was_rejected();
        self.has_connected |= was_rejected;
        let keeps_server =
            matches!(decision, Decision::Retry { failover: false, .. }) && self.has_connected && !was_rejected;
        let servers = if keeps_server { 1 } else { client.next_server() };

        let mut pause = self.backoff.pause(servers);
        let time_left = deadline.map_or(Duration::MAX, |deadline| deadline.duration_since(Instant::now()));
        let gives_up = match decision {
            Decision::Retry { wait, .. } => {
                if !pause.is_zero() {
                    // A long `Retry-After` must leave time for another attempt.
                    pause = retry.unwrap_or(pause).max(wait.min(time_left / 2));
                }
                deadline.is_none() && !self.has_connected && self.backoff.all_failed(servers)
            }
            Decision::WrongAddress => self.backoff.all_failed(servers),
            Decision::Split | Decision::Fail => true,
        };

        match (error, client.retry_timeout) {
            (Some(error), _) if gives_up || pause >= time_left => Err(error),
            (None, Some(retry_timeout)) if pause >= time_left => Err(ClientError::Timeout(retry_timeout)),
            (error, _) => Ok((pause, error)),
        }
    }

    /// The deadline of the current series of attempts, if there is a retry timeout. The first call starts the clock.
    fn deadline(&mut self) -> Option<Instant> {
        let since = *self.since.get_or_insert_with(Instant::now);
        Some(since + self.attempts.client.retry_timeout?)
    }
}
