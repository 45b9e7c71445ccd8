//! Writes an SSE stream over HTTP/1.1 without hyper.
//!
//! The head has been written, and no request can follow. All that is left of the protocol is to write chunks, which the
//! broker has encoded. So an idle stream needs none of hyper's buffers, and takes a tenth of the memory.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::coop::consume_budget;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::stream_socket::StreamSocket;
use super::{Chunks, CloseReason};
use crate::broker::Sink;

static LAST_CHUNK: Bytes = Bytes::from_static(b"0\r\n\r\n");

/// A stream and its socket.
#[derive(Debug)]
pub(super) struct SseWriter<I, S> {
    pub(super) socket: Arc<StreamSocket<I>>,
    pub(super) stream: S,
    /// Ends a write that waits for the client.
    pub(super) abort: CancellationToken,
}

impl<I: AsyncRead + AsyncWrite + Send + Unpin + 'static, S: Chunks> SseWriter<I, S> {
    /// Writes until the stream ends, the client closes the connection, or it doesn't read for too long.
    pub(super) async fn run(&mut self) -> CloseReason {
        match self.write_all().await {
            Ok(()) => {
                // Without it, unread data from the client would reset the connection before it has read the end.
                let _ = timeout(self.socket.stall_timeout(), self.socket.shut_down()).await;
                CloseReason::Stopped
            }
            Err(closed) => closed,
        }
    }

    async fn write_all(&mut self) -> Result<(), CloseReason> {
        // Lets the broker write to the socket directly while this task waits.
        let sink: Arc<dyn Sink> = self.socket.clone();
        loop {
            let chunk = tokio::select! {
                biased;
                chunk = self.stream.next(Some(&sink)) => chunk,
                closed = poll_fn(|cx| self.socket.poll_closed(cx)) => return Err(closed),
            };
            match chunk {
                Some(chunk) => self.write(chunk.http_chunk_bytes()).await?,
                None => return self.write(&LAST_CHUNK).await,
            }
            // Lets other streams run while this one catches up.
            consume_budget().await;
        }
    }

    async fn write(&mut self, bytes: &Bytes) -> Result<(), CloseReason> {
        tokio::select! {
            biased;
            written = self.socket.write(bytes) => written,
            () = self.abort.cancelled() => Err(CloseReason::Stopped),
        }
    }
}
