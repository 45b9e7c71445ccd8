//! Writes the body of one HTTP/2 response.
//!
//! `h2` would queue any amount of data. So it gets one chunk at a time, and the next only once flow control and the socket
//! have let the previous chunk pass.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::task::AtomicWaker;
use h2::{Reason, SendStream};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::Io;
use super::shared::SharedConnection;
use crate::broker::{Chunk, Sink};
use crate::domain::Position;
use crate::http::server::CloseReason;
use crate::http::server::connection_state::InFlightRequestGuard;
use crate::http::server::sse_writer::Transport;

/// Writes the body of an HTTP/2 response whose headers have already been queued.
pub(super) struct Responder<I> {
    stream: Mutex<SendStream<Data>>,
    unsent: Arc<UnsentBytes>,
    connection: Arc<SharedConnection<I>>,
    stall_timeout: Duration,
    _in_flight: InFlightRequestGuard,
    /// Tells the receiver of the request's body, if there is one, when the response has ended.
    _end: Option<oneshot::Sender<()>>,
}

/// How much of the last chunk `h2` still holds, and who waits for that to change.
#[derive(Default)]
struct UnsentBytes {
    bytes: AtomicUsize,
    /// Whether `h2` has dropped the chunk unsent. After a response's last chunk, this is the only sign that the client has
    /// gone.
    is_discarded: AtomicBool,
    task: AtomicWaker,
}

/// A chunk of a body, which reports how much of it `h2` has taken.
pub(super) struct Data {
    bytes: Bytes,
    unsent: Arc<UnsentBytes>,
}

impl Buf for Data {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.unsent.bytes.fetch_sub(count, Ordering::AcqRel);
        self.unsent.task.wake();
    }
}

impl Drop for Data {
    fn drop(&mut self) {
        if !self.bytes.is_empty() {
            self.unsent.is_discarded.store(true, Ordering::Release);
            self.unsent.task.wake();
        }
    }
}

impl<I: Io> Responder<I> {
    pub(super) fn new(
        stream: SendStream<Data>,
        connection: Arc<SharedConnection<I>>,
        stall_timeout: Duration,
        in_flight: InFlightRequestGuard,
        end: Option<oneshot::Sender<()>>,
    ) -> Self {
        Self {
            stream: Mutex::new(stream),
            unsent: Arc::default(),
            connection,
            stall_timeout,
            _in_flight: in_flight,
            _end: end,
        }
    }

    /// Waits until the previous chunk is sent, and then writes this one.
    pub(super) async fn write_chunk(&self, bytes: Bytes, is_last: bool) -> Result<(), CloseReason> {
        self.wait_until_sent().await?;
        self.send(bytes, is_last)?;
        self.wait_until_sent().await
    }

    /// Tells the client that the response is incomplete.
    pub(super) fn reset(&self, reason: Reason) {
        self.stream.lock().send_reset(reason);
    }

    fn send(&self, bytes: Bytes, is_last: bool) -> Result<(), CloseReason> {
        self.unsent.bytes.fetch_add(bytes.len(), Ordering::AcqRel);
        let data = Data { bytes, unsent: Arc::clone(&self.unsent) };
        self.connection.write(|| self.stream.lock().send_data(data, is_last)).map_err(|_| CloseReason::Client)
    }

    /// Waits until `h2` has taken the whole chunk. If that stalls for too long, only this response is reset, and not the
    /// connection.
    async fn wait_until_sent(&self) -> Result<(), CloseReason> {
        while let before @ 1.. = self.unsent_bytes() {
            let progress = poll_fn(|cx| {
                self.unsent.task.register(cx.waker());
                if self.unsent.is_discarded.load(Ordering::Acquire) {
                    return Poll::Ready(Err(self.connection.close_reason()));
                }
                if self.unsent_bytes() < before { Poll::Ready(Ok(())) } else { self.poll_closed(cx).map(Err) }
            });

            // The timeout future is boxed to keep the enclosing future small, since most writes never wait.
            let Ok(progress) = Box::pin(timeout(self.stall_timeout, progress)).await else {
                self.reset(Reason::CANCEL);
                return Err(CloseReason::Stalled);
            };
            progress?;
        }
        Ok(())
    }

    fn unsent_bytes(&self) -> usize {
        self.unsent.bytes.load(Ordering::Acquire)
    }
}

impl<I: Io> Transport for Responder<I> {
    fn write(&self, chunk: &Chunk) -> impl Future<Output = Result<(), CloseReason>> + Send {
        self.write_chunk(chunk.sse_bytes(), false)
    }

    fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        self.stream.lock().poll_reset(cx).map(|_| self.connection.close_reason())
    }

    fn end(&self) -> impl Future<Output = Result<(), CloseReason>> + Send {
        self.write_chunk(Bytes::new(), true)
    }
}

/// Lets the broker write directly. If such a write gets stuck, the stream's task notices with its next message or
/// keep-alive.
impl<I: Io> Sink for Responder<I> {
    fn try_send(&self, chunk: &Chunk, _: Position, _: Instant) -> bool {
        self.unsent_bytes() == 0 && self.send(chunk.sse_bytes(), false).is_ok()
    }
}
