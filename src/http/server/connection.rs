//! Serves the requests of one HTTP/1 connection with hyper.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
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
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tracing::debug;

use super::admission::{AddressShare, ConnectionAdmission};
use super::body::{RequestBody, ResponseBody, StreamBody};
use super::connection_state::ConnectionState;
use super::drive::{Protocol, drive};
use super::linger::linger;
use super::shared_socket::SharedSocket;
use super::socket::Socket;
use super::sse_writer::SseWriter;
use super::stream_socket::StreamSocket;
use super::{CloseReason, HEAD_BYTES_MAX, Server, Service, ServiceResponse};
use crate::http::limits::Remote;

/// The SSE stream that takes over a connection.
type NextStream<S> = Arc<Mutex<Option<S>>>;

struct Http1<'a, I, C: HttpService<Incoming>> {
    connection: Pin<&'a mut http1::Connection<TokioIo<SharedSocket<I>>, C>>,
    socket: &'a SharedSocket<I>,
    state: &'a ConnectionState,
}

/// Serves requests until the response to one is a stream, which takes over the connection.
///
/// # Errors
/// The connection was closed.
pub(super) async fn run<S, I>(
    socket: I,
    first_bytes: Vec<u8>,
    remote: Remote,
    share: Option<AddressShare>,
    server: &Arc<Server<S>>,
) -> Result<SseWriter<StreamSocket<I>, S::Stream>, CloseReason>
where
    S: Service,
    I: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let state = Arc::new(ConnectionState::new(&server.limits));
    let next = NextStream::default();
    let admission = ConnectionAdmission::new(&server.admission, remote, share);
    let service = service_fn(|request: Request<Incoming>| {
        handle(request, remote, &state, &admission, Arc::clone(&next), Arc::clone(server))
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

    // Lingering may take long, and needs no buffer.
    drop(read_buf);
    if outcome == Err(CloseReason::HeadersTooLarge) || outcome == Err(CloseReason::Client) && state.has_unread_body() {
        server.abort.run_until_cancelled(linger(&mut socket)).await;
    }

    outcome?;
    let stream = next.lock().unwrap_or_else(PoisonError::into_inner).take().ok_or(CloseReason::Client)?;
    let transport = Arc::new(StreamSocket::new(socket, stream_head, stall_timeout));
    Ok(SseWriter { transport, stream, abort: server.abort.clone() })
}

/// Rejects an oversized request head. `beginning` is the part that was read.
async fn refuse_head<S: Service, I: AsyncWrite + Unpin>(socket: &mut I, beginning: &[u8], server: &Server<S>) {
    let url_bytes = beginning.iter().position(|byte| *byte == b'\n').unwrap_or(beginning.len());
    let response = server.service.head_too_large(beginning.len() >= HEAD_BYTES_MAX && url_bytes > HEAD_BYTES_MAX / 2);
    let write = async {
        socket.write_all(&response).await?;
        socket.shutdown().await
    };
    // The client may have gone.
    let _ = timeout(server.limits.write_stall_timeout, write).await;
}

/// Handles a request. Over HTTP/1.1, hyper writes only the head of a stream.
fn handle<S: Service>(
    request: Request<Incoming>,
    remote: Remote,
    state: &Arc<ConnectionState>,
    admission: &ConnectionAdmission,
    next: NextStream<S::Stream>,
    server: Arc<Server<S>>,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + use<S> {
    let version = request.version();
    let in_flight = state.begin_request(version);
    let (mut head, body) = request.into_parts();
    server.identify(&mut head, remote, admission);
    let (body, is_read) = RequestBody::new(body);
    let state = Arc::clone(state);

    async move {
        let response = server.service.handle(Request::from_parts(head, Body::new(body))).await;
        let is_read = is_read.load(Ordering::Relaxed);

        let (mut response, is_last) = match response {
            ServiceResponse::Stream(stream) if version == Version::HTTP_11 && is_read => {
                let (head, stream) = stream.into_parts();
                *next.lock().unwrap_or_else(PoisonError::into_inner) = Some(stream);
                in_flight.begin_stream();
                (Response::from_parts(head, ResponseBody::head_only(in_flight)), true)
            }
            response => {
                // hyper closes an HTTP/1 connection if part of a request's body is still unread.
                if !is_read {
                    in_flight.leave_body_unread();
                }
                let response = match response {
                    ServiceResponse::Complete(response) => response,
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

        // The task tracker closes after the listener, so a client that reconnects at that point is refused rather than
        // reset.
        if is_last || server.tasks.is_closed() || !server.admission.allows_keep_alive(remote) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }
}

/// Whether a response is an event stream of unknown length.
fn is_stream(response: &Response<Body>) -> bool {
    response.body().size_hint().exact().is_none()
        && response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
}

impl<C: HttpService<Incoming, ResBody = ResponseBody>, I> Protocol for Http1<'_, I, C>
where
    C::Error: Into<BoxError>,
    I: AsyncRead + AsyncWrite + Unpin,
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
    // A client that has closed its side may still wait for the response, unless that is a stream.
    // The socket refuses a head that is too large one byte before hyper would, because hyper's response has no body.
    builder.timer(TokioTimer::new()).header_read_timeout(None).max_buf_size(HEAD_BYTES_MAX + 1).half_close(true);
    builder
}
