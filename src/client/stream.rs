//! A connection to an event stream.

use std::time::Duration;

use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Method, RequestBuilder, Response};
use tokio::time::timeout;

use super::sse::{Parser, SseEvent};
use super::{Client, ClientError, Server, read};

const EVENT_STREAM: &str = "text/event-stream";

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) server: Server,
    response: Response,
    parser: Parser,
    has_begun: bool,
}

impl Stream {
    /// Connects to the current server.
    pub(super) async fn open(
        client: &Client,
        route: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Self, ClientError> {
        let server = client.server();
        let request = |request: RequestBuilder| customize(request.header(ACCEPT, EVENT_STREAM));
        let response = client.request(Method::GET, route, request).await?;
        if !response.status().is_success() {
            return Err(read(server, response).await.expect_err("the status is no success"));
        }
        if !response
            .headers()
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(EVENT_STREAM.as_bytes()))
        {
            return Err(ClientError::Garbled(server));
        }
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

    /// How long to wait before reconnecting, if the stream has set it.
    pub(super) fn retry(&self) -> Option<Duration> {
        self.parser.retry()
    }
}
