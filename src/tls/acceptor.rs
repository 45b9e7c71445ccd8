//! TLS for clients, without client certificates.

use std::io;
use std::sync::Arc;

use jiff::Timestamp;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::Ticketer;
use thiserror::Error;
use tokio::net::TcpStream;

use super::pem::{Identity, Pem, to_tls_error};
use super::reloadable::Reloadable;
use super::socket::Handshake;
use super::{TlsError, provider};
use crate::text::Input;

/// ALPN protocols, in order of preference.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Accepts TLS connections of clients. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Acceptor(Arc<Reloadable<Server, 2>>);

#[derive(Debug)]
struct Server {
    config: Arc<ServerConfig>,
    expires: Timestamp,
}

/// Why a TLS connection failed.
#[derive(Debug, Error)]
pub(crate) enum AcceptError {
    /// The client sends plain HTTP. Nothing was read from the socket.
    #[error("the client doesn't use TLS")]
    Plain(TcpStream),
    #[error("the TLS handshake failed")]
    Handshake(#[from] io::Error),
}

impl Acceptor {
    /// Reads a certificate chain and its private key. Does blocking I/O.
    pub(crate) fn new(certificate: Input, key: Input) -> Result<Self, TlsError> {
        Ok(Self(Arc::new(Reloadable::new([certificate, key], Box::new(server))?)))
    }

    /// Begins a handshake whose steps the caller runs. It has no timeout.
    pub(crate) async fn begin(&self, socket: TcpStream) -> Result<Handshake<TcpStream>, AcceptError> {
        let socket = refuse_plain(socket).await?;
        Ok(Handshake::new(self.config(), socket)?)
    }

    pub(super) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.current().config)
    }

    /// Reads the files again, and uses them if they have changed. Does blocking I/O.
    pub(crate) fn reload(&self) -> Result<(), TlsError> {
        self.0.reload()
    }

    /// When the certificate expires.
    pub(crate) fn expires(&self) -> Timestamp {
        self.0.current().expires
    }
}

async fn refuse_plain(socket: TcpStream) -> Result<TcpStream, AcceptError> {
    let mut first = [0];
    // An HTTP request begins with an upper-case letter, a TLS record never does.
    if socket.peek(&mut first).await? > 0 && first[0].is_ascii_uppercase() {
        return Err(AcceptError::Plain(socket));
    }
    Ok(socket)
}

fn server([certificate, key]: &[Pem; 2]) -> Result<Server, TlsError> {
    let Identity { chain, key: private, expires } = Identity::read(certificate, key)?;
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .and_then(|config| config.with_no_client_auth().with_single_cert(chain, private));
    let mut config = config.map_err(|error| to_tls_error(error, certificate, key))?;

    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).into();
    // Without session tickets, only the last 256 sessions could be resumed. The ticket keys are random, and rotate
    // every six hours.
    config.ticketer = Ticketer::new().map_err(|error| to_tls_error(error, certificate, key))?;
    Ok(Server { config: Arc::new(config), expires })
}
