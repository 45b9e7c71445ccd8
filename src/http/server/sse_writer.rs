//! Writes a stream over HTTP/1.1 without hyper.
//!
//! The head has been written, and no request can follow. All that is left of the protocol is to write chunks, which the
//! broker has encoded. So an idle stream needs none of hyper's buffers, and takes a tenth of the memory.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::task::coop::{consume_budget, unconstrained};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{Chunks, CloseReason};

/// How much a client may send after its request. It is ignored: some clients pipeline a request or two.
const IGNORED_BYTES_MAX: usize = 16 * 1024;

const LAST_CHUNK: &[u8] = b"0\r\n\r\n";

/// A stream, and the socket that it owns.
#[derive(Debug)]
pub(super) struct SseWriter<I, S> {
    pub(super) socket: I,
    pub(super) stream: S,
    pub(super) stall_timeout: Duration,
    /// Ends a write that waits for the client.
    pub(super) abort: CancellationToken,
}

impl<I: AsyncRead + AsyncWrite + Unpin, S: Chunks> SseWriter<I, S> {
    /// Writes until the stream ends, the client closes the connection, or it doesn't read for too long.
    pub(super) async fn run(&mut self) -> CloseReason {
        match self.write_all().await {
            Ok(()) => {
                // Without it, unread data from the client would reset the connection before it has read the end.
                let _ = timeout(self.stall_timeout, self.socket.shutdown()).await;
                CloseReason::Stopped
            }
            Err(closed) => closed,
        }
    }

    async fn write_all(&mut self) -> Result<(), CloseReason> {
        let mut ignored_bytes = 0;
        loop {
            let chunk = tokio::select! {
                biased;
                chunk = self.stream.next() => chunk,
                closed = closed_by_client(&mut self.socket, &mut ignored_bytes) => return Err(closed),
            };
            match chunk {
                Some(chunk) => self.write(chunk.framed()).await?,
                None => return self.write(LAST_CHUNK).await,
            }
            // Lets other streams run while this one catches up.
            consume_budget().await;
        }
    }

    async fn write(&mut self, mut bytes: &[u8]) -> Result<(), CloseReason> {
        // An exhausted tokio coop budget would look like a full socket buffer.
        let written = unconstrained(poll_fn(|cx| Poll::Ready(poll_write_all(&mut self.socket, cx, &mut bytes)))).await;
        match written {
            Poll::Ready(written) => written.map_err(|error| reason(&error)),
            // Boxed, since most streams never need it.
            Poll::Pending => Box::pin(self.write_slowly(bytes)).await,
        }
    }

    async fn write_slowly(&mut self, mut bytes: &[u8]) -> Result<(), CloseReason> {
        loop {
            let before = bytes.len();
            let written = poll_fn(|cx| match poll_write_all(&mut self.socket, cx, &mut bytes) {
                Poll::Pending if bytes.len() < before => Poll::Ready(Ok(false)),
                written => written.map_ok(|()| true),
            });
            tokio::select! {
                written = timeout(self.stall_timeout, written) => match written {
                    Ok(Ok(true)) => return Ok(()),
                    Ok(Ok(false)) => {}
                    Ok(Err(error)) => return Err(reason(&error)),
                    Err(_) => return Err(CloseReason::Stalled),
                },
                () = self.abort.cancelled() => return Err(CloseReason::Stopped),
            }
        }
    }
}

/// Writes and flushes `bytes`, advancing the slice past the written part.
fn poll_write_all<I: AsyncWrite + Unpin>(
    socket: &mut I,
    cx: &mut Context<'_>,
    bytes: &mut &[u8],
) -> Poll<io::Result<()>> {
    while !bytes.is_empty() {
        let written = ready!(Pin::new(&mut *socket).poll_write(cx, bytes))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        *bytes = bytes.get(written..).unwrap_or_default();
    }
    Pin::new(socket).poll_flush(cx)
}

/// Why a socket failed. It times out when the client has acknowledged nothing for too long, because it doesn't read or
/// its network is gone.
fn reason(error: &io::Error) -> CloseReason {
    if error.kind() == io::ErrorKind::TimedOut { CloseReason::Stalled } else { CloseReason::Client }
}

/// Waits until the client has closed the connection, or has sent too much.
async fn closed_by_client<I: AsyncRead + Unpin>(socket: &mut I, ignored_bytes: &mut usize) -> CloseReason {
    poll_fn(|cx| {
        let mut buffer = [0; 1024];
        while *ignored_bytes <= IGNORED_BYTES_MAX {
            let mut buf = ReadBuf::new(&mut buffer);
            match ready!(Pin::new(&mut *socket).poll_read(cx, &mut buf)) {
                Ok(()) if !buf.filled().is_empty() => *ignored_bytes += buf.filled().len(),
                Ok(()) => break,
                Err(error) => return Poll::Ready(reason(&error)),
            }
        }
        Poll::Ready(CloseReason::Client)
    })
    .await
}
