//! The timing of one request: how long it pauses between attempts, and when it gives up.

use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use super::attempts::Attempts;
use super::failover::FailoverBackoff;
use super::policy::{Decision, RequestKind};
use super::{Client, ClientError, DEFAULT_RETRY_TIMEOUT};

/// How long a request is retried before the client's `on_retry` callback reports the retries.
const REPORT_RETRY_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Retry<'a> {
    attempts: Attempts<'a>,
    begun: Instant,
    deadline: Instant,
    backoff: FailoverBackoff,
    /// The error to return if the request gives up.
    last_error: Option<ClientError>,
    /// Whether an attempt may have been executed.
    is_in_doubt: bool,
    has_reported: bool,
}

impl<'a> Retry<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        let begun = Instant::now();
        Self {
            attempts: Attempts::new(client),
            begun,
            deadline: begun + client.retry_timeout.unwrap_or(DEFAULT_RETRY_TIMEOUT),
            backoff: FailoverBackoff::default(),
            last_error: None,
            is_in_doubt: false,
            has_reported: false,
        }
    }

    /// As [`Attempts::fetch`]. The deadline interrupts the attempt only if the user has set a retry timeout.
    pub(super) async fn attempt<T>(
        &mut self,
        method: Method,
        route: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
        parse: impl Fn(Value) -> Option<T>,
    ) -> Result<T, ClientError> {
        let client = self.attempts.client;
        let response = self.attempts.fetch(method, route, customize, parse);
        let Some(retry_timeout) = client.retry_timeout else { return response.await };
        let response = timeout_at(self.deadline, response).await;
        response.unwrap_or_else(|_| Err(self.last_error.take().unwrap_or(ClientError::Timeout(retry_timeout))))
    }

    /// Decides what follows a failed attempt.
    pub(super) async fn decide(&mut self, error: &ClientError, kind: RequestKind) -> Decision {
        self.attempts.decide(error, kind, Some(self.deadline)).await
    }

    /// Chooses the server of the next attempt, and waits until that is due.
    ///
    /// # Errors
    /// The error is final, the address seems to be wrong, or the pause would last until the deadline.
    pub(super) async fn pause(&mut self, error: ClientError, decision: Decision) -> Result<(), ClientError> {
        let client = self.attempts.client;
        let (switches_server, wait) = match decision {
            Decision::Retry { failover, wait } => (failover || self.attempts.was_rejected(), wait),
            Decision::WrongAddress => (true, Duration::ZERO),
            Decision::Split | Decision::Fail => return Err(error),
        };
        let servers = if switches_server { client.next_server() } else { 1 };
        let pause = self.backoff.pause(servers).max(wait);

        // If an earlier attempt may have been stored, keep its error instead of a rate-limit error, which would tell
        // the caller that nothing was stored. This also keeps the deadline from being extended below, possibly until
        // the attempt's idempotency keys have expired.
        let error = match self.last_error.take() {
            Some(earlier) if self.is_in_doubt && error.is_publish_rate() => earlier,
            _ => error,
        };
        self.is_in_doubt |= !error.was_not_executed();
        if client.retry_timeout.is_none() && error.is_publish_rate() {
            self.deadline += pause;
        }

        // If no node has ever responded, a wrong address or a missing broker is more likely than a restart of all nodes.
        let is_wrong_address = match client.contact() {
            _ if decision == Decision::WrongAddress => true,
            _ if client.retry_timeout.is_some() => false,
            Contact::None => error.is_connect_error(),
            Contact::Server => error.is_other_site(),
            Contact::Node => false,
        };
        let has_no_server_left = is_wrong_address && self.backoff.all_failed(servers);
        let is_out_of_time = Instant::now() + pause >= self.deadline;
        if has_no_server_left || is_out_of_time {
            return Err(error);
        }

        if !self.has_reported && self.begun.elapsed().max(pause) > REPORT_RETRY_AFTER {
            self.has_reported = true;
            (client.on_retry)(&error);
        }
        self.last_error = Some(error);
        sleep(pause).await;
        Ok(())
    }
}

/// Who has responded to a client so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Contact {
    None,
    /// An HTTP server has responded, but it may not be a node.
    Server,
    /// A node has responded, so the address is right.
    Node,
}
