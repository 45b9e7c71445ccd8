//! Errors of certificates, keys and handshakes.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use jiff::Timestamp;
use rustls::{CertificateError, OtherError};
use thiserror::Error;

/// Why a certificate or key can't be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TlsError {
    #[error("{} can't be read", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{} is too large for a certificate or key", path.display())]
    TooLarge { path: PathBuf },
    #[error("{} has no valid certificate in PEM", path.display())]
    NoCertificate { path: PathBuf },
    #[error("{} has no valid private key in PEM (encrypted ones are not supported)", path.display())]
    NoKey { path: PathBuf },
    #[error("the key in {} doesn't match the certificate in {}", key.display(), certificate.display())]
    Mismatch { certificate: PathBuf, key: PathBuf },
    #[error("the certificate in {} expired at {at}", path.display())]
    Expired { path: PathBuf, at: Timestamp },
    #[error("the certificate in {} is not valid before {from}: is this machine's clock right?", path.display())]
    NotYetValid { path: PathBuf, from: Timestamp },
    /// The node's own certificate is not trusted.
    #[error(
        "other nodes would not accept the certificate in {}: it must be signed by the CA in {}, be valid for {host}, \
         the address that this node advertises, and allow client and server authentication",
        path.display(),
        authority.display()
    )]
    NotBelieved { path: PathBuf, authority: PathBuf, host: String, source: Box<rustls::Error> },
    #[error("no certificate can be valid for {host}, the address that this node advertises")]
    Host { host: String },
    #[error("the certificate in {} and its key can't be used", path.display())]
    Unusable { path: PathBuf, source: rustls::Error },
}

/// Why a TLS handshake failed, for causes that a user can fix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsFault {
    /// The other side doesn't use TLS.
    Plain,
    /// The certificate of the other side is a CA certificate, not a server certificate.
    Authority,
    Expired,
    /// The certificate is not accepted for another reason.
    Untrusted,
}

impl TlsFault {
    /// Searches an error's sources for one of these faults. Returns `None` if there is none.
    pub(crate) fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        match error.downcast_ref() {
            Some(rustls::Error::InvalidMessage(_)) => return Some(Self::Plain),
            Some(rustls::Error::InvalidCertificate(invalid)) => return Some(Self::from_certificate_error(invalid)),
            _ => {}
        }

        let cause = match error.downcast_ref::<io::Error>() {
            // `io::Error::source` skips the wrapped error itself.
            Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
            None => error.source(),
        };
        cause.and_then(Self::of)
    }

    fn from_certificate_error(invalid: &CertificateError) -> Self {
        match invalid {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => Self::Expired,
            CertificateError::Other(OtherError(other))
                if matches!(other.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity)) =>
            {
                Self::Authority
            }
            _ => Self::Untrusted,
        }
    }
}
