//! A client's TLS connection, which holds no buffer while it is idle.
//!
//! `tokio-rustls` keeps a 4 KiB read buffer per connection, which is more than everything else that an idle stream
//! needs. This module therefore uses rustls's unbuffered API, and only moves bytes between rustls and the socket.

use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::{self, MaybeUninit};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, UnbufferedStatus};
use rustls::{HandshakeKind, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The size of one read from the socket, which fits the largest TLS record (RFC 8446, section 5.2).
const READ_BYTES: usize = 17 * 1024;

/// The limit on buffered bytes of an incomplete record or handshake message. It matches rustls's buffered API.
const INCOMPLETE_BYTES_MAX: usize = 64 * 1024;

/// The maximum plaintext per write, which also bounds the encrypted data that waits for the socket.
const WRITE_BYTES_MAX: usize = 64 * 1024;

/// The extra space reserved per write for TLS record headers and authentication tags. The buffer grows if it needs
/// more.
const OVERHEAD_BYTES: usize = 128;

// Scratch buffers for the current write. Allocating them for each write would make a delivery 5% more expensive.
thread_local! {
    static JOINED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static ENCRYPTED: RefCell<BytesMut> = RefCell::new(BytesMut::new());
}

/// The server's side of a TLS connection, after the handshake.
pub(crate) struct TlsSocket<I> {
    io: I,
    /// The session is boxed to keep the socket small, since each future that the socket is moved through reserves space
    /// for it.
    session: Box<Session>,
}

/// The TLS state and the buffers of a connection. Each buffer is freed when it becomes empty.
struct Session {
    connection: UnbufferedServerConnection,
    /// Received bytes that don't form a whole record or handshake message yet.
    incoming: BytesMut,
    /// Decrypted bytes that have not been read yet.
    plaintext: BytesMut,
    /// Encrypted bytes that have not been written to the socket yet.
    outgoing: BytesMut,
    is_closed_by_client: bool,
    is_closed: bool,
    /// The fatal error, if one has occurred. After it, rustls may only be called to encode the alert.
    failure: Option<Box<rustls::Error>>,
}

/// What to encrypt.
#[derive(Clone, Copy)]
enum Output<'a> {
    Nothing,
    Data(&'a [u8]),
    CloseNotify,
}

/// A connection whose handshake is under way. The caller decides when to answer the ClientHello, which takes most of the
/// handshake's CPU time. No method has a timeout.
#[derive(Debug)]
pub(crate) struct Handshake<I>(TlsSocket<I>);

impl<I: AsyncRead + AsyncWrite + Unpin> Handshake<I> {
    pub(super) fn new(config: Arc<ServerConfig>, io: I) -> io::Result<Self> {
        let session = Box::new(Session {
            connection: UnbufferedServerConnection::new(config).map_err(io::Error::other)?,
            incoming: BytesMut::new(),
            plaintext: BytesMut::new(),
            outgoing: BytesMut::new(),
            is_closed_by_client: false,
            is_closed: false,
            failure: None,
        });
        Ok(Self(TlsSocket { io, session }))
    }

    pub(crate) fn io(&self) -> &I {
        &self.0.io
    }

    /// Reads what may be a ClientHello, for [`Self::process`] to answer. Returns `false`, without reading, if the
    /// handshake expects no further ClientHello.
    pub(crate) async fn read_hello(&mut self) -> io::Result<bool> {
        if !self.0.session.expects_hello() {
            return Ok(false);
        }

        poll_fn(|cx| self.0.poll_send(cx)).await?;
        loop {
            poll_fn(|cx| self.0.poll_fill(cx)).await?;
            if !is_partial_handshake_record(&self.0.session.incoming) {
                return Ok(true);
            }
        }
    }

    /// Processes the input that has been read.
    pub(crate) fn process(&mut self) -> io::Result<()> {
        self.0.process_incoming(&mut Context::from_waker(Waker::noop()))
    }

    /// Performs the rest of the handshake.
    pub(crate) async fn finish(self) -> io::Result<TlsSocket<I>> {
        let Self(mut socket) = self;
        loop {
            poll_fn(|cx| socket.poll_send(cx)).await?;
            if !socket.session.connection.is_handshaking() {
                return Ok(socket);
            }
            if socket.session.is_closed_by_client {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            poll_fn(|cx| socket.poll_receive(cx)).await?;
        }
    }
}

/// Whether these bytes are only the beginning of a handshake record (RFC 8446, section 5.1). A ClientHello with a
/// post-quantum key share spans two packets. Waiting for both means that it queues only once for its turn to be
/// processed.
fn is_partial_handshake_record(bytes: &[u8]) -> bool {
    const HANDSHAKE: u8 = 22;
    match bytes {
        [HANDSHAKE, _, _, high, low, body @ ..] => body.len() < usize::from(u16::from_be_bytes([*high, *low])),
        _ => bytes.first() == Some(&HANDSHAKE),
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> TlsSocket<I> {
    /// Reads once from the socket, and processes all records that are complete.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_fill(cx))?;
        Poll::Ready(self.process_incoming(cx))
    }

    /// Reads once from the socket into the buffer of incoming bytes.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.session.incoming.len() >= INCOMPLETE_BYTES_MAX {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, "a TLS message is too large")));
        }

        let mut buffer = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut buffer);
        ready!(Pin::new(&mut self.io).poll_read(cx, &mut buffer))?;
        if buffer.filled().is_empty() {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed without TLS close_notify")));
        }

        self.session.incoming.extend_from_slice(buffer.filled());
        Poll::Ready(Ok(()))
    }

    fn process_incoming(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let processed = self.session.process(Output::Nothing);
        if processed.is_err() {
            // Send the alert that names the error, if the socket takes it at once.
            let _ = self.poll_send(cx);
        }
        processed
    }

    /// Writes all that is encrypted to the socket.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.session.outgoing.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.session.outgoing))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => consume(&mut self.session.outgoing, written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl Session {
    /// Whether a ClientHello has yet to be answered: the first one, or the second one after a HelloRetryRequest.
    fn expects_hello(&self) -> bool {
        let kind = self.connection.handshake_kind();
        matches!(kind, None | Some(HandshakeKind::FullWithHelloRetryRequest))
            && self.connection.negotiated_key_exchange_group().is_none()
            && !self.is_closed_by_client
    }

    /// Processes the complete records in `incoming`, and then encrypts `output`.
    fn process(&mut self, output: Output<'_>) -> io::Result<()> {
        let invalid = |error: &rustls::Error| io::Error::new(io::ErrorKind::InvalidData, error.clone());
        loop {
            // After a fatal error, continue only until rustls has encoded the alert that tells the client about it.
            if let Some(error) = &self.failure
                && !self.connection.wants_write()
            {
                return Err(invalid(error));
            }

            let UnbufferedStatus { mut discard, state } = self.connection.process_tls_records(&mut self.incoming);
            let mut outcome = None;
            match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record.map_err(|error| invalid(&error))?;
                        discard += record.discard;
                        self.plaintext.extend_from_slice(record.payload);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(mut record)) => {
                    append(&mut self.outgoing, 0, |space| match record.encode(space) {
                        Err(EncodeError::InsufficientSize(size)) => Ok(Err(size.required_size)),
                        encoded => encoded.map(Ok).map_err(io::Error::other),
                    })?;
                }
                // The records can count as transmitted, because they are in `outgoing` ahead of anything that is
                // encrypted later.
                Ok(ConnectionState::TransmitTlsData(records)) => records.done(),
                Ok(ConnectionState::PeerClosed) => self.is_closed_by_client = true,
                Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                    let bytes = if let Output::Data(data) = output { data.len() + OVERHEAD_BYTES } else { 0 };
                    outcome = Some(append(&mut self.outgoing, bytes, |space| {
                        let encrypted = match output {
                            Output::Nothing => Ok(0),
                            Output::Data(data) => traffic.encrypt(data, space),
                            Output::CloseNotify => traffic.queue_close_notify(space),
                        };
                        match encrypted {
                            Err(EncryptError::InsufficientSize(size)) => Ok(Err(size.required_size)),
                            encrypted => encrypted.map(Ok).map_err(io::Error::other),
                        }
                    }));
                }
                // In the remaining states no data can be sent: the handshake needs more bytes, or both sides have
                // closed.
                Ok(_) if matches!(output, Output::Data(_)) => outcome = Some(Err(io::ErrorKind::BrokenPipe.into())),
                Ok(_) => outcome = Some(Ok(())),
                Err(error) => self.failure = Some(Box::new(error)),
            }

            consume(&mut self.incoming, discard);
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
    }
}

/// Lets `write` append to a buffer, initially offering it `bytes` of space. `write` returns `Ok(Ok(used))`, or
/// `Ok(Err(needed))` to be called again with more space.
fn append(
    buffer: &mut BytesMut,
    mut bytes: usize,
    mut write: impl FnMut(&mut [u8]) -> io::Result<Result<usize, usize>>,
) -> io::Result<()> {
    let start = buffer.len();
    loop {
        buffer.resize(start + bytes, 0);
        let written = write(buffer.split_at_mut(start).1);
        let used = if let Ok(Ok(used)) = written { used } else { 0 };
        buffer.truncate(start + used);

        match written? {
            Ok(_) => return Ok(()),
            Err(needed) => bytes = needed,
        }
    }
}

/// Removes bytes from the start of a buffer, and frees the buffer if it becomes empty.
fn consume(buffer: &mut BytesMut, bytes: usize) {
    if bytes < buffer.len() {
        buffer.advance(bytes);
    } else if buffer.capacity() > 0 {
        *buffer = BytesMut::new();
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsSocket<I> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while self.session.plaintext.is_empty() && !self.session.is_closed_by_client {
            ready!(self.poll_receive(cx))?;
        }

        let plaintext = &mut self.session.plaintext;
        let count = plaintext.len().min(buf.remaining());
        buf.put_slice(plaintext.split_at(count).0);
        consume(plaintext, count);
        Poll::Ready(Ok(()))
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsSocket<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(cx))?;

        let data = buf.get(..WRITE_BYTES_MAX).unwrap_or(buf);
        let Self { io, session } = &mut *self;
        ENCRYPTED.with_borrow_mut(|encrypted| {
            // Encrypt into the scratch buffer, so that the connection only allocates for what the socket doesn't
            // accept.
            encrypted.clear();
            mem::swap(&mut session.outgoing, encrypted);
            let processed = session.process(Output::Data(data));
            mem::swap(&mut session.outgoing, encrypted);

            let written = if let Poll::Ready(written) = Pin::new(io).poll_write(cx, encrypted)? { written } else { 0 };
            if let Some(rest @ [_, ..]) = encrypted.get(written..) {
                session.outgoing.extend_from_slice(rest);
            }
            processed
        })?;

        // What the socket doesn't take now is left to the next write or flush.
        let _ = self.poll_send(cx)?;
        Poll::Ready(Ok(data.len()))
    }

    /// Concatenates the buffers, so that they share a TLS record and a system call.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [only] = bufs {
            return self.poll_write(cx, only);
        }

        ready!(self.poll_send(cx))?;
        JOINED.with_borrow_mut(|joined| {
            joined.clear();
            for buf in bufs {
                joined.extend_from_slice(buf.get(..WRITE_BYTES_MAX - joined.len()).unwrap_or(buf));
            }
            self.poll_write(cx, joined)
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.session.is_closed {
            self.session.is_closed = true;
            self.session.process(Output::CloseNotify)?;
        }

        ready!(self.poll_send(cx))?;
        match ready!(Pin::new(&mut self.io).poll_shutdown(cx)) {
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Poll::Ready(Ok(())),
            result => Poll::Ready(result),
        }
    }
}

impl<I: AsFd> AsFd for TlsSocket<I> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.io.as_fd()
    }
}

impl<I: fmt::Debug> fmt::Debug for TlsSocket<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsSocket").field("io", &self.io).finish_non_exhaustive()
    }
}

#[cfg(test)]
impl<I> TlsSocket<I> {
    pub(super) fn buffer_bytes(&self) -> usize {
        let Session { incoming, plaintext, outgoing, .. } = &*self.session;
        incoming.capacity() + plaintext.capacity() + outgoing.capacity()
    }
}
