//! The attempts of one request: which failures are retried, after what pause, and for how long.

use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use super::failover::Backoff;
use super::{Client, ClientError, DEFAULT_RETRY_TIMEOUT, Idempotent, read};

/// How long a request is retried before that is reported.
const REPORT_RETRY_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Retry<'a> {
    client: &'a Client,
    idempotent: Idempotent,
    begun: Instant,
    deadline: Instant,
    backoff: Backoff,
    /// How many attempts got no response in time.
    timeouts: u32,
    /// The error to give up with.
    last: Option<ClientError>,
    /// Whether an attempt may have been executed.
    is_in_doubt: bool,
    has_reported: bool,
}

impl<'a> Retry<'a> {
    pub(super) fn new(client: &'a Client, idempotent: Idempotent) -> Self {
        let begun = Instant::now();
        Self {
            client,
            idempotent,
            begun,
            deadline: begun + client.retry_timeout.unwrap_or(DEFAULT_RETRY_TIMEOUT),
            backoff: Backoff::default(),
            timeouts: 0,
            last: None,
            is_in_doubt: false,
            has_reported: false,
        }
    }

    /// Sends the request to the current server. Only a retry timeout that the user has chosen cuts it short.
    pub(super) async fn attempt(
        &mut self,
        method: Method,
        route: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Value, ClientError> {
        let Self { client, timeouts, .. } = *self;
        let response =
            async { read(client.server(), client.request_after(timeouts, method, route, customize).await?).await };
        let Some(retry_timeout) = client.retry_timeout else { return response.await };
        let response = timeout_at(self.deadline, response).await;
        response.unwrap_or_else(|_| Err(self.last.take().unwrap_or(ClientError::Timeout(retry_timeout))))
    }

    /// Switches to the next server after a failed attempt, and waits until the next one is due.
    ///
    /// # Errors
    /// It is time to give up.
    pub(super) async fn pause(&mut self, error: ClientError) -> Result<(), ClientError> {
        let client = self.client;
        let is_temporary = error.is_temporary(self.idempotent);
        if !(is_temporary || error.is_foreign() && self.idempotent == Idempotent::YES) {
            return Err(error);
        }
        self.timeouts += u32::from(matches!(error, ClientError::Timeout(_)));
        let servers = client.next_server();
        let pause = self.backoff.pause(servers).max(error.retry_after());
        // If an earlier attempt may have been stored, the caller has to learn that, and its keys may expire meanwhile.
        let last = self.last.take().filter(|_| self.is_in_doubt && error.is_publish_rate()).unwrap_or(error);
        self.is_in_doubt |= !last.is_temporary(Idempotent::NO);
        if client.retry_timeout.is_none() && last.is_publish_rate() {
            self.deadline += pause;
        }
        // More likely the address is wrong, or no broker was started, than that all nodes are restarting.
        let is_wrong_address = match client.contact() {
            Contact::None => client.retry_timeout.is_none() && last.is_connect_error(),
            Contact::Server => !is_temporary,
            Contact::Node => false,
        };
        if is_wrong_address && self.backoff.all_failed(servers) || Instant::now() + pause >= self.deadline {
            return Err(last);
        }
        if !self.has_reported && self.begun.elapsed().max(pause) > REPORT_RETRY_AFTER {
            self.has_reported = true;
            (client.on_retry)(&last);
        }
        self.last = Some(last);
        sleep(pause).await;
        Ok(())
    }
}

/// Who has responded to a client so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Contact {
    None,
    /// Something that speaks HTTP.
    Server,
    /// A node has granted a request, so the address is right.
    Node,
}
