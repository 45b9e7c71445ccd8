//! Request and response bodies that report their progress to the connection.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;

use super::connection_state::{ConnectionState, InFlightRequestGuard};
use super::{Chunks, CloseReason};
use crate::broker::{Chunk, Sink};

/// The body of a request, which notes when it was read to the end.
///
/// hyper closes an HTTP/1 connection whose request body wasn't read. The response then has to say so (`Connection:
/// close`), or the client's next request fails.
#[derive(Debug)]
pub(super) struct RequestBody {
    body: Incoming,
    is_read: Arc<AtomicBool>,
}

impl RequestBody {
    /// Returns the body, and a flag that is set once the body has been read to its end.
    pub(super) fn new(body: Incoming) -> (Self, Arc<AtomicBool>) {
        let is_read = Arc::new(AtomicBool::new(http_body::Body::is_end_stream(&body)));
        (Self { body, is_read: Arc::clone(&is_read) }, is_read)
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.is_none() || self.body.is_end_stream() {
            self.is_read.store(true, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a response. Its request is in flight until the body is dropped.
#[derive(Debug)]
pub(super) struct ResponseBody {
    /// The body for hyper to write. It is `None` for an SSE stream that writes directly to the socket after the
    /// headers.
    body: Option<Body>,
    _in_flight: InFlightRequestGuard,
}

impl ResponseBody {
    pub(super) fn new(body: Body, in_flight: InFlightRequestGuard) -> Self {
        Self { body: Some(body), _in_flight: in_flight }
    }

    /// Creates a body that never yields, so that hyper writes only the headers. The SSE stream then writes directly to
    /// the socket.
    pub(super) fn head_only(in_flight: InFlightRequestGuard) -> Self {
        Self { body: None, _in_flight: in_flight }
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.body.as_mut().map_or(Poll::Pending, |body| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_some_and(http_body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, http_body::Body::size_hint)
    }
}

/// A stream that hyper writes. hyper drops a body without giving a reason, so this wrapper tells the stream if its
/// connection has stalled.
pub(super) struct StreamBody<S: Chunks> {
    pub(super) chunks: S,
    pub(super) state: Arc<ConnectionState>,
}

impl<S: Chunks> Chunks for StreamBody<S> {
    fn next(&mut self, connection: Option<&Arc<dyn Sink>>) -> impl Future<Output = Option<Chunk>> + Send {
        self.chunks.next(connection)
    }

    fn is_broken(&self) -> bool {
        self.chunks.is_broken()
    }

    fn needs_short_send_queue(&self) -> bool {
        self.chunks.needs_short_send_queue()
    }

    fn interrupt(&mut self, reason: CloseReason) {
        self.chunks.interrupt(reason);
    }
}

impl<S: Chunks> Drop for StreamBody<S> {
    fn drop(&mut self) {
        if self.state.is_stalled() {
            self.interrupt(CloseReason::Stalled);
        }
    }
}
