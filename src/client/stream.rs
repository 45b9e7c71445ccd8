//! A connection to an event stream.

use std::time::Duration;

use jiff::Timestamp;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Method, RequestBuilder, Response};
use tokio::time::timeout;

use super::attempts::Attempts;
use super::response::read_error;
use super::retry::Contact;
use super::sse::{Parser, SseEvent};
use super::{ClientError, Server};

const EVENT_STREAM: &str = "text/event-stream";

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) server: Server,
    response: Response,
    parser: Parser,
    /// Whether any bytes of the body have arrived.
    has_begun: bool,
}

impl Stream {
    /// Connects to the current server.
    pub(super) async fn open(
        attempts: &mut Attempts<'_>,
        route: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Self, ClientError> {
        let request = |request: RequestBuilder| customize(request.header(ACCEPT, EVENT_STREAM));
        let response = attempts.send(Method::GET, route, request).await?;
        let server = attempts.server();
        if !response.status().is_success() {
            return Err(read_error(&server, response).await);
        }

        let content_type = response.headers().get(CONTENT_TYPE);
        let is_event_stream = content_type.is_some_and(|kind| kind.as_bytes().starts_with(EVENT_STREAM.as_bytes()));
        if !is_event_stream {
            return Err(ClientError::Garbled(server));
        }

        attempts.client.had_contact(Contact::Node);
        Ok(Self { server, response, parser: Parser::default(), has_begun: false })
    }

    /// Waits for data, and calls `each` with every complete event and the stream's last id. Safe to cancel.
    ///
    /// # Errors
    /// The connection broke, or the stream never began. `None` if it ended normally, or has been silent for too long.
    pub(super) async fn next(
        &mut self,
        idle_timeout: Duration,
        each: impl FnMut(SseEvent, Option<&str>),
    ) -> Result<(), Option<ClientError>> {
        match timeout(idle_timeout, self.response.chunk()).await {
            Ok(Ok(Some(bytes))) => {
                self.has_begun = true;
                let is_valid = self.parser.feed(&bytes, each);
                if is_valid { Ok(()) } else { Err(Some(ClientError::Garbled(self.server.clone()))) }
            }
            Ok(Err(source)) => Err(Some(ClientError::unanswered(&self.server, source))),
            Err(_) if !self.has_begun => Err(Some(ClientError::Timeout(idle_timeout))),
            Ok(Ok(None)) | Err(_) => Err(None),
        }
    }

    /// The cluster time at which the node responded. A gateway may hide the header.
    pub(super) fn cluster_time(&self) -> Option<Timestamp> {
        self.response.headers().get("repl-time")?.to_str().ok()?.parse().ok()
    }

    /// How long to wait before reconnecting, if the stream has set it.
    pub(super) fn retry(&self) -> Option<Duration> {
        self.parser.retry()
    }
}
