//! Failover between servers: how long to wait between attempts, and when to give up.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{ClientError, Idempotent};

/// Limits of the pause after all servers have failed: random, with an upper bound that doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Exponential backoff with jitter, but only after all servers have failed.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: usize,
}

impl Backoff {
    /// The pause after another failure, with this number of servers.
    pub(super) fn pause(&mut self, servers: usize) -> Duration {
        self.failures += 1;
        if !self.failures.is_multiple_of(servers) {
            return Duration::ZERO;
        }
        let doublings = u32::try_from(self.failures / servers - 1).unwrap_or(u32::MAX);
        let ceiling = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(doublings)).min(PAUSE_MAX);
        ceiling.mul_f64(fastrand::f64())
    }

    pub(super) fn all_failed(&self, servers: usize) -> bool {
        self.failures >= servers
    }
}

/// The retry state of a stream, for the first connection and for reconnects.
#[derive(Debug)]
pub(super) struct Failover {
    /// If unset, each server is tried once for the first connection, and reconnecting has no time limit.
    retry_timeout: Option<Duration>,
    /// When the current series of attempts began.
    since: Option<Instant>,
    backoff: Backoff,
    /// Whether there has been a connection.
    has_connected: bool,
}

impl Failover {
    pub(super) fn new(retry_timeout: Option<Duration>) -> Self {
        Self { retry_timeout, since: None, backoff: Backoff::default(), has_connected: false }
    }

    /// Applies the time limit to an attempt.
    pub(super) async fn attempt<T>(
        &mut self,
        request: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let since = self.since();
        let Some(retry_timeout) = self.retry_timeout else { return request.await };
        timeout_at(since + retry_timeout, request).await.unwrap_or(Err(ClientError::Timeout(retry_timeout)))
    }

    /// Resets the backoff and the time limit after a successful connection.
    pub(super) fn connected(&mut self) {
        *self = Self { has_connected: true, ..Self::new(self.retry_timeout) };
    }

    /// Registers a failed attempt or a lost connection, which has no error if the stream ended normally. Returns the pause
    /// before the next attempt, and the error. `retry` is the pause that the server asks for.
    ///
    /// # Errors
    /// It is time to give up.
    pub(super) fn failed(
        &mut self,
        servers: usize,
        retry: Option<Duration>,
        error: Option<ClientError>,
    ) -> Result<(Duration, Option<ClientError>), ClientError> {
        let since = self.since();
        let pause = self.backoff.pause(servers);
        let pause = retry.filter(|_| !pause.is_zero()).unwrap_or(pause);
        let is_exhausted = match self.retry_timeout {
            Some(retry_timeout) => since.elapsed() + pause >= retry_timeout,
            None => !self.has_connected && self.backoff.all_failed(servers),
        };
        let may_be_right_address = self.has_connected || !self.backoff.all_failed(servers);
        let may_pass =
            |error: &ClientError| error.is_temporary(Idempotent::YES) || error.is_foreign() && may_be_right_address;
        match (error, self.retry_timeout) {
            (Some(error), _) if is_exhausted || !may_pass(&error) => Err(error),
            (None, Some(retry_timeout)) if is_exhausted => Err(ClientError::Timeout(retry_timeout)),
            (error, _) => Ok((pause, error)),
        }
    }

    fn since(&mut self) -> Instant {
        *self.since.get_or_insert_with(Instant::now)
    }
}
