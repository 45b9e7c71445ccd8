//! The attempts of one request or stream: sends them, and gathers the facts that the retry policy needs.

use std::time::Duration;

use reqwest::header::{AUTHORIZATION, CACHE_CONTROL};
use reqwest::{Body, Method, RequestBuilder, Response, StatusCode};
use serde_json::Value;
use tokio::time::{Instant, timeout, timeout_at};

use super::policy::{Decision, RequestKind, Situation, decide};
use super::response::{has_broker_type, read, read_object};
use super::retry::Contact;
use super::{CONNECT_TIMEOUT, Client, ClientError, SILENCE_MAX, SLOWEST_BYTES_PER_SECOND, Server};
use crate::dns::{LOOKUP_TIMEOUT, retry_while_resolving};
use crate::proxy;

/// The longest URL that the `http` crate can represent. Nodes have the same limit.
const URL_BYTES_MAX: usize = 65_534;

#[derive(Debug)]
pub(super) struct Attempts<'a> {
    pub(super) client: &'a Client,
    /// Where the latest attempt went. Other requests may have changed the client's server since then.
    server: Option<Server>,
    request_bytes: usize,
    /// How many attempts got no response in time.
    timeouts: u32,
    /// How many attempts in a row got no response.
    unanswered: usize,
    /// The server of each attempt that a proxy or firewall rejected, although a test request (`probe`) to the same
    /// server reached the broker.
    rejections: Vec<Server>,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self { client, server: None, request_bytes: 0, timeouts: 0, unanswered: 0, rejections: Vec::new() }
    }

    /// The server of the latest attempt.
    pub(super) fn server(&self) -> Server {
        self.server.clone().unwrap_or_else(|| self.client.server())
    }

    /// Makes an attempt, and reads its response. `parse` returns `None` if the JSON lacks the form that a node sends.
    pub(super) async fn fetch<T>(
        &mut self,
        method: Method,
        route: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
        parse: impl Fn(Value) -> Option<T>,
    ) -> Result<T, ClientError> {
        let response = self.send(method, route, customize).await?;
        let json = read(&self.server(), response).await?;
        let parsed = parse(json).ok_or_else(|| ClientError::Garbled(self.server()))?;
        self.client.had_contact(Contact::Node);
        Ok(parsed)
    }

    /// Makes an attempt at the client's current server, and waits for the head of its response.
    pub(super) async fn send(
        &mut self,
        method: Method,
        route: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Response, ClientError> {
        let server = self.server.insert(self.client.server()).clone();
        let transport_error = |source| ClientError::unanswered(&server, source);
        let request = customize(self.request(method, route)).build().map_err(transport_error)?;

        let url_bytes = request.url().as_str().len();
        if url_bytes > URL_BYTES_MAX {
            let detail = "The URL is longer than 64 KiB. Use fewer or shorter names, or a pattern.";
            return Err(ClientError::local(StatusCode::URI_TOO_LONG, "url-too-long", detail));
        }
        let body_bytes = request.body().and_then(Body::as_bytes).map_or(0, <[u8]>::len);
        self.request_bytes = url_bytes + body_bytes;

        let wait = response_timeout(body_bytes, self.timeouts);
        let attempt = || {
            let sending = self.client.http.execute(request.try_clone().expect("no request has a streamed body"));
            async { timeout(wait, sending).await.map_err(|_| ClientError::Timeout(wait))?.map_err(transport_error) }
        };
        let lookup_wait = self.lookup_wait();
        self.unanswered += 1;
        let response = retry_while_resolving(lookup_wait, attempt).await?;
        self.unanswered = 0;

        self.client.had_contact(Contact::Server);
        Ok(response)
    }

    /// How long the next attempt waits for DNS. A name that hangs must not hold up the failover, so the wait is short
    /// until all other servers have been tried.
    fn lookup_wait(&self) -> Duration {
        if self.unanswered + 1 < self.client.servers.lock().len() { CONNECT_TIMEOUT } else { LOOKUP_TIMEOUT }
    }

    /// Decides what to do after the latest attempt has failed. It may send test requests (`probe`) until `deadline`, to
    /// find out whether the broker can be reached at all.
    pub(super) async fn decide(
        &mut self,
        error: &ClientError,
        kind: RequestKind,
        deadline: Option<Instant>,
    ) -> Decision {
        if matches!(error, ClientError::Timeout(_)) {
            self.timeouts += 1;
        }

        let mut situation = Situation {
            kind,
            request_bytes: self.request_bytes,
            has_met_broker: self.client.contact() == Contact::Node,
            probes: Vec::new(),
            rejections: self.rejections.len(),
        };
        let decision = loop {
            if let Some(decision) = decide(error, &situation) {
                break decision;
            }
            let limit = Instant::now() + SILENCE_MAX;
            let probe = timeout_at(deadline.unwrap_or(limit).min(limit), self.probe());
            situation.probes.push(probe.await.unwrap_or(false));
        };

        let is_confirmed = situation.probes.last() == Some(&true);
        let is_error_from_node = error.status().is_some() && !error.is_foreign();
        if is_confirmed || is_error_from_node {
            self.client.had_contact(Contact::Node);
        }

        let server = self.server();
        let counts_as_rejection =
            is_confirmed && decision != Decision::Split && error.status() != Some(StatusCode::UNAUTHORIZED);
        if counts_as_rejection {
            self.rejections.push(server);
        } else {
            self.rejections.retain(|other| *other != server);
        }
        decision
    }

    /// Whether the latest attempt was rejected although a probe got through, as happens behind a firewall. The request
    /// may still succeed at another server.
    pub(super) fn was_rejected(&self) -> bool {
        self.rejections.contains(&self.server())
    }

    /// Whether another request with the same credentials reaches the broker through the same address.
    async fn probe(&self) -> bool {
        let request = self.request(Method::GET, "/cursor").header(CACHE_CONTROL, "no-cache, no-store");
        let Ok(response) = proxy::send(request).await else { return false };
        let is_success = response.status().is_success();
        let Ok(Some(body)) = read_object(&self.server(), response).await else { return false };

        let has_cursor = is_success && body.get("cursor").is_some_and(Value::is_string);
        has_cursor || has_broker_type(&body)
    }

    fn request(&self, method: Method, route: &str) -> RequestBuilder {
        let request = self.client.http.request(method, self.server().url(route));
        match &self.client.token {
            // As bytes, so that the node gets to reject a token that isn't ASCII.
            Some(token) => request.header(AUTHORIZATION, format!("Bearer {token}").into_bytes()),
            None => request,
        }
    }
}

/// How long to wait for the head of a response. A slow upload can't be told from a server that hangs, so each timeout
/// quadruples the wait, up to `SILENCE_MAX` plus the time that the slowest supported link needs for the body.
fn response_timeout(body_bytes: usize, timeouts: u32) -> Duration {
    let upload = Duration::from_secs(u64::try_from(body_bytes / SLOWEST_BYTES_PER_SECOND).unwrap_or(u64::MAX));
    SILENCE_MAX.saturating_mul(4_u32.saturating_pow(timeouts)).min(SILENCE_MAX.saturating_add(upload))
}
