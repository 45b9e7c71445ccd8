//! A connection to an event stream.

use std::time::Duration;

use reqwest::header::ACCEPT;
use reqwest::{Method, RequestBuilder, Response};
use tokio::time::timeout;

use super::sse::{Parser, SseEvent};
use super::{Client, ClientError, Server, read, with_response_timeout};

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) server: Server,
    response: Response,
    parser: Parser,
}

impl Stream {
    /// Connects to the current server.
    pub(super) async fn open(
        client: &Client,
        route: &str,
        customize: impl Fn(RequestBuilder) -> RequestBuilder,
    ) -> Result<Self, ClientError> {
        let server = client.server();
        let response =
            client.request(Method::GET, route, |request| customize(request.header(ACCEPT, "text/event-stream")));
        let response = with_response_timeout(response).await?;
        if response.status().is_success() {
            return Ok(Self { server, response, parser: Parser::default() });
        }
        match with_response_timeout(read(server, response)).await {
            Ok(_) => unreachable!("the status is no success"),
            Err(error) => Err(error),
        }
    }

    /// Waits for data, and calls `each` with every complete event and the stream's last id. Safe to cancel.
    ///
    /// # Errors
    /// The connection broke. `None` if the stream ended normally, or was silent for too long.
    pub(super) async fn next(
        &mut self,
        idle_timeout: Duration,
        each: impl FnMut(SseEvent, Option<&str>),
    ) -> Result<(), Option<ClientError>> {
        match timeout(idle_timeout, self.response.chunk()).await {
            Ok(Ok(Some(bytes))) => {
                let is_valid = self.parser.feed(&bytes, each);
                if is_valid { Ok(()) } else { Err(Some(ClientError::Garbled(self.server.clone()))) }
            }
            Ok(Err(source)) => Err(Some(ClientError::unanswered(&self.server, source))),
            Ok(Ok(None)) | Err(_) => Err(None),
        }
    }

    /// How long to wait before reconnecting, if the stream has set it.
    pub(super) fn retry(&self) -> Option<Duration> {
        self.parser.retry()
    }
}
