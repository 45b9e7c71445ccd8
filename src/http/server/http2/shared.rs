//! An HTTP/2 connection to which the tasks of its responses, and the broker, write without waking the connection's task.
//! Leaving the write to that task costs a delivery 10 % more CPU.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker, ready};

use axum::http::Request;
use futures_util::FutureExt;
use futures_util::task::AtomicWaker;
use h2::server::{Connection, SendResponse};
use h2::{Reason, RecvStream};
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::frame_gate::{FrameGate, GateControl};
use super::keep_alive::KeepAlive;
use super::responder::Data;
use super::{Io, log_failure};
use crate::http::server::CloseReason;
use crate::http::server::budget::Charge;
use crate::http::server::connection_state::ConnectionState;
use crate::http::server::shared_socket::SharedSocket;

/// Up to this many concurrent responses write their own frames to the socket. With more, as on a proxy's connection,
/// the connection's task writes the frames in batches.
const DIRECT_WRITE_RESPONSES_MAX: usize = 4;

tokio::task_local! {
    /// This is set while a task queues a frame that it will then write itself.
    static IS_WRITING_DIRECTLY: ();
}

/// An HTTP/2 connection that is shared by its own task and by its responses in flight, each of which holds one `Arc`
/// reference.
pub(super) struct SharedConnection<I> {
    /// This is `None` once the connection is closed.
    connection: Mutex<Option<Connection<FrameGate<SharedSocket<I>>, Data>>>,
    keep_alive: Mutex<KeepAlive>,
    pub(super) state: Arc<ConnectionState>,
    pub(super) gate: Arc<GateControl>,
    /// The charges of responses without a body, whose heads `h2` may still hold.
    unflushed: Mutex<Vec<Arc<Charge>>>,
    /// Whoever polls the connection uses this waker, so `h2` and the socket always wake the connection's task.
    task: Waker,
    connection_waker: Arc<ConnectionWaker>,
}

/// Wakes a task, unless the cause is a frame that is about to be written anyway.
#[derive(Default)]
struct ConnectionWaker(AtomicWaker);

impl Wake for ConnectionWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if IS_WRITING_DIRECTLY.try_with(|()| ()).is_err() {
            self.0.wake();
        }
    }
}

impl<I: Io> SharedConnection<I> {
    pub(super) fn new(
        mut connection: Connection<FrameGate<SharedSocket<I>>, Data>,
        state: Arc<ConnectionState>,
        gate: Arc<GateControl>,
    ) -> Self {
        let connection_waker = Arc::<ConnectionWaker>::default();
        let keep_alive = KeepAlive::new(connection.ping_pong().expect("taken only here")).into();
        Self {
            connection: Mutex::new(Some(connection)),
            keep_alive,
            state,
            gate,
            unflushed: Mutex::default(),
            task: Arc::clone(&connection_waker).into(),
            connection_waker,
        }
    }

    /// Reads and writes on behalf of the connection's task. Returns the next request, or `None` once the connection has
    /// ended.
    pub(super) fn poll_accept(&self, cx: &Context<'_>) -> Poll<Option<(Request<RecvStream>, SendResponse<Data>)>> {
        self.connection_waker.0.register(cx.waker());
        let mut connection = self.connection.lock();
        let Some(connection) = connection.as_mut() else { return Poll::Ready(None) };
        let accepted = ready!(connection.poll_accept(&mut Context::from_waker(&self.task)));
        Poll::Ready(accepted.and_then(|accepted| accepted.inspect_err(log_failure).ok()))
    }

    /// Calls `queue_frames`, which queues frames, and writes them if that is possible without waiting. Otherwise the connection's
    /// task does. Nothing is read, so what a client sends costs only that task's time.
    pub(super) fn write<T>(self: &Arc<Self>, queue_frames: impl FnOnce() -> T) -> T {
        if self.has_many_responses() {
            return queue_frames();
        }
        let Some(mut slot) = self.connection.try_lock() else {
            return queue_frames();
        };
        let Some(connection) = slot.as_mut() else { return queue_frames() };

        let queued = IS_WRITING_DIRECTLY.sync_scope((), || {
            self.keep_alive.lock().ping_early_if_nearly_due(&self.state);
            queue_frames()
        });

        let mut cx = Context::from_waker(&self.task);
        if let Poll::Ready(ended) = self.gate.with_reads_paused(|| connection.poll_closed(&mut cx)) {
            if let Err(error) = &ended {
                log_failure(error);
            }
            *slot = None;
            self.task.wake_by_ref();
        }
        queued
    }

    pub(super) fn hold_until_flushed(&self, charge: Arc<Charge>) {
        self.unflushed.lock().push(charge);
    }

    /// Frees the charges of [`Self::hold_until_flushed`].
    pub(super) fn record_flush(&self) {
        *self.unflushed.lock() = Vec::new();
    }

    /// Sets the flow-control window that all request bodies share.
    pub(super) fn set_window(&self, bytes: u32) {
        if let Some(connection) = self.connection.lock().as_mut() {
            connection.set_target_window_size(bytes);
        }
    }

    /// Queues a keep-alive ping if one is due. Returns when to check again, or `None` if the client has stopped
    /// answering.
    pub(super) fn check_keep_alive(&self) -> Option<Instant> {
        self.keep_alive.lock().check(&self.state)
    }

    /// How many requests are being handled, or have a response in flight.
    pub(super) fn responses_in_flight(self: &Arc<Self>) -> usize {
        Arc::strong_count(self) - 1
    }

    /// Whether so many responses are in flight that the connection's task should write their frames in batches.
    pub(super) fn has_many_responses(self: &Arc<Self>) -> bool {
        self.responses_in_flight() > DIRECT_WRITE_RESPONSES_MAX
    }

    /// The reason to report for a response that was cut off by its client or its connection.
    pub(super) fn close_reason(&self) -> CloseReason {
        if self.state.is_stalled() { CloseReason::Stalled } else { CloseReason::Client }
    }

    /// Refuses new requests, and ends the connection after those in flight.
    pub(super) fn shut_down(&self) {
        if let Some(connection) = self.connection.lock().as_mut() {
            connection.graceful_shutdown();
        }
    }

    /// Fails the requests in flight, and sends GOAWAY unless `h2` has done so. It doesn't wait for a socket that is full.
    pub(super) fn close(&self) {
        let Some(mut connection) = self.connection.lock().take() else { return };
        connection.abrupt_shutdown(Reason::NO_ERROR);
        // An exhausted tokio coop budget would look like a full socket.
        let _ = unconstrained(poll_fn(|cx| connection.poll_closed(cx))).now_or_never();
    }
}
