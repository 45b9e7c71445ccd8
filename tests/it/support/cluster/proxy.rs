//! A TCP proxy with which a test controls the network between two programs.
//!
//! The proxy can [delay](Proxy::set_latency) all bytes, [cut](Proxy::cut) its connections, and [hold](Proxy::hold) one
//! request back. Until a test asks for one of these, it forwards all bytes at once.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use super::with_timeout;

/// The delay of [`Proxy::slow`] in each direction.
const SLOW_LATENCY: Duration = Duration::from_millis(80);

/// Forwards connections to a target. It runs until the test ends, even if this handle is dropped.
#[derive(Debug)]
pub(crate) struct Proxy {
    pub(crate) address: String,
    state: Arc<State>,
}

/// A request that the proxy holds back. Nothing else passes through its connection, in either direction.
#[derive(Debug)]
pub(crate) struct HeldRequest {
    bytes: Vec<u8>,
    caller: TcpStream,
    target: TcpStream,
}

/// The state that a proxy shares with its connections.
#[derive(Debug, Default)]
struct State {
    is_cut: watch::Sender<bool>,
    latency: Mutex<Duration>,
    trap: Mutex<Option<Trap>>,
    request_bytes: AtomicUsize,
    recording: Mutex<Option<Vec<u8>>>,
}

/// Catches the first request that contains `text`.
#[derive(Debug)]
struct Trap {
    text: String,
    held: oneshot::Sender<HeldRequest>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Requests,
    Responses,
}

/// Bytes that have been read from one side of a connection, and wait to be written to the other.
struct Chunk {
    bytes: Vec<u8>,
    /// When to write the bytes, if they are delayed.
    due: Option<Instant>,
    written: oneshot::Sender<()>,
}

impl Proxy {
    pub(crate) async fn to(target: &str) -> Self {
        Self::round_robin(vec![target.to_owned()]).await
    }

    /// Starts a proxy that delays all bytes, as the network between distant machines does.
    pub(crate) async fn slow(target: &str) -> Self {
        let proxy = Self::to(target).await;
        proxy.set_latency(SLOW_LATENCY);
        proxy
    }

    /// Forwards each connection to the next of the targets, as a load balancer does.
    pub(crate) async fn round_robin(targets: Vec<String>) -> Self {
        Self::listen_on(Ipv4Addr::LOCALHOST.into(), targets).await
    }

    /// Like [`Self::round_robin`], but listens on a free port of `ip`.
    pub(super) async fn listen_on(ip: IpAddr, targets: Vec<String>) -> Self {
        let listener = TcpListener::bind((ip, 0)).await.expect("a free port");
        let address = listener.local_addr().expect("an address").to_string();
        let state = Arc::<State>::default();

        tokio::spawn(accept(listener, targets, Arc::clone(&state)));
        Self { address, state }
    }

    /// Sets the delay in each direction, also for connections that are already open.
    pub(crate) fn set_latency(&self, latency: Duration) {
        *self.state.latency.lock() = latency;
    }

    /// Closes all connections. New ones hang until [`Self::restore`] is called.
    pub(crate) fn cut(&self) {
        self.state.is_cut.send_replace(true);
    }

    pub(crate) fn restore(&self) {
        self.state.is_cut.send_replace(false);
    }

    /// Holds back the next request that contains `text`, like a network that delivers packets only after a partition
    /// has healed. This takes effect before the future is polled.
    pub(crate) fn hold(&self, text: &str) -> impl Future<Output = HeldRequest> + use<> {
        let (held, request) = oneshot::channel();
        *self.state.trap.lock() = Some(Trap { text: text.to_owned(), held });
        async { with_timeout("the request is sent", request).await.expect("the proxy runs") }
    }

    /// Starts to record the bytes of both directions.
    pub(crate) fn record(&self) {
        *self.state.recording.lock() = Some(Vec::new());
    }

    pub(crate) fn has_recorded(&self, text: &str) -> bool {
        memchr::memmem::find(self.state.recording.lock().as_ref().expect("it records"), text.as_bytes()).is_some()
    }

    /// The number of bytes that callers have sent.
    pub(crate) fn request_bytes(&self) -> usize {
        self.state.request_bytes.load(Ordering::Relaxed)
    }
}

impl HeldRequest {
    /// Closes the caller's half of the connection. The target doesn't notice.
    pub(crate) async fn disconnect_caller(&mut self) {
        self.caller.shutdown().await.expect("the caller is connected");
    }

    /// Delivers the request, and waits until the target has closed the connection. The response is lost.
    pub(crate) async fn deliver(&mut self) {
        // The target may close the connection at any step.
        let _ = self.target.write_all(&self.bytes).await;
        let _ = self.target.shutdown().await;
        let _ = with_timeout("the target reads the request", copy(&mut self.target, &mut sink())).await;
    }
}

async fn accept(listener: TcpListener, targets: Vec<String>, state: Arc<State>) {
    for target in targets.iter().cycle() {
        let Ok((caller, _)) = listener.accept().await else { break };
        tokio::spawn(forward(caller, target.clone(), Arc::clone(&state)));
    }
}

/// Serves one connection, until both sides have closed it, the proxy is cut, or a request is held back.
async fn forward(mut caller: TcpStream, target: String, state: Arc<State>) {
    let mut is_cut = state.is_cut.subscribe();
    is_cut.wait_for(|is_cut| !*is_cut).await.expect("the state has the sender");

    // If the target is down, returning closes the caller's connection.
    let Ok(mut target) = TcpStream::connect(target).await else { return };
    for socket in [&caller, &target] {
        let _ = socket.set_nodelay(true);
    }

    let (from_caller, to_caller) = caller.split();
    let (from_target, to_target) = target.split();
    let both_directions = async {
        tokio::try_join!(
            relay(from_caller, to_target, Direction::Requests, &state),
            relay(from_target, to_caller, Direction::Responses, &state),
        )
    };
    let trapped = tokio::select! {
        result = both_directions => result.err(),
        _ = is_cut.wait_for(|is_cut| *is_cut) => None,
    };

    if let Some((trap, bytes)) = trapped {
        let _ = trap.held.send(HeldRequest { bytes, caller, target });
    }
}

/// Forwards one direction of a connection, including its end.
///
/// # Errors
/// The trap has caught a request. Returns the trap and the request's bytes, and leaves the connection open.
async fn relay(
    from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    direction: Direction,
    state: &State,
) -> Result<(), (Trap, Vec<u8>)> {
    let (sender, in_transit) = mpsc::unbounded_channel();
    let (result, ()) = tokio::join!(read_chunks(from, sender, direction, state), write_chunks(in_transit, &mut to));
    result?;

    let _ = to.shutdown().await;
    Ok(())
}

async fn read_chunks(
    mut from: ReadHalf<'_>,
    in_transit: mpsc::UnboundedSender<Chunk>,
    direction: Direction,
    state: &State,
) -> Result<(), (Trap, Vec<u8>)> {
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let bytes = buffer[..length].to_vec();
        if let Some(recording) = &mut *state.recording.lock() {
            recording.extend_from_slice(&bytes);
        }
        if direction == Direction::Requests {
            state.request_bytes.fetch_add(length, Ordering::Relaxed);
            let matches = |trap: &mut Trap| memchr::memmem::find(&bytes, trap.text.as_bytes()).is_some();
            let trap = state.trap.lock().take_if(matches);
            if let Some(trap) = trap {
                return Err((trap, bytes));
            }
        }

        let latency = *state.latency.lock();
        let due = if latency.is_zero() { None } else { Some(Instant::now() + latency) };
        let (written, until_written) = oneshot::channel();
        if in_transit.send(Chunk { bytes, due, written }).is_err() {
            break;
        }

        // Without a delay, the proxy doesn't read ahead, so the sender notices a receiver that has stopped reading.
        if due.is_none() {
            let _ = until_written.await;
        }
    }
    Ok(())
}

async fn write_chunks(mut in_transit: mpsc::UnboundedReceiver<Chunk>, to: &mut WriteHalf<'_>) {
    while let Some(chunk) = in_transit.recv().await {
        if let Some(due) = chunk.due {
            sleep_until(due).await;
        }
        if to.write_all(&chunk.bytes).await.is_err() {
            break;
        }
        let _ = chunk.written.send(());
    }
}
