//! Mutual TLS between nodes.

use std::fmt;
use std::io;
use std::sync::Arc;

use jiff::Timestamp;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::pem::{Identity, Pem, to_tls_error};
use super::reloadable::Reloadable;
use super::{TlsError, provider};
use crate::text::Input;

/// Makes mutual TLS connections between nodes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MutualTls(Arc<Reloadable<Configs, 3>>);

/// A TLS connection, as client or server.
type Stream = TlsStream<TcpStream>;

struct Configs {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    expires: Timestamp,
}

/// The certificate of a node that has connected.
#[derive(Clone)]
pub struct PeerCertificate(CertificateDer<'static>);

impl MutualTls {
    /// Loads the certificates and the key. `host` is the address at which other nodes reach this one. Does blocking
    /// I/O.
    ///
    /// # Errors
    /// The files can't be used, or other nodes would not accept the certificate.
    pub fn new(certificate: Input, key: Input, ca: Input, host: String) -> Result<Self, TlsError> {
        let make = move |files: &[Pem; 3]| configs(files, &host);
        Ok(Self(Arc::new(Reloadable::new([certificate, key, ca], Box::new(make))?)))
    }

    /// Performs the TLS handshake with the node at `host`, whose certificate must be valid for that host.
    ///
    /// # Errors
    /// The handshake failed.
    pub async fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let config = Arc::clone(&self.0.current().client);
        Ok(TlsConnector::from(config).connect(name, socket).await?.into())
    }

    /// Accepts the connection of a node.
    ///
    /// # Errors
    /// The handshake failed. Returns the socket; the other side has already received a TLS alert.
    pub async fn accept(&self, socket: TcpStream) -> Result<(Stream, PeerCertificate), (io::Error, TcpStream)> {
        let config = Arc::clone(&self.0.current().server);
        let stream = TlsAcceptor::from(config).accept(socket).into_fallible().await?;
        let chain = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let certificate = PeerCertificate(chain.expect("a certificate is required").clone().into_owned());
        Ok((stream.into(), certificate))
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

impl PeerCertificate {
    /// Whether the certificate is valid for a host: a name, or an IP address without brackets.
    pub(crate) fn is_for(&self, host: &str) -> bool {
        let (Ok(certificate), Ok(name)) = (ParsedCertificate::try_from(&self.0), ServerName::try_from(host)) else {
            return false;
        };
        rustls::client::verify_server_name(&certificate, &name).is_ok()
    }
}

impl fmt::Debug for PeerCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerCertificate(..)")
    }
}

/// Whether a connection failed with a TLS error rather than a socket error.
pub(crate) fn is_tls_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|source| source.is::<rustls::Error>())
}

/// Whether a connection failed because one side doesn't trust the other's certificate.
pub(crate) fn is_certificate_error(error: &io::Error) -> bool {
    use rustls::AlertDescription::{BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA};
    use rustls::Error::{AlertReceived, InvalidCertificate};
    matches!(
        error.get_ref().and_then(|source| source.downcast_ref()),
        Some(
            InvalidCertificate(_)
                | AlertReceived(BadCertificate | CertificateExpired | CertificateUnknown | DecryptError | UnknownCA)
        )
    )
}

fn configs(files: &[Pem; 3], host: &str) -> Result<Configs, TlsError> {
    let [certificate, key, ca] = files;
    let Identity { chain, key: private, expires } = Identity::read(certificate, key)?;

    let mut roots = RootCertStore::empty();
    for root in ca.certificates()? {
        roots.add(root).map_err(|source| TlsError::Unusable { path: ca.path.clone(), source })?;
    }
    let roots = Arc::new(roots);
    let no_ca = |_| TlsError::NoCertificate { path: ca.path.clone() };
    let server_verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider());
    let server_verifier = server_verifier.build().map_err(no_ca)?;
    let client_verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build().map_err(no_ca)?;

    // Verify this node's own certificate as other nodes will, so that a bad one fails on loading, not on connecting.
    let (own, rest) = chain.split_first().expect("there is at least one");
    let name = ServerName::try_from(host.to_owned()).map_err(|_| TlsError::Host { host: host.to_owned() })?;
    server_verifier
        .verify_server_cert(own, rest, &name, &[], UnixTime::now())
        .and_then(|_| client_verifier.verify_client_cert(own, rest, UnixTime::now()))
        .map_err(|source| TlsError::NotBelieved {
            path: certificate.path.clone(),
            authority: ca.path.clone(),
            host: host.to_owned(),
            source: Box::new(source),
        })?;

    // Both sides are this program, so TLS 1.3 is enough.
    let server = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]).and_then(|config| {
        config.with_client_cert_verifier(client_verifier).with_single_cert(chain.clone(), private.clone_key())
    });
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .and_then(|config| config.with_webpki_verifier(server_verifier).with_client_auth_cert(chain, private));
    let convert = |error| to_tls_error(error, certificate, key);
    let mut client = client.map_err(convert)?;

    // Resumed sessions skip the certificate checks, so an expired certificate would keep working until a node restarts.
    client.resumption = Resumption::disabled();
    Ok(Configs { client: Arc::new(client), server: Arc::new(server.map_err(convert)?), expires })
}
