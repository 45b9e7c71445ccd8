//! Writes an SSE stream to its client.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::task::coop::consume_budget;
use tokio_util::sync::CancellationToken;

use super::{Chunks, CloseReason};
use crate::broker::{Chunk, Sink};

/// What carries a stream once its head is sent: a connection of HTTP/1.1, or a stream of HTTP/2.
pub(super) trait Transport: Sink + 'static {
    /// Writes a chunk, after finishing any write that the broker has started directly. Fails if the client has gone, or
    /// doesn't read for too long.
    fn write(&self, chunk: &Chunk) -> impl Future<Output = Result<(), CloseReason>> + Send;

    /// Ready when nothing more can be written.
    fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<CloseReason>;

    /// Writes the end of the response.
    fn end(&self) -> impl Future<Output = Result<(), CloseReason>> + Send;
}

/// A stream and its transport.
#[derive(Debug)]
pub(super) struct SseWriter<T, S> {
    pub(super) transport: Arc<T>,
    pub(super) stream: S,
    /// Cancelling this token aborts a write that waits for the client.
    pub(super) abort: CancellationToken,
}

impl<T: Transport, S: Chunks> SseWriter<T, S> {
    /// Writes until the stream ends, the client closes it, or doesn't read for too long.
    pub(super) async fn run(&mut self) -> CloseReason {
        // Lets the broker write directly while this task waits.
        let sink: Arc<dyn Sink> = self.transport.clone();
        let closed = loop {
            let chunk = tokio::select! {
                biased;
                chunk = self.stream.next(Some(&sink)) => chunk,
                closed = poll_fn(|cx| self.transport.poll_closed(cx)) => break closed,
            };
            let Some(chunk) = chunk else {
                let ended = Box::pin(self.abort.run_until_cancelled(self.transport.end())).await;
                return ended.and_then(Result::err).unwrap_or(CloseReason::Stopped);
            };

            tokio::select! {
                biased;
                written = self.transport.write(&chunk) => if let Err(closed) = written { break closed },
                () = self.abort.cancelled() => return CloseReason::Stopped,
            }
            // Lets other streams run while this one catches up.
            consume_budget().await;
        };

        self.stream.interrupt(closed);
        closed
    }
}
