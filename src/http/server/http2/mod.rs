//! Serves the requests of one HTTP/2 connection with the `h2` crate.
//!
//! hyper would wake two tasks for each delivery: the stream's, which queues a frame, and the connection's, which writes it.
//! Here whoever queues a frame also writes it (`shared`), so the broker's write groups reach HTTP/2 streams (`responder`).
//! The connection's task only reads, and finishes the writes that had to wait.
//!
//! A connection reads in bursts of a few frames (`frame_gate`), and leaves no input in `h2` between them (`body`). What
//! its requests and responses hold is charged to its [`Budget`].
//!
//! However the server ends a connection, its last frame is a GOAWAY with the last request that may have been handled. So a
//! client knows which ones it can send again (RFC 9113, section 6.8).

mod body;
mod frame_gate;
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

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use h2::server::Builder;
use tokio::time::{Sleep, sleep};
use tracing::debug;

use self::frame_gate::{FrameGate, GateControl};
use self::keep_alive::PING_INTERVAL;
use self::request::Spawned;
use self::shared::SharedConnection;
use crate::http::limits::Remote;
use crate::http::server::admission::{ConnectionAdmission, PerIpCharges};
use crate::http::server::budget::{Budget, Charge, Permitted};
use crate::http::server::connection_state::ConnectionState;
use crate::http::server::drive::{Protocol, drive};
use crate::http::server::linger::linger;
use crate::http::server::shared_socket::SharedSocket;
use crate::http::server::socket::Socket;
use crate::http::server::{CloseReason, HEAD_BYTES_MAX, Io, Server, Service};

/// The connection preface (RFC 9113, section 3.4).
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The most concurrent requests on one connection. This includes streams, of which a page may open many.
const STREAMS_MAX: u32 = 256;

/// The flow-control window for request bodies. The protocol's default of 64 KiB would slow down large batches, so a
/// connection has it only until it is permitted to upload.
const WINDOW_BYTES: u32 = 1024 * 1024;

/// How much of its input `h2` may retain for a connection without a charge. This fits the largest head.
const UNCHARGED_INPUT_BYTES: usize = HEAD_BYTES_MAX + 16 * 1024;

/// An idle connection that has never had a permitted request is closed gracefully once it may retain this much. Otherwise,
/// the charge of a health checker would grow forever.
const IDLE_INPUT_BYTES_MAX: usize = 1024 * 1024;

/// Serves requests until the connection is closed. `first_bytes` must begin with the [`PREFACE`]. `has_mutating_requests` is set
/// once there has been a request with an unsafe method such as POST, so that the caller can move this future to the request
/// runtime. A request must also have been permitted, or a flood would delay publishes and Raft there.
pub(super) fn run<S: Service, I: Io>(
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

    let gate = Arc::<GateControl>::default();
    let handshake = Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        // `h2` closes a connection if too many requests are reset before they are accepted. The limit is raised,
        // because all clients on a proxy's connection may cancel at once when the node is busy.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).expect("a small constant"))
        .initial_window_size(WINDOW_BYTES)
        .handshake(FrameGate::new(socket.clone(), Arc::clone(&gate)));
    let admission = ConnectionAdmission::new(&server.admission, remote, ip_charges);
    let mut handshake = Box::pin(handshake);
    let server = Arc::clone(server);

    async move {
        let opened = poll_fn(|cx| {
            handshake
                .as_mut()
                .poll(cx)
                .map_ok(|connection| Arc::new(SharedConnection::new(connection, Arc::clone(&state), Arc::clone(&gate))))
        });
        let Ok(connection) = opened.await.inspect_err(log_failure) else { return CloseReason::Client };
        drop(handshake);

        let budget = Budget::new(&server.pool, remote.address);
        let mut http2 = Http2 {
            connection,
            ping_timer: Box::pin(sleep(PING_INTERVAL)),
            input_charge: Some(budget.open_charge()),
            client: Client { remote, admission, budget, state: &state, server: &server },
            bodies: None,
            has_mutating_requests,
            has_unsafe_method: false,
            has_yielded: false,
            has_large_window: false,
            has_unsent_refusal: false,
        };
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
    /// The request bodies that are still arriving. A connection that has only streams doesn't allocate the set.
    bodies: Option<FuturesUnordered<BoxFuture<'static, ()>>>,
    /// The charge for the input that `h2` retains, until a request is permitted.
    input_charge: Option<Charge>,
    has_mutating_requests: Arc<AtomicBool>,
    has_unsafe_method: bool,
    has_yielded: bool,
    has_large_window: bool,
    /// Whether a refusal waits for a client that doesn't read. No more frames are read meanwhile, or refusals would pile up.
    has_unsent_refusal: bool,
}

/// What the requests of a connection have in common.
struct Client<'a, S> {
    remote: Remote,
    admission: ConnectionAdmission,
    budget: Arc<Budget>,
    state: &'a Arc<ConnectionState>,
    server: &'a Arc<Server<S>>,
}

impl<S: Service, I: Io> Http2<'_, S, I> {
    /// Reads one burst of frames, and writes what is queued. It is ready once the connection has ended.
    fn poll_burst(&mut self, cx: &mut Context<'_>, may_read: bool) -> Poll<()> {
        self.connection.gate.begin_burst(may_read && !self.has_unsent_refusal);
        while let Poll::Ready(next) = self.connection.poll_accept(cx) {
            let Some((request, respond)) = next else { return Poll::Ready(()) };
            self.has_unsafe_method |= !request.method().is_safe();
            match request::spawn(request, respond, &self.connection, &self.client) {
                Spawned::Accepted(None) => {}
                Spawned::Accepted(Some(body)) => self.bodies.get_or_insert_default().push(body),
                Spawned::Refused => self.has_unsent_refusal = true,
            }
        }
        if let Some(bodies) = &mut self.bodies {
            while bodies.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
        }

        if !self.client.state.is_write_blocked() {
            self.has_unsent_refusal = false;
            self.connection.record_flush();
        }
        // Other tasks run before the next burst, so that this burst's requests can be authorized meanwhile.
        if may_read && !self.has_unsent_refusal && self.connection.gate.is_burst_used_up() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Lifts the limits that no longer apply since a request was permitted.
    fn apply_permissions(&mut self) {
        let permitted = self.client.budget.permitted();
        if permitted > Permitted::Nothing {
            self.input_charge = None;
            self.has_mutating_requests.store(self.has_unsafe_method, Ordering::Relaxed);
        } else if self.connection.gate.retained_bytes_max() > IDLE_INPUT_BYTES_MAX && self.client.state.is_idle() {
            self.connection.shut_down();
        }

        if permitted == Permitted::Upload && !self.has_large_window {
            self.has_large_window = true;
            self.connection.set_window(WINDOW_BYTES);
        }
    }

    /// Charges the input that the connection may retain. Returns `false` if there is no room.
    fn charge_input(&self) -> bool {
        self.input_charge.as_ref().is_none_or(|charge| {
            charge.raise_to(self.connection.gate.retained_bytes_max().saturating_sub(UNCHARGED_INPUT_BYTES))
        })
    }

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

        self.apply_permissions();
        let may_read = self.charge_input();
        if self.poll_burst(cx, may_read).is_ready() {
            return Poll::Ready(CloseReason::Client);
        }
        if may_read && self.charge_input() {
            return Poll::Pending;
        }

        // There is no room for more input. The requests that were accepted go on, and one that is permitted lifts the limit.
        if may_read {
            self.client.server.service.memory_limit_reached(self.client.remote);
        }
        if !ready!(self.client.budget.poll_is_permitted(cx)) {
            return Poll::Ready(CloseReason::HeadersTooLarge);
        }
        cx.waker().wake_by_ref();
        Poll::Pending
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
