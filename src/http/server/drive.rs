//! Runs a connection of either protocol, and closes it when it is idle or the server stops.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use tokio::time::{Instant, sleep_until};

use super::connection_state::ConnectionState;
use super::idle::Idle;
use super::{CloseReason, Server};
use crate::http::limits::Remote;

/// HTTP/1 or HTTP/2 on one connection.
pub(super) trait Protocol {
    /// Serves requests until the connection ends.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason>;

    /// Makes the connection close once the requests in flight have finished.
    fn shut_down(&mut self);
}

/// Runs a connection, and enforces its timeouts and the server's shutdown. Returns `Ok` when the socket is to be handed
/// to an SSE stream.
///
/// # Errors
/// The connection has ended, or must be closed.
pub(super) async fn drive<S>(
    connection: &mut impl Protocol,
    state: &ConnectionState,
    remote: Remote,
    server: &Server<S>,
) -> Result<(), CloseReason> {
    let mut timer = pin!(sleep_until(Instant::now() + server.limits.head_timeout));
    let mut stopping = pin!(server.closing.cancelled());
    let mut aborting = pin!(server.abort.cancelled());
    let mut closing = None;
    let mut idle: Option<Idle<'_>> = None;

    poll_fn(|cx| {
        if let Poll::Ready(reason) = connection.poll(cx) {
            // After a shutdown, the protocol reports an ordinary close, so the shutdown's reason is used instead.
            let reason = if reason == CloseReason::Client { closing.unwrap_or(reason) } else { reason };
            return Poll::Ready(Err(if state.is_stalled() { CloseReason::Stalled } else { reason }));
        }
        if state.is_stream_ready() {
            return Poll::Ready(Ok(()));
        }
        if aborting.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(CloseReason::Stopped));
        }

        // The connection is polled first, because a shutdown would discard a request that it hasn't parsed yet.
        if closing.is_none() && stopping.as_mut().poll(cx).is_ready() {
            closing = Some(CloseReason::Stopped);
            connection.shut_down();
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        // Polling the connection may have changed its deadline. If the timer fires too early, it is set again.
        loop {
            let Poll::Ready(deadline) = state.poll_deadline(cx) else {
                idle = None;
                return Poll::Pending;
            };

            // Without a request in flight, the connection may be evicted.
            let idle = match &mut idle {
                Some(idle) if idle.deadline == deadline => idle,
                idle => idle.insert(server.admission.idle.add(remote, true, deadline)),
            };
            if closing.is_none() && idle.poll_close(cx).is_ready() {
                closing = Some(CloseReason::Idle);
                connection.shut_down();
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }

            if deadline < timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(deadline);
            }
            ready!(timer.as_mut().poll(cx));
            if deadline <= Instant::now() {
                return Poll::Ready(Err(CloseReason::Idle));
            }
        }
    })
    .await
}
