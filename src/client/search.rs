//! The search for a working server: how long to wait between attempts, and when to give up.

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
        let most = PAUSE_MIN.saturating_mul(2_u32.saturating_pow(doublings)).min(PAUSE_MAX);
        most.mul_f64(fastrand::f64())
    }

    pub(super) fn all_failed(&self, servers: usize) -> bool {
        self.failures >= servers
    }
}

/// The search for a server of a stream, at the start and after a connection is lost.
#[derive(Debug)]
pub(super) struct ServerSearch {
    /// The time limit. By default one attempt per server at the start, later none.
    retry_timeout: Option<Duration>,
    /// When the current search began.
    since: Option<Instant>,
    backoff: Backoff,
    /// Whether there has been a connection.
    found: bool,
}

impl ServerSearch {
    pub(super) fn new(retry_timeout: Option<Duration>) -> Self {
        Self { retry_timeout, since: None, backoff: Backoff::default(), found: false }
    }

    /// Applies the time limit to an attempt.
    pub(super) async fn ask<T>(
        &mut self,
        asked: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let since = self.since();
        let Some(retry_timeout) = self.retry_timeout else { return asked.await };
        timeout_at(since + retry_timeout, asked).await.unwrap_or(Err(ClientError::Timeout(retry_timeout)))
    }

    /// Ends the search.
    pub(super) fn found(&mut self) {
        *self = Self { found: true, ..Self::new(self.retry_timeout) };
    }

    /// Registers a failed attempt or a lost connection, which has no error if the stream ended normally. Returns the pause
    /// before the next attempt, and the error. `retry` is the pause that the server asks for.
    ///
    /// # Errors
    /// It is time to give up.
    pub(super) fn lost(
        &mut self,
        servers: usize,
        retry: Option<Duration>,
        error: Option<ClientError>,
    ) -> Result<(Duration, Option<ClientError>), ClientError> {
        let since = self.since();
        let pause = self.backoff.pause(servers);
        let pause = retry.filter(|_| !pause.is_zero()).unwrap_or(pause);
        let is_over = match self.retry_timeout {
            Some(retry_timeout) => since.elapsed() + pause >= retry_timeout,
            None => !self.found && self.backoff.all_failed(servers),
        };
        match (error, self.retry_timeout) {
            (Some(error), _) if is_over || !error.is_temporary(Idempotent::Yes) => Err(error),
            (None, Some(retry_timeout)) if is_over => Err(ClientError::Timeout(retry_timeout)),
            (error, _) => Ok((pause, error)),
        }
    }

    fn since(&mut self) -> Instant {
        *self.since.get_or_insert_with(Instant::now)
    }
}
