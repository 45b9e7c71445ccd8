//! Serves the requests of one HTTP/1 connection with hyper.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use axum::BoxError;
use axum::body::Body;
use axum::http::header::{CONNECTION, CONTENT_TYPE};
use axum::http::{HeaderValue, Request, Response, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tracing::debug;

use super::admission::{ConnectionAdmission, PerIpCharges};
use super::body::{RequestBody, ResponseBody, StreamBody};
use super::budget::{Budget, CHUNK_BYTES};
use super::connection_state::ConnectionState;
use super::drive::{Protocol, drive};
use super::linger::linger;
use super::shared_socket::SharedSocket;
use super::socket::Socket;
use super::sse_writer::SseWriter;
use super::stream_socket::StreamSocket;
use super::{CloseReason, HEAD_BYTES_MAX, Io, Server, Service, ServiceResponse};
use crate::http::limits::Remote;

/// The slot in which a request handler leaves an SSE stream, which gets the socket once hyper has encoded the headers.
type SocketTakeover<S> = Arc<Mutex<Option<S>>>;

struct Http1<'a, I, C: HttpService<Incoming>> {
    connection: Pin<&'a mut http1::Connection<TokioIo<SharedSocket<I>>, C>>,
    socket: &'a SharedSocket<I>,
    state: &'a ConnectionState,
}

/// Serves HTTP/1 requests until one opens an SSE stream. Then takes the socket back from hyper, and returns a writer
/// for that stream.
///
/// # Errors
/// The connection was closed.
pub(super) async fn run<S, I>(
    socket: I,
    first_bytes: Vec<u8>,
    remote: Remote,
    ip_charges: Option<PerIpCharges>,
    server: &Arc<Server<S>>,
) -> Result<SseWriter<StreamSocket<I>, S::Stream>, CloseReason>
where
    S: Service,
    I: Io,
{
    let state = Arc::new(ConnectionState::new(&server.limits));
    let next = SocketTakeover::default();
    let admission = ConnectionAdmission::new(&server.admission, remote, ip_charges);
    let budget = Budget::new(&server.pool, remote.address);
    let service = service_fn(|request: Request<Incoming>| {
        handle(request, remote, &state, &admission, Arc::clone(&budget), Arc::clone(&next), Arc::clone(server))
    });

    let stall_timeout = server.limits.write_stall_timeout;
    let socket = SharedSocket::new(Socket::new(socket, first_bytes, Arc::clone(&state), HEAD_BYTES_MAX, stall_timeout));
    let mut connection = Box::pin(http1_builder().serve_connection(TokioIo::new(socket.clone()), service));
    let mut http1 = Http1 { connection: connection.as_mut(), socket: &socket, state: &state };
    let outcome = drive(&mut http1, &state, remote, server).await;

    // The socket is taken back from hyper, either to close it or to hand it to a stream.
    let read_buf = Pin::into_inner(connection).into_parts().read_buf;
    let (mut socket, stream_head) = socket.into_inner().expect("hyper's clone is dropped").into_parts();
    if outcome == Err(CloseReason::HeadersTooLarge) && state.is_head_too_large() {
        refuse_head(&mut socket, &read_buf, server).await;
    }

    // Free the read buffer now, because draining the client's remaining input before the close may take a long time.
    drop(read_buf);
    if outcome == Err(CloseReason::HeadersTooLarge) || outcome == Err(CloseReason::Client) && state.has_unread_body() {
        server.abort.run_until_cancelled(linger(&mut socket)).await;
    }

    outcome?;
    let stream = next.lock().take().ok_or(CloseReason::Client)?;
    let transport = Arc::new(StreamSocket::new(socket, stream_head, stall_timeout));
    Ok(SseWriter { transport, stream, abort: server.abort.clone() })
}

/// Rejects an oversized request head. `partial_head` is the part that was read.
async fn refuse_head<S: Service, I: AsyncWrite + Unpin>(socket: &mut I, partial_head: &[u8], server: &Server<S>) {
    let url_bytes = partial_head.iter().position(|byte| *byte == b'\n').unwrap_or(partial_head.len());
    let response =
        server.service.head_too_large(partial_head.len() >= HEAD_BYTES_MAX && url_bytes > HEAD_BYTES_MAX / 2);
    let write = async {
        socket.write_all(&response).await?;
        socket.shutdown().await
    };
    // A failed write is ignored, since the client may have disconnected and the connection is closing anyway.
    let _ = timeout(server.limits.write_stall_timeout, write).await;
}

/// Handles one request. For an SSE stream over HTTP/1.1, hyper gets only the response headers, and the stream is stored
/// in `next`.
fn handle<S: Service>(
    request: Request<Incoming>,
    remote: Remote,
    state: &Arc<ConnectionState>,
    admission: &ConnectionAdmission,
    budget: Arc<Budget>,
    next: SocketTakeover<S::Stream>,
    server: Arc<Server<S>>,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + use<S> {
    let version = request.version();
    let in_flight = state.begin_request(version);
    let (mut head, body) = request.into_parts();
    server.attach_client_info(&mut head, remote, admission, &budget);
    let (body, is_read) = RequestBody::new(body);
    let state = Arc::clone(state);

    async move {
        let response = server.service.handle(Request::from_parts(head, Body::new(body))).await;
        let is_read = is_read.load(Ordering::Relaxed);
        if response.needs_short_send_queue() {
            state.request_short_send_queue();
        }

        let (mut response, is_last) = match response {
            ServiceResponse::Stream(stream) if version == Version::HTTP_11 && is_read => {
                let (head, stream) = stream.into_parts();
                *next.lock() = Some(stream);
                in_flight.begin_stream();
                (Response::from_parts(head, ResponseBody::head_only(in_flight)), true)
            }
            response => {
                // hyper closes an HTTP/1 connection if part of a request's body is still unread.
                if !is_read {
                    in_flight.leave_body_unread();
                }
                let response = match response {
                    ServiceResponse::Complete(response) => hold_if_large(response, &budget).await,
                    ServiceResponse::Stream(stream) => {
                        ServiceResponse::Stream(stream.map(|chunks| StreamBody { chunks, state })).into_response()
                    }
                };
                if is_stream(&response) {
                    in_flight.stream_through_hyper();
                }
                (response.map(|body| ResponseBody::new(body, in_flight)), !is_read)
            }
        };

        // During shutdown, clients are told to close only once the listener is closed (`tasks.is_closed()`). A
        // reconnect is then cleanly refused instead of being reset.
        if is_last || server.tasks.is_closed() || !server.admission.allows_keep_alive(remote) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }
}

/// Charges a large response to the budget. A connection has one response at a time, so small ones need no bound. If the
/// response is cut, the connection ends when its client reads on, or at its timeout.
async fn hold_if_large(response: Response<Body>, budget: &Arc<Budget>) -> Response<Body> {
    if response.body().size_hint().exact().is_none_or(|length| length <= CHUNK_BYTES as u64) {
        return response;
    }
    let (head, body) = response.into_parts();
    let (body, _) = budget.hold(body).await;
    Response::from_parts(head, body)
}

/// Whether a response is an event stream of unknown length.
fn is_stream(response: &Response<Body>) -> bool {
    response.body().size_hint().exact().is_none()
        && response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
}

impl<C: HttpService<Incoming, ResBody = ResponseBody>, I> Protocol for Http1<'_, I, C>
where
    C::Error: Into<BoxError>,
    I: Io,
{
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        let served = self.connection.as_mut().poll(cx);
        // hyper reads nothing while it responds, so only a failed write would show that a stream's reader has left.
        if served.is_pending() && self.state.is_streaming() {
            return self.socket.poll_closed(cx).map(|()| CloseReason::Client);
        }

        let Err(error) = ready!(served) else { return Poll::Ready(CloseReason::Client) };
        debug!(error = &error as &dyn std::error::Error, "a connection failed");
        let is_too_large = error.is_parse_too_large() || self.state.is_head_too_large();
        Poll::Ready(if is_too_large { CloseReason::HeadersTooLarge } else { CloseReason::Client })
    }

    fn shut_down(&mut self) {
        self.connection.as_mut().graceful_shutdown();
    }
}

fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    // Half-close is allowed, since a client that has finished sending may still wait for its response. hyper's buffer
    // is one byte above our header limit, so that our descriptive error is sent instead of hyper's empty one.
    builder.timer(TokioTimer::new()).header_read_timeout(None).max_buf_size(HEAD_BYTES_MAX + 1).half_close(true);
    builder
}
