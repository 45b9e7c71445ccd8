//! PEM files with certificates and keys.

use std::io::ErrorKind;
use std::path::PathBuf;

use jiff::Timestamp;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use super::TlsError;
use crate::text::{Input, unindented};

/// The content of a PEM file.
pub(super) struct Pem {
    /// The name of the input, for error messages.
    pub(super) path: PathBuf,
    pub(super) text: Vec<u8>,
}

impl Pem {
    /// Reads PEM text from a file or a variable, and removes its indentation. Does blocking I/O.
    pub(super) fn read(input: &Input) -> Result<Self, TlsError> {
        let path = input.name();
        match input.read_non_empty() {
            Ok(text) => Ok(Self { path, text: unindented(&text) }),
            Err(error) if error.kind() == ErrorKind::FileTooLarge => Err(TlsError::TooLarge { path }),
            Err(source) => Err(TlsError::Unreadable { path, source }),
        }
    }

    /// Parses all certificates in the file. Fails if there are none.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.text).collect();
        let certificates = certificates.ok().filter(|certificates| !certificates.is_empty());
        certificates.ok_or_else(|| self.no_certificate())
    }

    fn key(&self) -> Result<PrivateKeyDer<'static>, TlsError> {
        PrivateKeyDer::from_pem_slice(&self.text).map_err(|_| TlsError::NoKey { path: self.path.clone() })
    }

    fn no_certificate(&self) -> TlsError {
        TlsError::NoCertificate { path: self.path.clone() }
    }
}

/// A certificate chain that is valid now, and its key.
pub(super) struct Identity {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) expires: Timestamp,
}

impl Identity {
    pub(super) fn read(certificate: &Pem, key: &Pem) -> Result<Self, TlsError> {
        let chain = certificate.certificates()?;
        let [from, expires] = chain.first().and_then(validity).ok_or_else(|| certificate.no_certificate())?;

        let path = certificate.path.clone();
        let now = Timestamp::now();
        if expires < now {
            return Err(TlsError::Expired { path, at: expires });
        }
        if from > now {
            return Err(TlsError::NotYetValid { path, from });
        }
        Ok(Self { chain, key: key.key()?, expires })
    }
}

/// When a certificate in DER expires. `None` if it is malformed.
pub(crate) fn expires(certificate: &[u8]) -> Option<Timestamp> {
    validity(&CertificateDer::from(certificate)).map(|[_, expires]| expires)
}

/// The start and end of a certificate's validity.
fn validity(certificate: &CertificateDer<'_>) -> Option<[Timestamp; 2]> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let validity = certificate.tbs_certificate().validity();
    let timestamp = |time: x509_cert::time::Time| Timestamp::try_from(time.to_system_time()).ok();
    Some([timestamp(validity.not_before)?, timestamp(validity.not_after)?])
}

/// Converts an error that `rustls` reported for a certificate and its key into a `TlsError` that names the files.
pub(super) fn to_tls_error(error: rustls::Error, certificate: &Pem, key: &Pem) -> TlsError {
    match error {
        rustls::Error::InconsistentKeys(_) => {
            TlsError::Mismatch { certificate: certificate.path.clone(), key: key.path.clone() }
        }
        source => TlsError::Unusable { path: certificate.path.clone(), source },
    }
}
