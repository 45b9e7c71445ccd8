//! TLS to a server that the operator names, such as a database.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};

use super::authorities::{Authorities, is_signed, public_key};
use super::pem::{Identity, Pem, to_tls_error};
use super::{TlsError, names, provider};
use crate::text::Input;

/// Which certificates a client accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Certificates for the host from a CA that the system trusts, verified by the Web PKI's rules.
    System,
    /// Certificates from a CA in this file, verified by libpq's rules.
    File {
        file: Input,
        checks_name: bool,
    },
    Any,
}

/// The TLS settings of a client.
pub(crate) struct ClientTls {
    config: ClientConfig,
    /// What the custom [`Verifier`] checks. `None` if the standard verifier in `config` is used.
    check: Option<Check>,
}

#[derive(Clone, Debug)]
enum Check {
    Nothing,
    Chain(Arc<Authorities>),
    ChainAndName(Arc<Authorities>),
}

impl ClientTls {
    /// Loads the certificates. `identity` names the files of the client's own certificate and key. Does blocking I/O.
    ///
    /// # Errors
    /// A file can't be used.
    pub(crate) fn read(trust: Trust, identity: Option<(&Path, &Path)>) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        let check = match trust {
            Trust::System => {
                // If the system has no root certificates, every handshake fails with an unknown issuer.
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                None
            }
            Trust::File { file, checks_name: true } => Some(Check::ChainAndName(Authorities::read(&file)?.into())),
            Trust::File { file, checks_name: false } => Some(Check::Chain(Authorities::read(&file)?.into())),
            Trust::Any => Some(Check::Nothing),
        };

        let config = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let config = config.expect("the provider has the default versions").with_root_certificates(roots);
        let config = match identity {
            Some((certificate, key)) => config.with_client_cert_resolver(own_certificate(certificate, key)?),
            None => config.with_no_client_auth(),
        };
        Ok(Self { config, check })
    }

    /// The configuration for a connection to `host`.
    pub(crate) fn config(&self, host: &str) -> ClientConfig {
        let mut config = self.config.clone();
        if let Some(check) = self.check.clone() {
            let algorithms = config.crypto_provider().signature_verification_algorithms;
            let verifier = Verifier { check, host: host.to_owned(), algorithms };
            config.dangerous().set_certificate_verifier(Arc::new(verifier));
        }
        config
    }

    /// Whether the handshake must use the IP address as its server name, because `rustls` doesn't accept `host` as one.
    /// An example is Cloud SQL's `project:instance`, which appears as a certificate's common name. The certificate's
    /// name, if it is checked, is still compared with the host that was passed to [`Self::config`].
    pub(crate) fn needs_other_name(&self, host: &str) -> bool {
        self.check.is_some() && ServerName::try_from(host).is_err()
    }
}

/// Why the certificate of a server was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificateFault {
    Name,
    Validity,
    Chain,
}

impl CertificateFault {
    /// Searches an error's sources for a certificate error. Returns `None` if there is none.
    pub(crate) fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        if let Some(rustls::Error::InvalidCertificate(invalid)) = error.downcast_ref() {
            return Some(match invalid {
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => Self::Name,
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. } => Self::Validity,
                _ => Self::Chain,
            });
        }

        match error.downcast_ref::<io::Error>() {
            // `io::Error::source` skips the wrapped error itself.
            Some(error) => Self::of(error.get_ref()?),
            None => Self::of(error.source()?),
        }
    }
}

#[derive(Debug)]
struct Verifier {
    check: Check,
    host: String,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The handshake's signatures are verified even if the certificate isn't, because the channel binding of a SCRAM login
/// relies on them. They are verified with the bare public key, since `rustls` can't parse X.509 version 1.
impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match &self.check {
            Check::Nothing => {}
            Check::Chain(authorities) => authorities.verify(leaf, intermediates, now, self.algorithms.all)?,
            Check::ChainAndName(authorities) => {
                authorities.verify(leaf, intermediates, now, self.algorithms.all)?;
                names::verify(leaf, &self.host, authorities.may_constrain_names(intermediates))?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        if is_signed(&public_key(certificate)?, algorithms, message, signed.signature()) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(certificate)?, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Loads the client's certificate and key. It checks that they match, which `rustls` can't do for X.509 version 1.
fn own_certificate(certificate: &Path, key: &Path) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let certificate = Pem::read(&Input::file(certificate))?;
    let key = Pem::read(&Input::file(key))?;
    let Identity { chain, key: private, .. } = Identity::read(&certificate, &key)?;

    let private = provider().key_provider.load_private_key(private);
    let private = private.map_err(|error| to_tls_error(error, &certificate, &key))?;
    if private.public_key() != chain.first().and_then(|leaf| public_key(leaf).ok()) {
        return Err(TlsError::Mismatch { certificate: certificate.path, key: key.path });
    }
    Ok(Arc::new(CertifiedKey::new(chain, private).into()))
}
