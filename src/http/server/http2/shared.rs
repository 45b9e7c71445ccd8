//! An HTTP/2 connection to which the tasks of its responses, and the broker, write without waking the connection's task.
//! Leaving the write to that task costs a delivery 10 % more CPU.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker, ready};

use axum::http::Request;
use futures_util::FutureExt;
use futures_util::task::AtomicWaker;
use h2::server::{Connection, SendResponse};
use h2::{Reason, RecvStream};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::keep_alive::KeepAlive;
use super::responder::Data;
use super::{Io, log_failure};
use crate::http::server::CloseReason;
use crate::http::server::connection_state::ConnectionState;
use crate::http::server::shared_socket::SharedSocket;

/// With more responses in flight, as on a proxy's connection, frames are left to the connection's task, which writes those of
/// many responses at once.
const DIRECT_RESPONSES_MAX: usize = 4;

tokio::task_local! {
    /// This is set while a task queues a frame that it will then write itself.
    static WILL_WRITE: ();
}

/// The connection's task holds one reference, and so does each response in flight.
pub(super) struct SharedConnection<I> {
    /// This is `None` once the connection is closed.
    connection: Mutex<Option<Connection<SharedSocket<I>, Data>>>,
    keep_alive: parking_lot::Mutex<KeepAlive>,
    state: Arc<ConnectionState>,
    /// Whoever polls the connection uses this waker, so `h2` and the socket always wake the connection's task.
    task: Waker,
    target: Arc<ConnectionWaker>,
}

/// Wakes a task, unless the cause is a frame that is about to be written anyway.
#[derive(Default)]
struct ConnectionWaker(AtomicWaker);

impl Wake for ConnectionWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if WILL_WRITE.try_with(|()| ()).is_err() {
            self.0.wake();
        }
    }
}

impl<I: Io> SharedConnection<I> {
    pub(super) fn new(mut connection: Connection<SharedSocket<I>, Data>, state: Arc<ConnectionState>) -> Self {
        let target = Arc::<ConnectionWaker>::default();
        let keep_alive = KeepAlive::new(connection.ping_pong().expect("taken only here")).into();
        Self { connection: Mutex::new(Some(connection)), keep_alive, state, task: Arc::clone(&target).into(), target }
    }

    /// Reads and writes on behalf of the connection's task. Returns the next request, or `None` once the connection has
    /// ended.
    pub(super) fn poll_accept(&self, cx: &Context<'_>) -> Poll<Option<(Request<RecvStream>, SendResponse<Data>)>> {
        self.target.0.register(cx.waker());
        let mut connection = self.lock();
        let Some(connection) = connection.as_mut() else { return Poll::Ready(None) };
        let accepted = ready!(connection.poll_accept(&mut Context::from_waker(&self.task)));
        Poll::Ready(accepted.and_then(|accepted| accepted.inspect_err(log_failure).ok()))
    }

    /// Calls `queue`, which queues frames, and writes them if that is possible without waiting. Otherwise the connection's
    /// task does. Nothing is read, so what a client sends costs only that task's time.
    pub(super) fn write<T>(self: &Arc<Self>, queue: impl FnOnce() -> T) -> T {
        if self.has_many_responses() {
            return queue();
        }
        let Ok(mut slot) = self.connection.try_lock() else {
            return queue();
        };
        let Some(connection) = slot.as_mut() else { return queue() };

        let queued = WILL_WRITE.sync_scope((), || {
            self.keep_alive.lock().piggyback(&self.state);
            queue()
        });

        let mut cx = Context::from_waker(&self.task);
        if let Poll::Ready(ended) = self.state.write_only(|| connection.poll_closed(&mut cx)) {
            if let Err(error) = &ended {
                log_failure(error);
            }
            *slot = None;
            self.task.wake_by_ref();
        }
        queued
    }

    /// See [`KeepAlive::check`].
    pub(super) fn check_keep_alive(&self) -> Option<Instant> {
        self.keep_alive.lock().check(&self.state)
    }

    /// How many requests are being handled, or have a response in flight.
    pub(super) fn responses(self: &Arc<Self>) -> usize {
        Arc::strong_count(self) - 1
    }

    /// Whether frames are left to the connection's task.
    pub(super) fn has_many_responses(self: &Arc<Self>) -> bool {
        self.responses() > DIRECT_RESPONSES_MAX
    }

    /// The reason to report for a response that was cut off by its client or its connection.
    pub(super) fn close_reason(&self) -> CloseReason {
        if self.state.is_stalled() { CloseReason::Stalled } else { CloseReason::Client }
    }

    /// Refuses new requests, and ends the connection after those in flight.
    pub(super) fn shut_down(&self) {
        if let Some(connection) = self.lock().as_mut() {
            connection.graceful_shutdown();
        }
    }

    /// Fails the requests in flight, and sends GOAWAY unless `h2` has done so. It doesn't wait for a socket that is full.
    pub(super) fn close(&self) {
        let Some(mut connection) = self.lock().take() else { return };
        connection.abrupt_shutdown(Reason::NO_ERROR);
        // An exhausted tokio coop budget would look like a full socket.
        let _ = unconstrained(poll_fn(|cx| connection.poll_closed(cx))).now_or_never();
    }

    fn lock(&self) -> MutexGuard<'_, Option<Connection<SharedSocket<I>, Data>>> {
        self.connection.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
