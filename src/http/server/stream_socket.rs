//! The socket of an SSE stream over HTTP/1.1, shared by the stream's task and the broker.
//!
//! The head has been encoded, and no request can follow. All that is left of the protocol is to write chunks, which the
//! broker has encoded. So an idle stream needs none of hyper's buffers.
//!
//! The task or the broker may begin a write. If the kernel doesn't take all of it at once, the stream's task finishes it, and the socket
//! refuses further chunks until then.
//!
//! The socket starts *corked*: it collects the head and the first chunks until the stream has to wait, and then sends them in one
//! write. Separate writes would take a tenth of the CPU time of a new stream.

use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::CloseReason;
use super::sse_writer::Transport;
use crate::broker::{Chunk, Sink};
use crate::domain::Position;

/// How much a client may send after its request. It is ignored: some clients pipeline a request or two.
const DISCARDED_INPUT_BYTES_MAX: usize = 16 * 1024;

/// The size limit of the buffer that combines a stream's headers and first chunks into one write.
const FIRST_WRITE_BYTES_MAX: usize = 4 * 1024;

static LAST_CHUNK: Bytes = Bytes::from_static(b"0\r\n\r\n");

#[derive(Debug)]
pub(super) struct StreamSocket<I>(Mutex<State<I>>);

#[derive(Debug)]
struct State<I> {
    io: I,
    /// The response headers and first chunks, buffered so that they take one write. It is empty after that write has
    /// begun.
    first_write_buffer: Vec<u8>,
    /// The bytes of the last write that the socket hasn't accepted yet, or the write's error. They are boxed, since
    /// most streams never have any.
    unsent: Result<Option<Box<UnsentBytes>>, CloseReason>,
    discarded_input_bytes: usize,
    stall_timeout: Duration,
    /// Wakes the stream's task.
    task: Waker,
}

/// The rest of a write, and the deadline for its next progress.
#[derive(Debug)]
struct UnsentBytes {
    bytes: Bytes,
    stall_timer: Pin<Box<Sleep>>,
}

impl<I: AsyncRead + AsyncWrite + Unpin> StreamSocket<I> {
    pub(super) fn new(io: I, head: Vec<u8>, stall_timeout: Duration) -> Self {
        Self(Mutex::new(State {
            io,
            first_write_buffer: head,
            unsent: Ok(None),
            discarded_input_bytes: 0,
            stall_timeout,
            task: Waker::noop().clone(),
        }))
    }

    /// Finishes the last write, and then writes `bytes`.
    async fn write_bytes(&self, bytes: &Bytes) -> Result<(), CloseReason> {
        let mut has_begun = false;
        poll_fn(|cx| {
            let mut state = self.0.lock();
            if !has_begun {
                if !state.first_write_buffer.is_empty()
                    && state.first_write_buffer.len() + bytes.len() <= FIRST_WRITE_BYTES_MAX
                {
                    state.first_write_buffer.extend_from_slice(bytes);
                    return Poll::Ready(Ok(()));
                }
                ready!(state.poll_flush(cx))?;
                state.begin_write(bytes);
                has_begun = true;
            }
            state.poll_flush(cx)
        })
        .await
    }
}

impl<I: AsyncRead + AsyncWrite + Send + Unpin + 'static> Transport for StreamSocket<I> {
    fn write(&self, chunk: &Chunk) -> impl Future<Output = Result<(), CloseReason>> + Send {
        self.write_bytes(chunk.http_chunk_bytes())
    }

    /// Finishes the broker's writes, until the client closes the connection, stops reading, or sends too much.
    fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        let mut state = self.0.lock();
        state.task.clone_from(cx.waker());
        if let Poll::Ready(Err(reason)) = state.poll_flush(cx) {
            return Poll::Ready(reason);
        }

        // Only reading shows that the client has closed the connection.
        let mut buffer = [0; 1024];
        while state.discarded_input_bytes <= DISCARDED_INPUT_BYTES_MAX {
            let mut buf = ReadBuf::new(&mut buffer);
            match ready!(Pin::new(&mut state.io).poll_read(cx, &mut buf)) {
                Ok(()) if !buf.filled().is_empty() => state.discarded_input_bytes += buf.filled().len(),
                Ok(()) => break,
                Err(error) => return Poll::Ready(CloseReason::from(&error)),
            }
        }
        Poll::Ready(CloseReason::Client)
    }

    async fn end(&self) -> Result<(), CloseReason> {
        self.write_bytes(&LAST_CHUNK).await?;
        poll_fn(|cx| self.0.lock().poll_flush(cx)).await?;

        // Without a shutdown, unread data from the client would reset the connection before the client has read the end.
        let stall_timeout = self.0.lock().stall_timeout;
        let _ = timeout(stall_timeout, poll_fn(|cx| Pin::new(&mut self.0.lock().io).poll_shutdown(cx))).await;
        Ok(())
    }
}

/// Lets the broker write directly to the socket.
impl<I: AsyncRead + AsyncWrite + Send + Unpin> Sink for StreamSocket<I> {
    fn try_send(&self, chunk: &Chunk, _: Position, _: Instant) -> bool {
        let mut state = self.0.lock();
        if !state.is_flushed() {
            return false;
        }
        state.begin_write(chunk.http_chunk_bytes());
        if !state.is_flushed() {
            state.task.wake_by_ref();
        }
        true
    }
}

impl<I: AsyncWrite + Unpin> State<I> {
    fn is_flushed(&self) -> bool {
        self.first_write_buffer.is_empty() && matches!(self.unsent, Ok(None))
    }

    /// Writes as much as is possible without waiting, and keeps the rest.
    fn begin_write(&mut self, bytes: &Bytes) {
        let mut rest = bytes.as_ref();
        // An exhausted tokio coop budget would look like a full socket buffer.
        self.unsent = match unconstrained(poll_fn(|cx| poll_write_all(&mut self.io, cx, &mut rest))).now_or_never() {
            Some(written) => written.map(|()| None),
            None => {
                let stall_timer = Box::pin(sleep(self.stall_timeout));
                Ok(Some(Box::new(UnsentBytes { bytes: bytes.slice_ref(rest), stall_timer })))
            }
        };
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        if !self.first_write_buffer.is_empty() {
            let first_write_buffer = Bytes::from(mem::take(&mut self.first_write_buffer));
            self.begin_write(&first_write_buffer);
        }

        let Some(unsent) = self.unsent.as_mut().map_err(|reason| *reason)? else { return Poll::Ready(Ok(())) };
        let before = unsent.bytes.len();
        if let Poll::Ready(written) = poll_write_all(&mut self.io, cx, &mut unsent.bytes) {
            self.unsent = written.map(|()| None);
            return Poll::Ready(written);
        }

        if unsent.bytes.len() < before {
            unsent.stall_timer.as_mut().reset(Instant::now() + self.stall_timeout);
        }
        unsent.stall_timer.as_mut().poll(cx).map(|()| Err(CloseReason::Stalled))
    }
}

/// Writes and flushes `bytes`, advancing them past the written part.
fn poll_write_all(
    io: &mut (impl AsyncWrite + Unpin),
    cx: &mut Context<'_>,
    bytes: &mut impl Buf,
) -> Poll<Result<(), CloseReason>> {
    while bytes.has_remaining() {
        match ready!(Pin::new(&mut *io).poll_write(cx, bytes.chunk())) {
            Ok(0) => return Poll::Ready(Err(CloseReason::Client)),
            Ok(written) => bytes.advance(written),
            Err(error) => return Poll::Ready(Err(CloseReason::from(&error))),
        }
    }
    Pin::new(io).poll_flush(cx).map_err(|error| CloseReason::from(&error))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt, BufWriter, duplex};
    use tokio::task::yield_now;
    use tokio::time::advance;

    use super::*;

    const STALL: Duration = Duration::from_secs(30);

    fn send(socket: &impl Sink, text: &str) -> bool {
        socket.try_send(&text.as_bytes().into(), Position::ZERO, Instant::now())
    }

    #[tokio::test]
    async fn a_partial_write_is_finished_before_anything_else_is_written() {
        let (mut client, server) = duplex(4);
        // Like TLS, it accepts all bytes, and then can't flush them.
        let socket = StreamSocket::new(BufWriter::new(server), Vec::new(), STALL);
        assert!(send(&socket, "first"));
        assert!(!send(&socket, "refused"));
        let (last, mut received) = (Bytes::from("last"), String::new());
        let write = async move { socket.write_bytes(&last).await };
        let (written, _) = tokio::join!(write, client.read_to_string(&mut received));
        assert_eq!((written, received.as_str()), (Ok(()), "5\r\nfirst\r\nlast"));
    }

    #[tokio::test]
    async fn headers_and_the_first_chunks_are_buffered_until_the_stream_waits_or_ends() {
        for (ends, expected) in [(false, "head first"), (true, "head first0\r\n\r\n")] {
            let (mut client, server) = duplex(100);
            let socket = StreamSocket::new(server, b"head ".to_vec(), STALL);
            socket.write_bytes(&"first".into()).await.expect("a write");
            assert!(!send(&socket, "refused"), "the broker must not overtake the head");
            assert!(client.read_u8().now_or_never().is_none());

            if ends {
                socket.end().await.expect("a write");
            } else {
                assert_eq!(poll_fn(|cx| socket.poll_closed(cx)).now_or_never(), None);
            }
            drop(socket);
            let mut received = String::new();
            client.read_to_string(&mut received).await.expect("text");
            assert_eq!(received, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_partial_write_continues_in_the_background_until_the_client_stalls() {
        let (mut client, server) = duplex(1);
        let socket = Arc::new(StreamSocket::new(server, Vec::new(), STALL));
        let shared = Arc::clone(&socket);
        let closed = tokio::spawn(poll_fn(move |cx| shared.poll_closed(cx)));
        yield_now().await;
        assert!(send(&*socket, "first"));
        for byte in *b"5\r\n" {
            advance(STALL - Duration::from_secs(1)).await;
            assert_eq!(client.read_u8().await.expect("a byte"), byte);
            yield_now().await;
        }
        let last_progress = Instant::now();
        assert_eq!(closed.await.expect("no panic"), CloseReason::Stalled);
        assert_eq!(last_progress.elapsed().as_secs(), STALL.as_secs());
    }
}
