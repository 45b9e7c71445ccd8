//! TLS without certificates: the server has a key for this one connection (a raw public key, RFC 7250).
//!
//! That encrypts the connection, but doesn't say who is at its other end. The protocol inside must authenticate both
//! sides with proofs that cover the key, since a man in the middle has to present another one.

use std::io::{self, Write};
use std::sync::{Arc, LazyLock};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::Ed25519KeyPair;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs::sign, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, DigitallySignedStruct, PeerIncompatible, ServerConfig, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::provider;

/// Without a buffer, rustls makes a system call for every 4 KiB.
const READ_BYTES: usize = 32 * 1024;

/// The server's key for one connection.
pub(crate) struct ThrowawayKey {
    public: Vec<u8>,
    config: ServerConfig,
}

impl ThrowawayKey {
    pub(crate) fn generate() -> Self {
        let pair = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).expect("the operating system has random bytes");
        let private = sign::any_eddsa_type(&pair.as_ref().into()).expect("an Ed25519 key");
        let public = private.public_key().expect("rustls knows the format").to_vec();
        let key = Arc::new(CertifiedKey::new(vec![public.clone().into()], private));

        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has TLS 1.3")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        config.send_half_rtt_data = true;
        config.send_tls13_tickets = 0;
        Self { public, config }
    }

    pub(crate) fn public(&self) -> &[u8] {
        &self.public
    }

    /// Performs the server's side of the handshake. `greeting` is sent encrypted with the server's first flight, which
    /// saves a round trip.
    ///
    /// # Errors
    /// The handshake failed.
    pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        self,
        socket: S,
        greeting: &[u8],
    ) -> io::Result<TlsStream<BufReader<S>>> {
        let accepting = TlsAcceptor::from(Arc::new(self.config)).accept_with(
            BufReader::with_capacity(READ_BYTES, socket),
            |connection| {
                connection.writer().write_all(greeting).expect("a greeting fits into the empty buffer");
            },
        );
        Ok(accepting.await?.into())
    }

    /// Performs the client's side of the handshake. Also returns the public key that the server has proven to own.
    ///
    /// # Errors
    /// The handshake failed.
    pub(crate) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        socket: S,
    ) -> io::Result<(TlsStream<BufReader<S>>, Vec<u8>)> {
        static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
            let mut config = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(&[&TLS13])
                .expect("the provider has TLS 1.3")
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyKey(provider().signature_verification_algorithms)))
                .with_no_client_auth();
            config.resumption = Resumption::disabled();
            Arc::new(config)
        });

        // rustls needs a name. It sends none if that is an address.
        let no_name = ServerName::from(std::net::Ipv4Addr::UNSPECIFIED);
        let stream = TlsConnector::from(Arc::clone(&CONFIG))
            .connect(no_name, BufReader::with_capacity(READ_BYTES, socket))
            .await?;
        let key = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).expect("a server has a key").to_vec();
        Ok((stream.into(), key))
    }
}

/// Accepts any public key, if the server has the private one.
#[derive(Debug)]
struct AnyKey(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
