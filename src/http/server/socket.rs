//! A socket with a write timeout and a size limit for request heads.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use tracing::debug;

use super::connection_state::ConnectionState;
use super::{CloseReason, SHORT_UNSENT_BYTES_MAX};
use crate::platform;

/// How much is read ahead to see whether the client has left. Some clients pipeline a request or two.
const READ_AHEAD_BYTES_MAX: usize = 16 * 1024;

/// Reports reads and flushes to the [`ConnectionState`]. A write fails if it makes no progress for too long, because
/// the client doesn't read or has disappeared.
#[derive(Debug)]
pub(super) struct Socket<S> {
    inner: S,
    /// The bytes that were read ahead from `inner`. Reads return them first.
    read_ahead: Bytes,
    state: Arc<ConnectionState>,
    /// Limit on bytes read before hyper has parsed a complete request head.
    head_bytes_max: usize,
    stall_timeout: Duration,
    /// The stall timer, which runs while a write is blocked.
    stall_timer: Option<Pin<Box<Sleep>>>,
    /// The response headers of an SSE stream. They are held back, so that they share one write with the first events.
    stream_head: Vec<u8>,
}

impl<S: Unpin> Socket<S> {
    pub(super) fn new(
        inner: S,
        read_ahead: Vec<u8>,
        state: Arc<ConnectionState>,
        head_bytes_max: usize,
        stall_timeout: Duration,
    ) -> Self {
        Self {
            inner,
            read_ahead: read_ahead.into(),
            state,
            head_bytes_max,
            stall_timeout,
            stall_timer: None,
            stream_head: Vec::new(),
        }
    }

    /// Returns the socket, and the bytes that have yet to be written to it.
    pub(super) fn into_parts(self) -> (S, Vec<u8>) {
        (self.inner, self.stream_head)
    }

    /// Records that the request's headers are too large, and returns an error that stops hyper. The connection's task
    /// then sends the error response.
    fn reject_head(&self) -> io::Error {
        self.state.head_too_large();
        io::Error::new(io::ErrorKind::InvalidData, "the head of a request is too large")
    }

    /// Blocks the empty 431 response that hyper writes for more than 100 headers, so that a descriptive error can be
    /// sent instead. hyper has no hook for this.
    fn intercept_empty_431(&self, output: &[u8]) -> io::Result<()> {
        let is_431 = output.starts_with(b"HTTP/1.1 431 ") || output.starts_with(b"HTTP/1.0 431 ");
        if is_431 && self.state.is_between_responses() { Err(self.reject_head()) } else { Ok(()) }
    }

    /// Records a timeout error as a stall. The kernel has the same timeout as the stall timer, and may fire first.
    fn report_timeout<T>(&self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if matches!(&result, Poll::Ready(Err(error)) if CloseReason::from(error) == CloseReason::Stalled) {
            self.state.mark_write_stalled();
        }
        result
    }

    fn check_stall<T>(&mut self, cx: &mut Context<'_>, write: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.state.set_write_blocked(write.is_pending());
        if write.is_ready() {
            self.stall_timer = None;
            return self.report_timeout(write);
        }

        let stall_timer = self.stall_timer.get_or_insert_with(|| Box::pin(sleep(self.stall_timeout)));
        std::task::ready!(stall_timer.as_mut().poll(cx));
        self.state.mark_write_stalled();
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client doesn't read")))
    }
}

impl<S: AsFd> Socket<S> {
    /// Shortens the kernel's send queue for the rest of the connection, if a stream has asked for that.
    pub(super) fn adjust_send_queue(&self) {
        if self.state.take_short_send_queue_request()
            && let Err(error) = platform::limit_send_queue(&self.inner, SHORT_UNSENT_BYTES_MAX, self.stall_timeout)
        {
            debug!(error = &error as &dyn std::error::Error, "can't configure a socket");
        }
    }
}

impl<S: AsyncRead + Unpin> Socket<S> {
    /// Ready when the client has closed its side. What it has sent before is kept for later reads.
    pub(super) fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut buffer = [0; 1024];
        while self.read_ahead.len() < READ_AHEAD_BYTES_MAX {
            let mut buf = ReadBuf::new(&mut buffer);
            let read = Pin::new(&mut self.inner).poll_read(cx, &mut buf);
            if std::task::ready!(self.report_timeout(read)).is_err() || buf.filled().is_empty() {
                return Poll::Ready(());
            }
            self.read_ahead = [&self.read_ahead, buf.filled()].concat().into();
        }
        Poll::Pending
    }

    fn read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.read_ahead.is_empty() {
            return Pin::new(&mut self.inner).poll_read(cx, buf);
        }
        let count = self.read_ahead.len().min(buf.remaining());
        buf.put_slice(&self.read_ahead.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let readable = self.state.remaining_head_bytes(self.head_bytes_max);
        if readable == 0 {
            return Poll::Ready(Err(self.reject_head()));
        }

        // The read must not go past the size limit of a request head.
        let before = buf.filled().len();
        let read = if readable >= buf.remaining() {
            self.read(cx, buf)
        } else {
            let mut part = ReadBuf::new(buf.initialize_unfilled_to(readable));
            let read = self.read(cx, &mut part);
            let count = part.filled().len();
            buf.advance(count);
            read
        };

        let count = buf.filled().len() - before;
        if count > 0 {
            self.state.record_bytes_read(count);
        }
        self.report_timeout(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.state.has_stream_head() {
            return Poll::Ready(io::Write::write(&mut self.stream_head, buf));
        }

        self.intercept_empty_431(buf)?;
        let write = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.check_stall(cx, write)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.state.has_stream_head() {
            return Poll::Ready(io::Write::write_vectored(&mut self.stream_head, bufs));
        }

        self.intercept_empty_431(bufs.first().map_or(&[], |first| first))?;
        let write = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.check_stall(cx, write)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush = Pin::new(&mut self.inner).poll_flush(cx);
        if flush.is_ready() {
            self.state.mark_flushed();
        }
        self.check_stall(cx, flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use socket2::SockRef;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, duplex, repeat};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::{Instant, advance, timeout};

    use super::*;
    use crate::http::Limits;

    const STALL: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn a_tcp_user_timeout_marks_the_connection_as_stalled() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let _client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("a connection");
        let (server, _) = listener.accept().await.expect("the client");
        SockRef::from(&server).set_tcp_user_timeout(Some(Duration::from_millis(100))).expect("a socket option");
        let state = Arc::new(ConnectionState::new(&Limits::default()));
        let mut socket = Socket::new(server, Vec::new(), Arc::clone(&state), usize::MAX, 2 * STALL);
        timeout(STALL, copy(&mut repeat(0), &mut socket))
            .await
            .expect("the kernel is first")
            .expect_err("nobody reads");
        assert!(state.is_stalled());
    }

    #[tokio::test]
    async fn a_response_body_is_never_mistaken_for_a_431_status_line() {
        let state = Arc::new(ConnectionState::new(&Limits::default()));
        let mut socket = Socket::new(Vec::new(), Vec::new(), Arc::clone(&state), usize::MAX, STALL);
        let request = state.begin_request(axum::http::Version::HTTP_11);
        socket.write_all(b"HTTP/1.1 431 ").await.expect("a part of the body");
        drop(request);
        socket.write_all(b"HTTP/1.1 431 ").await.expect("the buffered end of the body");
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_write_without_progress_times_out() {
        let state = Arc::new(ConnectionState::new(&Limits::default()));
        let (mut client, server) = duplex(1);
        let mut socket = Socket::new(server, Vec::new(), Arc::clone(&state), usize::MAX, STALL);

        let slow_reader = async {
            for _ in 0..3 {
                advance(STALL - Duration::from_secs(1)).await;
                client.read_u8().await.expect("a byte");
            }
        };
        let (written, ()) = tokio::join!(socket.write_all(b"abc"), slow_reader);
        written.expect("each byte is progress");
        assert!(!state.is_stalled());

        let started = Instant::now();
        let write = timeout(2 * STALL, socket.write_all(b"defg"));
        let error = write.await.expect("an end").expect_err("nobody reads");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(started.elapsed().as_secs(), STALL.as_secs());
        assert!(state.is_stalled());
    }
}
