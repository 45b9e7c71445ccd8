//! A connection's activity and timeouts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::http::Version;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Limits;

/// The state that a connection shares with its socket and its requests.
///
/// hyper uses one timeout both for an idle connection and for a slow request head. Here they are separate. A head has to be
/// complete within [`Limits::head_timeout`] of its first byte, or of the connection's start if it is the first head. A
/// connection may idle for [`Limits::idle_timeout`].
#[derive(Debug)]
pub(super) struct ConnectionState {
    head_timeout: Duration,
    idle_timeout: Duration,
    activity: Mutex<Activity>,
    /// The response is an SSE stream whose headers were passed to hyper.
    is_stream: AtomicBool,
    /// hyper has flushed all responses so far to the kernel.
    is_flushed: AtomicBool,
    is_stalled: AtomicBool,
    is_head_too_large: AtomicBool,
    has_unread_body: AtomicBool,
    is_write_blocked: AtomicBool,
    /// A stream needs a short send queue, and the socket has yet to shorten it.
    wants_short_send_queue: AtomicBool,
}

#[derive(Debug)]
struct Activity {
    requests_in_flight: usize,
    /// The bytes received so far of the next request's line and headers, for enforcing their size limit.
    head_bytes: usize,
    /// Whether the next byte begins a request head. This is never set over HTTP/2, where the byte may begin a ping.
    expects_head: bool,
    has_read: bool,
    /// The response in flight is a stream that hyper writes.
    is_streaming: bool,
    deadline: Instant,
    /// Wakes the connection's task when the last request in flight ends.
    waker: Option<Waker>,
}

impl ConnectionState {
    pub(super) fn new(limits: &Limits) -> Self {
        let Limits { head_timeout, idle_timeout, .. } = *limits;
        let deadline = Instant::now() + head_timeout;
        Self {
            head_timeout,
            idle_timeout,
            activity: Mutex::new(Activity {
                requests_in_flight: 0,
                head_bytes: 0,
                expects_head: false,
                has_read: false,
                is_streaming: false,
                deadline,
                waker: None,
            }),
            is_stream: AtomicBool::new(false),
            is_flushed: AtomicBool::new(true),
            is_stalled: AtomicBool::new(false),
            is_head_too_large: AtomicBool::new(false),
            has_unread_body: AtomicBool::new(false),
            is_write_blocked: AtomicBool::new(false),
            wants_short_send_queue: AtomicBool::new(false),
        }
    }

    /// When to close the connection if nothing happens. Pending while requests are in flight.
    pub(super) fn poll_deadline(&self, cx: &mut Context<'_>) -> Poll<Instant> {
        let mut activity = self.activity.lock();
        if activity.requests_in_flight == 0 {
            return Poll::Ready(activity.deadline);
        }
        activity.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    pub(super) fn is_idle(&self) -> bool {
        self.activity.lock().requests_in_flight == 0
    }

    pub(super) fn set_write_blocked(&self, is_blocked: bool) {
        self.is_write_blocked.store(is_blocked, Ordering::Relaxed);
    }

    /// Whether the last write or flush had to wait for the client.
    pub(super) fn is_write_blocked(&self) -> bool {
        self.is_write_blocked.load(Ordering::Relaxed)
    }

    pub(super) fn request_short_send_queue(&self) {
        self.wants_short_send_queue.store(true, Ordering::Relaxed);
    }

    pub(super) fn take_short_send_queue_request(&self) -> bool {
        self.wants_short_send_queue.load(Ordering::Relaxed)
            && self.wants_short_send_queue.swap(false, Ordering::Relaxed)
    }

    pub(super) fn record_bytes_read(&self, count: usize) {
        let mut activity = self.activity.lock();
        activity.has_read = true;
        if activity.requests_in_flight == 0 {
            activity.head_bytes += count;
            if activity.expects_head {
                activity.expects_head = false;
                activity.deadline = Instant::now() + self.head_timeout;
            }
        }
    }

    /// Whether anything was read since the last call.
    pub(super) fn take_has_read(&self) -> bool {
        std::mem::take(&mut self.activity.lock().has_read)
    }

    /// The bytes remaining under the header size limit `max`.
    pub(super) fn remaining_head_bytes(&self, max: usize) -> usize {
        let activity = self.activity.lock();
        if activity.requests_in_flight > 0 { usize::MAX } else { max.saturating_sub(activity.head_bytes) }
    }

    pub(super) fn head_too_large(&self) {
        self.is_head_too_large.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_head_too_large(&self) -> bool {
        self.is_head_too_large.load(Ordering::Relaxed)
    }

    /// Records a flush of the socket, which shows that hyper's own buffers are empty.
    pub(super) fn mark_flushed(&self) {
        self.is_flushed.store(true, Ordering::Relaxed);
    }

    /// Whether the responses to all requests so far were written completely.
    pub(super) fn is_between_responses(&self) -> bool {
        self.activity.lock().requests_in_flight == 0 && self.is_flushed.load(Ordering::Relaxed)
    }

    pub(super) fn mark_write_stalled(&self) {
        self.is_stalled.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Whether the last request was answered before its body was read to the end.
    pub(super) fn has_unread_body(&self) -> bool {
        self.has_unread_body.load(Ordering::Relaxed)
    }

    /// Whether hyper was given the response headers of an SSE stream whose events will be written directly to the
    /// socket.
    pub(super) fn has_stream_head(&self) -> bool {
        self.is_stream.load(Ordering::Relaxed)
    }

    /// Whether the head of a stream was written, so that its chunks can follow.
    pub(super) fn is_stream_ready(&self) -> bool {
        self.has_stream_head() && self.is_flushed.load(Ordering::Relaxed)
    }

    /// Whether hyper is writing the events of a stream.
    pub(super) fn is_streaming(&self) -> bool {
        self.activity.lock().is_streaming
    }

    /// Counts a request as in flight until the result is dropped.
    pub(super) fn begin_request(self: &Arc<Self>, version: Version) -> InFlightRequestGuard {
        let mut activity = self.activity.lock();
        activity.requests_in_flight += 1;
        activity.head_bytes = 0;
        drop(activity);
        InFlightRequestGuard { state: Arc::clone(self), is_http1: version < Version::HTTP_2 }
    }
}

/// A request in flight: from its head to the end of the response's body.
#[derive(Debug)]
pub(super) struct InFlightRequestGuard {
    state: Arc<ConnectionState>,
    is_http1: bool,
}

impl InFlightRequestGuard {
    /// Records that the response that hyper is about to write is the head of a stream.
    pub(super) fn begin_stream(&self) {
        self.state.is_flushed.store(false, Ordering::Relaxed);
        self.state.is_stream.store(true, Ordering::Relaxed);
    }

    /// Records that the response is a stream, and that hyper writes all of it.
    pub(super) fn stream_through_hyper(&self) {
        self.state.activity.lock().is_streaming = true;
    }

    /// Records that the request is answered before its body was read to the end.
    pub(super) fn leave_body_unread(&self) {
        self.state.has_unread_body.store(true, Ordering::Relaxed);
    }
}

impl Drop for InFlightRequestGuard {
    fn drop(&mut self) {
        // The end of the response may still be buffered.
        self.state.is_flushed.store(false, Ordering::Relaxed);
        let mut activity = self.state.activity.lock();
        activity.requests_in_flight -= 1;
        activity.is_streaming = false;
        activity.expects_head = self.is_http1;
        activity.deadline = Instant::now() + self.state.idle_timeout;

        // Wake the connection's task so that it starts its idle timer. Only HTTP/2 needs this, since an HTTP/1 response
        // ends within that task.
        let is_idle = activity.requests_in_flight == 0;
        let waker = if is_idle { activity.waker.take() } else { None };
        drop(activity);
        if let Some(waker) = waker
            && !self.is_http1
        {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn seconds_left(state: &ConnectionState) -> Option<u64> {
        match state.poll_deadline(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(deadline) => Some(deadline.duration_since(Instant::now()).as_secs()),
            Poll::Pending => None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn request_headers_and_idle_connections_have_separate_timeouts() {
        let state = Arc::new(ConnectionState::new(&Limits {
            head_timeout: 10 * SECOND,
            idle_timeout: 60 * SECOND,
            ..Limits::default()
        }));
        advance(SECOND).await;
        state.record_bytes_read(1);
        assert_eq!(seconds_left(&state), Some(9), "the first head has to be complete 10 s after the start");
        let request = state.begin_request(Version::HTTP_11);
        assert_eq!(seconds_left(&state), None);
        state.record_bytes_read(1);
        drop(request);
        assert_eq!(seconds_left(&state), Some(60));
        advance(30 * SECOND).await;
        state.record_bytes_read(1);
        assert_eq!(seconds_left(&state), Some(10));
        advance(SECOND).await;
        state.record_bytes_read(1);
        assert_eq!(seconds_left(&state), Some(9), "more bytes don't extend it");
    }

    #[tokio::test(start_paused = true)]
    async fn http2_pings_do_not_count_as_the_start_of_a_request() {
        let state = Arc::new(ConnectionState::new(&Limits { idle_timeout: 60 * SECOND, ..Limits::default() }));
        drop(state.begin_request(Version::HTTP_2));
        advance(SECOND).await;
        state.record_bytes_read(1);
        assert_eq!(seconds_left(&state), Some(59));
    }
}
