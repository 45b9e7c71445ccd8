//! An HTTP/2 connection with one stream, as a browser has for an `EventSource`.
//!
//! The connection has no task of its own, which would double the wake-ups: it only runs while its stream is read.

use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{self, Poll, Waker};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use h2::RecvStream;
use h2::client::{Builder, Connection, ResponseFuture};
use http::Request;
use http::header::CONTENT_ENCODING;

use super::socket::Socket;
use super::sse::{Event, Events};

/// The settings of Chrome.
const HEADER_TABLE_BYTES: u32 = 64 * 1024;
const HEADER_LIST_BYTES_MAX: u32 = 256 * 1024;
const STREAM_WINDOW_BYTES: u32 = 6 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 15 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct Stream {
    connection: Connection<Socket, Bytes>,
    response: Response,
}

#[derive(Debug)]
enum Response {
    Head(ResponseFuture),
    Body(RecvStream, Events),
}

pub(super) fn like_chrome() -> Builder {
    let mut builder = Builder::new();
    builder
        .header_table_size(HEADER_TABLE_BYTES)
        .enable_push(false)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    builder
}

impl Stream {
    /// Queues the request, which the first read sends. `headers` are lines as in HTTP/1.1.
    pub(super) async fn open(socket: Socket, server: SocketAddr, path: &str, headers: &str) -> Result<Self> {
        let handshake = like_chrome().handshake(socket);
        let (mut requests, connection) = handshake.await.context("can't start HTTP/2")?;
        let headers = headers.lines().filter_map(|line| line.split_once(": "));
        let request = Request::get(format!("https://{server}{path}"));
        let request = headers.fold(request, |request, (name, value)| request.header(name, value)).body(())?;
        let (response, _) = requests.send_request(request, true).context("the request for a stream was not sent")?;
        Ok(Self { connection, response: Response::Head(response) })
    }

    pub(super) fn has_head(&self) -> bool {
        matches!(self.response, Response::Body(..))
    }

    /// Ready once the head or data has arrived. Passes the events that the data completes to `each`.
    pub(super) fn poll_read(
        &mut self,
        context: &mut task::Context<'_>,
        each: impl FnMut(Event<'_>),
    ) -> Poll<Result<()>> {
        let connection = Pin::new(&mut self.connection).poll(context);
        if self.response.take_received(each)? {
            return Poll::Ready(Ok(()));
        }
        connection.map(|ended| {
            ended.context("can't read from a stream")?;
            bail!("a stream was closed")
        })
    }
}

impl Response {
    /// Takes what the connection has received, and returns whether there was anything.
    fn take_received(&mut self, mut each: impl FnMut(Event<'_>)) -> Result<bool> {
        // Only polling the connection brings more, so there is nobody to wake.
        let context = &mut task::Context::from_waker(Waker::noop());
        let mut received = false;
        loop {
            match self {
                Self::Head(head) => {
                    let Poll::Ready(head) = Pin::new(head).poll(context) else { return Ok(received) };
                    let head = head.context("a stream request got no response")?;
                    ensure!(head.status() == 200, "a stream request returned {}", head.status());
                    let gzip = head.headers().get(CONTENT_ENCODING).is_some_and(|coding| coding == "gzip");
                    *self = Self::Body(head.into_body(), Events::new(false, gzip));
                }
                Self::Body(body, events) => {
                    let Poll::Ready(data) = body.poll_data(context) else { return Ok(received) };
                    let data = data.context("the server ended a stream")?.context("can't read from a stream")?;
                    events.feed(&data, &mut each)?;
                    body.flow_control().release_capacity(data.len())?;
                }
            }
            received = true;
        }
    }
}
