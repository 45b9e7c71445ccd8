//! The listener: accepts connections, speaks HTTP, and hands requests to a [`Service`]. It is independent of
//! routing and metrics.
//!
//! A connection passes `admission` and, if there is a certificate, a TLS `handshake`. `first_request` waits for its first
//! request. Then `connection` serves HTTP/1 with hyper, or `http2` serves HTTP/2 with the `h2` crate. A stream is written by
//! an [`SseWriter`](sse_writer::SseWriter). Over HTTP/1.1 no request can follow one: hyper gives the socket back, which saves
//! nine tenths of the memory.
//!
//! Requests run on the current runtime. Streams, and connections that haven't sent a request yet, run on a second one:
//! there may be thousands, mostly idle, and neither publishes nor Raft must wait behind them. An HTTP/2 connection also runs
//! there until it carries a permitted write, and its requests until one of them is permitted.

mod admission;
mod body;
mod budget;
mod connection;
mod connection_state;
mod drive;
mod first_request;
mod handshake;
mod http2;
mod idle;
mod linger;
mod shared_socket;
mod socket;
mod sse_writer;
mod stream_socket;

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::http::header::COOKIE;
use axum::http::request::Parts;
use axum::response::Response;
use futures_util::stream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

pub(super) use self::admission::ConnectionAdmission;
use self::admission::{Admission, AdmittedConnection, PerIpCharges};
use self::budget::{Budget, Pool};
pub(super) use self::budget::{ReservationLost, ResponseRoom};
use self::handshake::Handshakes;
use super::limits::{Limit, Proxies, Remote};
use crate::broker::{Chunk, Sink};
use crate::node::Overload;
use crate::platform;
use crate::tls::Acceptor;

/// The size limit for the request line and headers together. A stream can only name its topics in its URL: 256 topics, each
/// with two UUIDs in its name, take 25 KiB. The URL parser accepts no more than 64 KiB.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// How long to wait after running out of file descriptors. New connections wait in the backlog.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How much unsent data the kernel buffers for a connection. By default it can be megabytes, which would add up, and
/// delay noticing that a client doesn't read.
const UNSENT_BYTES_MAX: u32 = 128 * 1024;

/// The same for a connection that [needs a short queue](Chunks::needs_short_send_queue): a quarter of a second at 500 kbit/s.
const SHORT_UNSENT_BYTES_MAX: u32 = 16 * 1024;

/// How long idle connections stay open after a stop. A request that is under way gets a response; if it met a closed
/// connection, its client couldn't tell that nothing was done.
const STOP_GRACE: Duration = Duration::from_millis(250);

/// Connection limits and timeouts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The most open connections. Further ones are closed at once: an `EventSource` then retries later, maybe on another
    /// node. Some are reserved for requests other than streams.
    pub(crate) connections_max: usize,
    /// Open connections from one IPv4 address, or from the /64 of an IPv6 address.
    pub(crate) connections_per_address_max: usize,
    /// New connections from one address per second. Allows a burst of ten seconds' worth.
    pub(crate) connection_rate_max: u32,
    /// Whether the limits for each address apply to loopback. By default they don't: its connections are mostly those
    /// of a proxy.
    pub(crate) limits_loopback: bool,
    /// The timeout for a TLS handshake, including the wait for [`Self::handshakes_max`].
    pub(crate) handshake_timeout: Duration,
    /// How many TLS handshakes may use the CPU at once. Ten times as many may wait for the CPU or for their clients.
    pub(crate) handshakes_max: usize,
    /// The memory that HTTP/2 requests without permission may hold beyond the allowances of their connections.
    pub(crate) pool_bytes: usize,
    /// The memory of all responses that their clients have yet to read. One connection may hold a quarter.
    pub(crate) unread_bytes_max: usize,
    /// The timeout for a request's head, from its first byte to its last.
    pub(crate) head_timeout: Duration,
    /// How long a connection may be idle between two requests.
    pub(crate) idle_timeout: Duration,
    /// The timeout for a write that makes no progress, or that the client's network doesn't acknowledge.
    pub(crate) write_stall_timeout: Duration,
    /// How long requests in flight may take to finish when the server stops.
    pub(crate) drain_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 10_000,
            connections_per_address_max: 1_000,
            connection_rate_max: 100,
            limits_loopback: false,
            handshake_timeout: Duration::from_secs(10),
            handshakes_max: 1_000,
            pool_bytes: 128 * 1024 * 1024,
            unread_bytes_max: 128 * 1024 * 1024,
            head_timeout: Duration::from_secs(10),
            // If the server closes first, a load balancer may just have sent the next request, and returns 502.
            // Cloudflare keeps idle connections for 15 minutes, Google for 10, AWS and nginx for 1.
            idle_timeout: Duration::from_secs(16 * 60),
            // Including the time to fill the kernel's buffers, a client that never reads is closed within 30 s.
            write_stall_timeout: Duration::from_secs(25),
            drain_timeout: Duration::from_secs(5),
        }
    }
}

/// What a listener serves.
pub(super) trait Service: Send + Sync + 'static {
    type Stream: Chunks;

    fn handle(&self, request: Request) -> impl Future<Output = ServiceResponse<Self::Stream>> + Send;

    /// The whole response, as bytes, to a client that doesn't use TLS although the listener requires it.
    fn tls_required_response(&self) -> Vec<u8>;

    /// The whole response, as bytes, to a request whose head is too large.
    fn head_too_large(&self, is_url_too_long: bool) -> Vec<u8>;

    /// The overload control that paces new connections. With `None`, as while the node starts, they skip that control.
    fn overload(&self) -> Option<&Overload> {
        None
    }

    /// Reports that a connection was accepted, for the metrics.
    fn connection_opened(&self) {}

    /// Called repeatedly while a connection waits because of [`Limits::connections_max`].
    fn connection_delayed(&self, _: Remote) {}

    /// Reports that a request was refused, or a connection is no longer read, because callers without permission hold too much memory.
    fn memory_limit_reached(&self, _: Remote) {}

    /// Reports that an accepted connection was closed, and why. It is called exactly once per connection.
    fn connection_closed(&self, _: Remote, _: CloseReason) {}
}

/// The response to a request.
pub(super) enum ServiceResponse<S> {
    Complete(Response),
    /// A head, and chunks that follow until the client disconnects.
    Stream(Response<S>),
}

/// The extension of a successful response to a caller who has a permission. Over HTTP/2, all other requests stay charged until their responses have left.
#[derive(Clone, Copy, Debug)]
pub(super) struct Authorized;

/// The body of a [`ServiceResponse::Stream`].
pub(super) trait Chunks: Send + 'static {
    /// Returns the next chunk, or `None` at the end. While it waits, chunks may also be sent straight to `connection`.
    fn next(&mut self, connection: Option<&Arc<dyn Sink>>) -> impl Future<Output = Option<Chunk>> + Send;

    /// Whether the body has ended incomplete, so that the connection must be aborted.
    fn is_broken(&self) -> bool;

    /// Whether chunks lose their value while they wait, so that the kernel should queue few of them.
    fn needs_short_send_queue(&self) -> bool;

    /// Tells the stream why its connection accepts no more chunks, before the stream is dropped.
    fn interrupt(&mut self, reason: CloseReason);
}

impl<S: Chunks> ServiceResponse<S> {
    fn needs_short_send_queue(&self) -> bool {
        matches!(self, Self::Stream(response) if response.body().needs_short_send_queue())
    }

    /// Converts a stream into an ordinary response body, which hyper or a test can read.
    pub(in crate::http) fn into_response(self) -> Response {
        match self {
            Self::Complete(response) => response,
            Self::Stream(response) => response.map(|chunks| {
                Body::from_stream(stream::try_unfold(chunks, async |mut chunks| match chunks.next(None).await {
                    None if chunks.is_broken() => Err(io::Error::other("the stream stops within an event")),
                    chunk => Ok(chunk.map(|chunk| (chunk.sse_bytes(), chunks))),
                }))
            }),
        }
    }
}

/// Why a connection was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloseReason {
    /// The client closed it, or didn't want to keep it.
    Client,
    TooManyConnections,
    /// There were too many connections from its address.
    TooManyFromAddress,
    /// Its address opened connections too fast.
    RateLimited,
    /// The TLS handshake failed, or took too long.
    Handshake,
    /// The node had no CPU time for its TLS handshake, or too many handshakes were unfinished.
    Overloaded,
    HeadersTooLarge,
    /// The client sent no request for too long, or sent its head too slowly.
    Idle,
    /// The client didn't read for too long.
    Stalled,
    /// The server stopped.
    Stopped,
}

impl CloseReason {
    /// The limit that has refused the connection, if any.
    pub(super) fn limit(self) -> Option<Limit> {
        match self {
            Self::TooManyConnections => Some(Limit::Connections),
            Self::TooManyFromAddress => Some(Limit::ConnectionsPerAddress),
            Self::RateLimited => Some(Limit::ConnectionRate),
            Self::Client
            | Self::Handshake
            | Self::Overloaded
            | Self::HeadersTooLarge
            | Self::Idle
            | Self::Stalled
            | Self::Stopped => None,
        }
    }
}

impl From<&io::Error> for CloseReason {
    /// A socket times out when the client has acknowledged nothing for too long: it doesn't read, or its network is gone.
    fn from(error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::TimedOut { Self::Stalled } else { Self::Client }
    }
}

/// Serves until `stop`. Then requests in flight get up to [`Limits::drain_timeout`] to finish, and it returns once
/// every connection is closed. Streams have to end by themselves at `stop`; they run on `stream_runtime`.
pub(super) async fn run(
    listener: TcpListener,
    tls: Option<Acceptor>,
    service: impl Service,
    limits: Limits,
    proxies: Proxies,
    stop: CancellationToken,
    stream_runtime: Handle,
) {
    let tasks = TaskTracker::new();
    let abort = CancellationToken::new();
    let request_runtime = Handle::current();
    let admission = Arc::new(Admission::new(&limits).behind_proxy(!proxies.trusted.is_empty()));
    let server = Arc::new(Server {
        service,
        limits,
        proxies: Proxies { limits_loopback: limits.limits_loopback, ..proxies },
        admission,
        pool: Pool::new(&limits),
        tasks: tasks.clone(),
        stop,
        closing: abort.child_token(),
        abort,
        request_runtime,
        stream_runtime,
    });
    let handshakes = tls.map(|acceptor| Arc::new(Handshakes::new(acceptor, &limits)));

    while let Some((socket, remote)) = server.stop.run_until_cancelled(server.next_connection(&listener)).await {
        server.service.connection_opened();
        let admitted = match server.admission.admit(remote) {
            Ok(admitted) => admitted,
            Err(reason) => {
                server.service.connection_closed(remote, reason);
                continue;
            }
        };
        if let Err(error) = configure_socket(&socket, &limits) {
            debug!(error = &error as &dyn Error, "can't configure a socket");
        }

        let reason = CloseReason::Client;
        let connection = Connection { remote, reason, admitted: Some(admitted), server: Arc::clone(&server) };
        // Connections without TLS get a separate kind of task, which needs no memory for a handshake.
        match handshakes.clone() {
            None => tasks.spawn_on(connection.serve(socket), &server.stream_runtime),
            Some(handshakes) => {
                let Some(slot) = server.stop.run_until_cancelled(handshakes.acquire_slot()).await else {
                    connection.close(CloseReason::Stopped);
                    break;
                };
                let serve = async move {
                    match handshakes.perform(socket, remote, slot, &connection.server).await {
                        Ok(socket) => connection.serve(socket).await,
                        Err(reason) => connection.close(reason),
                    }
                };
                tasks.spawn_on(serve, &server.stream_runtime)
            }
        };
    }

    // The server stops in stages: it stops accepting, closes idle connections, and finally aborts the rest.
    drop(listener);
    tasks.close();
    let closed = async {
        let _ = timeout(STOP_GRACE, tasks.wait()).await;
        server.closing.cancel();
        tasks.wait().await;
    };
    if timeout(limits.drain_timeout, closed).await.is_err() {
        warn!("connections are still open after the drain timeout, closing them");
        server.abort.cancel();
        tasks.wait().await;
    }
}

/// The state that all connections of a listener share.
struct Server<S> {
    service: S,
    limits: Limits,
    proxies: Proxies,
    admission: Arc<Admission>,
    pool: Arc<Pool>,
    tasks: TaskTracker,
    stop: CancellationToken,
    /// Closes connections once they are idle, [`STOP_GRACE`] after `stop`.
    closing: CancellationToken,
    /// Closes what is still open [`Limits::drain_timeout`] after `stop`.
    abort: CancellationToken,
    request_runtime: Handle,
    stream_runtime: Handle,
}

/// A client's socket, with or without TLS.
trait Io: AsyncRead + AsyncWrite + AsFd + Send + Unpin + 'static {}

impl<I: AsyncRead + AsyncWrite + AsFd + Send + Unpin + 'static> Io for I {}

/// An open connection. Dropping it reports that it was closed.
struct Connection<S: Service> {
    remote: Remote,
    reason: CloseReason,
    admitted: Option<AdmittedConnection>,
    server: Arc<Server<S>>,
}

impl<S: Service> Connection<S> {
    async fn serve<I>(self, mut socket: I)
    where
        I: Io,
    {
        match first_request::read(&mut socket, self.remote, &self.server).await {
            Err(reason) => self.close(reason),
            Ok(first_bytes) if first_bytes.starts_with(http2::PREFACE) => {
                let server = Arc::clone(&self.server);
                server.tasks.spawn_on(self.serve_http2(socket, first_bytes), &server.stream_runtime);
            }
            // A stream request stays on the stream runtime, so that publishes don't queue behind thousands of
            // reconnecting streams.
            Ok(first_bytes) if first_request::asks_for_stream(&first_bytes) => {
                if let Some(overload) = self.server.service.overload() {
                    overload.wait_to_parse().await;
                }
                Box::pin(self.serve_requests(socket, first_bytes)).await;
            }
            Ok(first_bytes) => {
                let server = Arc::clone(&self.server);
                server.tasks.spawn_on(self.serve_requests(socket, first_bytes), &server.request_runtime);
            }
        }
    }

    /// Serves an HTTP/2 connection. It starts on the stream runtime, and moves to the request runtime with its first permitted
    /// write.
    fn serve_http2<I>(self, socket: I, first_bytes: Vec<u8>) -> impl Future<Output = ()>
    where
        I: Io,
    {
        let server = Arc::clone(&self.server);
        let has_mutating_requests = Arc::<AtomicBool>::default();
        let flag = Arc::clone(&has_mutating_requests);
        let mut serve = Box::pin(async move {
            let reason = http2::run(socket, first_bytes, self.remote, self.ip_charges(), flag, &self.server).await;
            self.close(reason);
        });

        async move {
            let must_move = poll_fn(|cx| match serve.as_mut().poll(cx) {
                Poll::Ready(()) => Poll::Ready(false),
                Poll::Pending if has_mutating_requests.load(Ordering::Relaxed) => Poll::Ready(true),
                Poll::Pending => Poll::Pending,
            });
            if must_move.await {
                server.tasks.spawn_on(serve, &server.request_runtime);
            }
        }
    }

    async fn serve_requests<I>(self, socket: I, first_bytes: Vec<u8>)
    where
        I: Io,
    {
        match connection::run(socket, first_bytes, self.remote, self.ip_charges(), &self.server).await {
            Err(reason) => self.close(reason),
            // The stream moves to a new, smaller task, since there may be thousands of mostly idle streams.
            Ok(mut writer) => {
                let server = Arc::clone(&self.server);
                server.tasks.spawn_on(async move { self.close(writer.run().await) }, &server.stream_runtime);
            }
        }
    }

    fn ip_charges(&self) -> Option<PerIpCharges> {
        self.admitted.as_ref().and_then(|admitted| admitted.address.clone())
    }

    fn close(mut self, reason: CloseReason) {
        self.reason = reason;
    }
}

impl<S: Service> Drop for Connection<S> {
    fn drop(&mut self) {
        // The permits are released first, so that there is room for another connection once the close is reported.
        self.admitted = None;
        self.server.service.connection_closed(self.remote, self.reason);
    }
}

fn configure_socket(socket: &TcpStream, limits: &Limits) -> io::Result<()> {
    // Disable Nagle's algorithm, which can delay a small write by 40 ms until the previous one is acknowledged.
    socket.set_nodelay(true)?;
    // Bound how much data the kernel queues, and for how long. By default it takes some 15 minutes to give up on a
    // client that has lost its network.
    platform::limit_send_queue(socket, UNSENT_BYTES_MAX, limits.write_stall_timeout)
}

impl<S: Service> Server<S> {
    /// Accepts the next connection. A full node behind a proxy then waits for a free slot, since closing the connection
    /// would cause a 502.
    async fn next_connection(&self, listener: &TcpListener) -> (TcpStream, Remote) {
        let (socket, address) = accept(listener).await;
        let remote = self.proxies.remote(address);
        self.admission.wait_for_room(|| self.service.connection_delayed(remote)).await;
        (socket, remote)
    }

    /// Tells the routes who sent a request. Inserting an extension allocates, so this is done only for requests that need it.
    fn attach_client_info(
        &self,
        head: &mut Parts,
        remote: Remote,
        admission: &ConnectionAdmission,
        budget: &Arc<Budget>,
    ) {
        if head.method.is_safe() {
            head.extensions.insert(budget.response_room());
        }

        let client = self.proxies.client(remote, &head.headers);
        if client.rate_limit_ip.is_some()
            || client.is_proxied
            || head.method == Method::GET
            || head.headers.contains_key(COOKIE)
        {
            head.extensions.insert(client);
            head.extensions.insert(admission.clone());
        }
    }
}

/// The next connection. Errors never end the loop: either a client left before it was accepted, or file descriptors ran
/// out, and others will be closed.
async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    let mut failed = false;
    loop {
        match listener.accept().await {
            Ok(accepted) => {
                if failed {
                    info!("accepting connections again");
                }
                return accepted;
            }
            Err(error) if matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset) => {}
            Err(error) => {
                if !failed {
                    warn!(error = &error as &dyn Error, "can't accept connections, retrying");
                    failed = true;
                }
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}
