//! The body of an HTTP/2 request.
//!
//! The connection's task takes each part out of `h2` as it arrives, even if the handler isn't reading. In `h2`, a byte of
//! data can keep a whole read buffer alive, and trailers can take 150 KiB. Here, data is copied and trailers are dropped.

use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use axum::http::HeaderMap;
use axum::http::header::{CONTENT_LENGTH, EXPECT};
use bytes::Bytes;
use h2::{FlowControl, Reason, RecvStream};
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::http::server::budget::{Charge, Permitted};
use crate::http::server::linger::discard_remaining_input;

/// The handler's side of a body.
pub(super) struct RequestBody {
    inbox: Arc<Mutex<Inbox>>,
    /// The unread part of the `Content-Length`, which `h2` enforces.
    remaining_bytes: Option<u64>,
    /// The request's charge, until the first read.
    charge: Option<Arc<Charge>>,
    /// Signals the first read of the body, if the client waits for `100 Continue`.
    first_read: Option<oneshot::Sender<()>>,
}

/// The connection's side of a body. If it is dropped early, the body fails.
pub(super) struct BodyReceiver {
    stream: RecvStream,
    inbox: Arc<Mutex<Inbox>>,
    _charge: Arc<Charge>,
}

/// What has arrived and hasn't been read. The connection's flow-control window limits it.
struct Inbox {
    bytes: Vec<u8>,
    state: InboxState,
    window: FlowControl,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum InboxState {
    Receiving,
    Complete,
    Incomplete,
    /// The handler has dropped the body.
    Discarding,
}

impl RequestBody {
    pub(super) fn new(headers: &HeaderMap, mut stream: RecvStream, charge: &Arc<Charge>) -> (Self, BodyReceiver) {
        let window = stream.flow_control().clone();
        let inbox =
            Arc::new(Mutex::new(Inbox { bytes: Vec::new(), state: InboxState::Receiving, window, reader: None }));
        let receiver = BodyReceiver { stream, inbox: Arc::clone(&inbox), _charge: Arc::clone(charge) };

        let remaining_bytes = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        (Self { inbox, remaining_bytes, charge: Some(Arc::clone(charge)), first_read: None }, receiver)
    }

    /// A signal to send `100 Continue`, if the client expects it (RFC 9110, section 10.1.1). As over HTTP/1.1, a request that is
    /// refused for its head gets only that response.
    pub(super) fn continue_signal(&mut self, headers: &HeaderMap) -> Option<oneshot::Receiver<()>> {
        let expects =
            headers.get_all(EXPECT).iter().any(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        let signal;
        (self.first_read, signal) = expects.then(oneshot::channel).unzip();
        signal
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if let Some(charge) = self.charge.take() {
            charge.release(Permitted::Upload);
        }
        if let Some(first_read) = self.first_read.take() {
            // The receiver is gone if the request has already been answered.
            let _ = first_read.send(());
        }

        let mut inbox = self.inbox.lock();
        let bytes = inbox.take();
        if bytes.is_empty() {
            inbox.reader = Some(cx.waker().clone());
            return match inbox.state {
                InboxState::Receiving => Poll::Pending,
                InboxState::Complete => Poll::Ready(None),
                InboxState::Incomplete | InboxState::Discarding => Poll::Ready(Some(Err(Reason::CANCEL.into()))),
            };
        }

        drop(inbox);
        self.remaining_bytes = self.remaining_bytes.map(|left| left.saturating_sub(bytes.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(bytes.into()))))
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining_bytes.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let mut inbox = self.inbox.lock();
        inbox.state = InboxState::Discarding;
        inbox.take();
    }
}

impl BodyReceiver {
    /// Receives the body until it ends. `response` closes when the response has ended.
    ///
    /// The rest of a body that was refused is then ignored, within limits. The protocol allows to reset its stream after the
    /// response (RFC 9113, section 8.1), but then httpx and curl may never show that response.
    pub(super) async fn run(mut self, response: oneshot::Receiver<()>) {
        let receive_all = poll_fn(|cx| {
            while ready!(self.poll_receive(cx)).is_some() {}
            Poll::Ready(())
        });
        tokio::select! {
            biased;
            () = receive_all => return,
            _ = response => {}
        }
        Box::pin(discard_remaining_input(|cx| self.poll_receive(cx))).await;
    }

    /// Moves the next part to the inbox. Returns its size, or `None` at the end of the body.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<Option<usize>> {
        let part = ready!(self.stream.poll_data(cx));
        let mut inbox = self.inbox.lock();
        let Some(Ok(bytes)) = part else {
            inbox.end(if part.is_none() { InboxState::Complete } else { InboxState::Incomplete });
            return Poll::Ready(None);
        };

        if inbox.state == InboxState::Discarding {
            inbox.reopen_window(bytes.len());
        } else {
            inbox.bytes.extend_from_slice(&bytes);
            inbox.wake_reader();
        }
        Poll::Ready(Some(bytes.len()))
    }
}

impl Drop for BodyReceiver {
    fn drop(&mut self) {
        self.inbox.lock().end(InboxState::Incomplete);
    }
}

impl Inbox {
    fn take(&mut self) -> Vec<u8> {
        self.reopen_window(self.bytes.len());
        mem::take(&mut self.bytes)
    }

    fn reopen_window(&mut self, bytes: usize) {
        if bytes > 0 {
            // This fails only if `h2` has already released the bytes of a stream that was reset.
            let _ = self.window.release_capacity(bytes);
        }
    }

    fn end(&mut self, state: InboxState) {
        if self.state == InboxState::Receiving {
            self.state = state;
            self.wake_reader();
        }
    }

    fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}
