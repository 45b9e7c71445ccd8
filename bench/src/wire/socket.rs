//! Connections with or without TLS, which count the bytes that they receive.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider, kx_group};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, HandshakeKind, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{SERVER_NAME, identity};

/// Without a buffer, rustls makes a system call for every 4 KiB.
const TLS_READ_BYTES: usize = 32 * 1024;

/// The sessions that a client keeps: eight for each of a few servers.
const SESSIONS_MAX: usize = 32;

/// The TLS settings of clients, by their number. Clients that keep no sessions share them.
#[derive(Clone, Debug)]
pub(crate) struct Tls(Arc<[Arc<ClientConfig>]>);

#[derive(Debug)]
pub(crate) enum Socket {
    Plain(Counted),
    Tls(Box<TlsStream<BufReader<Counted>>>),
}

#[derive(Debug)]
pub(crate) struct Counted {
    tcp: TcpStream,
    received: ByteCount,
}

/// The bytes read from a TCP socket so far, including the framing of TLS and HTTP.
#[derive(Clone, Debug, Default)]
pub(crate) struct ByteCount(Arc<AtomicU64>);

impl Tls {
    /// Offers one protocol by ALPN, and keeps no sessions. Allows only TLS 1.3 with X25519 and AES-128-GCM, so that all
    /// servers do the same work.
    pub(super) fn new(protocol: &str) -> Self {
        let provider = CryptoProvider {
            cipher_suites: vec![cipher_suite::TLS13_AES_128_GCM_SHA256],
            kx_groups: vec![kx_group::X25519],
            ..default_provider()
        };
        let mut roots = RootCertStore::empty();
        roots.add(identity().cert.der().clone()).expect("the certificate is valid");
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the cipher suite is one of TLS 1.3")
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![protocol.into()];
        config.resumption = Resumption::disabled();
        Self([Arc::new(config)].into())
    }

    /// The same, for this many clients that each resume their own sessions, as browsers do.
    pub(super) fn keeping_sessions(&self, clients: usize) -> Self {
        let with_sessions = |number| {
            let mut config = self.config(number);
            Arc::make_mut(&mut config).resumption = Resumption::in_memory_sessions(SESSIONS_MAX);
            config
        };
        Self((0..clients).map(with_sessions).collect())
    }

    pub(super) fn config(&self, number: usize) -> Arc<ClientConfig> {
        Arc::clone(self.0.get(number % self.0.len()).expect("a remainder is below its divisor"))
    }
}

impl Socket {
    /// Completes the handshake, if there is one.
    pub(super) async fn new(tcp: TcpStream, tls: Option<Arc<ClientConfig>>) -> io::Result<Self> {
        tcp.set_nodelay(true)?;
        let counted = Counted { tcp, received: ByteCount::default() };
        let Some(config) = tls else { return Ok(Self::Plain(counted)) };
        let name = ServerName::try_from(SERVER_NAME).map_err(io::Error::other)?;
        let buffered = BufReader::with_capacity(TLS_READ_BYTES, counted);
        let handshake = Box::pin(TlsConnector::from(config).connect(name, buffered));
        Ok(Self::Tls(Box::new(handshake.await?)))
    }

    pub(super) fn received(&self) -> ByteCount {
        match self {
            Self::Plain(counted) => counted.received.clone(),
            Self::Tls(tls) => tls.get_ref().0.get_ref().received.clone(),
        }
    }

    pub(super) fn resumed_a_session(&self) -> bool {
        matches!(self, Self::Tls(tls) if tls.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed))
    }

    fn writer(self: Pin<&mut Self>) -> Pin<&mut (dyn AsyncWrite + Unpin)> {
        match self.get_mut() {
            Self::Plain(counted) => Pin::new(counted),
            Self::Tls(tls) => Pin::new(tls),
        }
    }
}

impl ByteCount {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(counted) => Pin::new(counted).poll_read(context, buffer),
            Self::Tls(tls) => Pin::new(tls).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.writer().poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer().poll_shutdown(context)
    }
}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.tcp).poll_read(context, buffer))?;
        self.received.0.fetch_add((buffer.filled().len() - before) as u64, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Counted {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write(context, bytes)
    }

    // rustls writes the records of a handshake together.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write_vectored(context, parts)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(context)
    }
}
