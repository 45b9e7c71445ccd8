//! A shared handle to a socket, so that the server can still use the socket while hyper or `h2` owns it.

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::socket::Socket;

/// A cloneable handle to a socket, which is closed when the last clone is dropped.
#[derive(Debug)]
pub(super) struct SharedSocket<I>(Arc<Mutex<Socket<I>>>);

impl<I> Clone for SharedSocket<I> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<I: Unpin> SharedSocket<I> {
    pub(super) fn new(socket: Socket<I>) -> Self {
        Self(Arc::new(Mutex::new(socket)))
    }

    /// Returns the socket if this is the last clone.
    pub(super) fn into_inner(self) -> Option<Socket<I>> {
        Some(Arc::into_inner(self.0)?.into_inner())
    }
}

impl<I: AsyncRead + Unpin> SharedSocket<I> {
    /// Returns `Ready` once the client has closed its side of the connection.
    pub(super) fn poll_closed(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.0.lock().poll_closed(cx)
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for SharedSocket<I> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(cx, buf)
    }
}

impl<I: AsyncWrite + AsFd + Unpin> AsyncWrite for SharedSocket<I> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut socket = self.0.lock();
        socket.adjust_send_queue();
        Pin::new(&mut *socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(cx)
    }
}
