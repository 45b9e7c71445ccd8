//! Serves the requests of one HTTP/2 connection with the `h2` crate.
//!
//! hyper would wake two tasks for each delivery: the stream's, which queues a frame, and the connection's, which writes it.
//! Here whoever queues a frame also writes it (`shared`), so the broker's write groups reach HTTP/2 streams (`responder`).
//! The connection's task only reads, and finishes the writes that had to wait.
//!
//! However the server ends a connection, its last frame is a GOAWAY with the last request that may have been handled. So a
//! client knows which ones it can send again (RFC 9113, section 6.8).

mod body;
mod headers;
mod keep_alive;
mod request;
mod responder;
mod shared;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use h2::server::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Sleep, sleep};
use tracing::debug;

use self::keep_alive::PING_INTERVAL;
use self::shared::SharedConnection;
use crate::http::limits::Remote;
use crate::http::server::admission::{ConnectionAdmission, PerIpCharges};
use crate::http::server::connection_state::ConnectionState;
use crate::http::server::drive::{Protocol, drive};
use crate::http::server::linger::linger;
use crate::http::server::shared_socket::SharedSocket;
use crate::http::server::socket::Socket;
use crate::http::server::{CloseReason, HEAD_BYTES_MAX, Server, Service};

/// The connection preface (RFC 9113, section 3.4).
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The most concurrent requests on one connection. This includes streams, of which a page may open many.
const STREAMS_MAX: u32 = 256;

/// The flow-control window for request bodies. The protocol's default of 64 KiB would slow down large batches.
const WINDOW_BYTES: u32 = 1024 * 1024;

/// A client's socket, with or without TLS.
trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<I: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for I {}

/// Serves requests until the connection is closed. `first_bytes` must begin with the [`PREFACE`]. `has_mutating_requests` is set
/// at the first request with an unsafe method such as POST, so that the caller can move this future to the request
/// runtime.
pub(super) fn run<S: Service, I: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
    socket: I,
    first_bytes: Vec<u8>,
    remote: Remote,
    ip_charges: Option<PerIpCharges>,
    has_mutating_requests: Arc<AtomicBool>,
    server: &Arc<Server<S>>,
) -> impl Future<Output = CloseReason> + use<S, I> {
    let state = Arc::new(ConnectionState::new(&server.limits));
    // The socket needs no limit on the size of request headers, because `h2` enforces its own.
    let socket = Socket::new(socket, first_bytes, Arc::clone(&state), usize::MAX, server.limits.write_stall_timeout);
    let mut socket = SharedSocket::new(socket);

    let handshake = Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        // `h2` closes a connection if too many requests are reset before they are accepted. The limit is raised,
        // because all clients on a proxy's connection may cancel at once when the node is busy.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).expect("a small constant"))
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake(socket.clone());
    let admission = ConnectionAdmission::new(&server.admission, remote, ip_charges);
    let mut handshake = Box::pin(handshake);
    let server = Arc::clone(server);

    async move {
        let opened = poll_fn(|cx| {
            handshake
                .as_mut()
                .poll(cx)
                .map_ok(|connection| Arc::new(SharedConnection::new(connection, Arc::clone(&state))))
        });
        let Ok(connection) = opened.await.inspect_err(log_failure) else { return CloseReason::Client };
        drop(handshake);

        let client = Client { remote, admission, state: &state, server: &server };
        let ping_timer = Box::pin(sleep(PING_INTERVAL));
        let mut http2 = Http2 { connection, ping_timer, client, has_mutating_requests, has_yielded: false };
        let reason = drive(&mut http2, &state, remote, &server).await.err().unwrap_or(CloseReason::Client);
        drop(http2);

        if reason != CloseReason::Stalled {
            Box::pin(server.abort.run_until_cancelled(linger(&mut socket))).await;
        }
        reason
    }
}

struct Http2<'a, S, I: Io> {
    connection: Arc<SharedConnection<I>>,
    ping_timer: Pin<Box<Sleep>>,
    client: Client<'a, S>,
    has_mutating_requests: Arc<AtomicBool>,
    has_yielded: bool,
}

/// What the requests of a connection have in common.
struct Client<'a, S> {
    remote: Remote,
    admission: ConnectionAdmission,
    state: &'a Arc<ConnectionState>,
    server: &'a Arc<Server<S>>,
}

impl<S, I: Io> Http2<'_, S, I> {
    /// Sends the pings that no other write has carried. It is ready once the client has failed to answer one.
    fn poll_ping_timeout(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(deadline) = self.connection.check_keep_alive() {
            if deadline != self.ping_timer.deadline() {
                self.ping_timer.as_mut().reset(deadline);
            }
            ready!(self.ping_timer.as_mut().poll(cx));
        }
        Poll::Ready(())
    }
}

impl<S: Service, I: Io> Protocol for Http2<'_, S, I> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        if self.poll_ping_timeout(cx).is_ready() {
            self.client.state.mark_write_stalled();
            return Poll::Ready(CloseReason::Stalled);
        }

        // A busy connection yields once, so that frames accumulate. On the stream runtime, this task would otherwise run
        // right after the task that woke it, and write each frame separately.
        self.has_yielded = !self.has_yielded
            && self.connection.has_many_responses()
            && !self.has_mutating_requests.load(Ordering::Relaxed);
        if self.has_yielded {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        while let Some((request, respond)) = ready!(self.connection.poll_accept(cx)) {
            self.has_mutating_requests.fetch_or(!request.method().is_safe(), Ordering::Relaxed);
            request::spawn(request, respond, &self.connection, &self.client);
        }
        Poll::Ready(CloseReason::Client)
    }

    fn shut_down(&mut self) {
        self.connection.shut_down();
    }
}

impl<S, I: Io> Drop for Http2<'_, S, I> {
    fn drop(&mut self) {
        self.connection.close();
    }
}

fn log_failure(error: &h2::Error) {
    debug!(error = error as &dyn std::error::Error, "a connection failed");
}
