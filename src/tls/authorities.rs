//! The certificate authorities in a file, and whether a server's certificate is from one of them.
//!
//! `webpki` verifies most certificates. It rejects two kinds of server certificate that the instructions in
//! PostgreSQL's manual produce: X.509 version 1, and certificates marked as a CA. This module verifies those itself.

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};
use webpki::{EndEntityCert, RawPublicKeyEntity};
use x509_cert::der::oid::db::rfc5280::ID_KP_SERVER_AUTH;
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{AnyRef, Decode, Encode, Reader, SliceReader};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName};
use x509_cert::{Certificate, Version};

use super::TlsError;
use super::pem::Pem;
use crate::text::Input;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// The maximum number of intermediate certificates in a chain, which is the same as in `webpki`.
const INTERMEDIATES_MAX: u8 = 6;

/// The extensions that this module understands. A certificate with any other critical extension is rejected.
const UNDERSTOOD: [ObjectIdentifier; 4] =
    [BasicConstraints::OID, ExtendedKeyUsage::OID, KeyUsage::OID, SubjectAltName::OID];

#[derive(Debug)]
pub(super) struct Authorities {
    /// The certificates in the file, each with its parsed form. That is `None` if only `webpki` can parse the
    /// certificate.
    all: Vec<(CertificateDer<'static>, Option<Parsed>)>,
}

impl Authorities {
    /// Reads the CA certificates from a PEM file. Does blocking I/O.
    pub(super) fn read(file: &Input) -> Result<Self, TlsError> {
        let mut all = Vec::new();
        for der in Pem::read(file)?.certificates()? {
            let unusable = |source| TlsError::Unusable { path: file.name(), source };
            RootCertStore::empty().add(der.clone()).map_err(unusable)?;
            let parsed = Parsed::new(&der);
            all.push((der, parsed));
        }
        Ok(Self { all })
    }

    /// Verifies the chain of a server's certificate, but not its names.
    pub(super) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        algorithms: &[Algorithm],
    ) -> Result<(), rustls::Error> {
        let parsed = Parsed::new(leaf);
        // A self-signed server certificate that is itself in the file is trusted even if it isn't a CA.
        if let Some(parsed) = &parsed
            && parsed.is_issued_by(parsed)
            && self.all.iter().any(|(der, _)| der == leaf)
        {
            return Ok(parsed.check(now)?);
        }

        let verify_with = |is_usable: &dyn Fn(&Parsed) -> bool| match &parsed {
            Some(leaf) if leaf.is_version_1() || leaf.is_authority() => {
                let roots = self.all.iter().filter_map(|(_, root)| root.as_ref().filter(|root| is_usable(root)));
                Ok(verify_chain(leaf, intermediates, &roots.collect::<Vec<_>>(), now, algorithms)?)
            }
            _ => {
                let usable = self.all.iter().filter(|(_, root)| root.as_ref().is_none_or(is_usable));
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(usable.map(|(der, _)| der.clone()));
                let leaf = ParsedCertificate::try_from(leaf)?;
                verify_server_cert_signed_by_trust_anchor(&leaf, &roots, intermediates, now, algorithms)
            }
        };

        // If verification fails, repeat it with the roots that are expired or not yet valid. It fails either way, but
        // if such a root is the cause, the error becomes `Expired`, which is more helpful.
        verify_with(&|root| root.may_sign() && root.check_validity(now).is_ok()).map_err(|error| {
            let is_root_out_of_date = verify_with(&Parsed::may_sign).is_ok();
            if is_root_out_of_date { CertificateError::Expired.into() } else { error }
        })
    }

    /// Whether a CA of the chain may be limited to certain names.
    pub(super) fn may_constrain_names(&self, intermediates: &[CertificateDer<'_>]) -> bool {
        let mut all = self.all.iter().map(|(der, _)| der).chain(intermediates);
        all.any(|der| webpki::anchor_from_trusted_cert(der).is_ok_and(|anchor| anchor.name_constraints.is_some()))
    }
}

/// Verifies the chain from `leaf` to one of `roots` without `webpki`. CAs with name constraints are not accepted as
/// issuers.
fn verify_chain(
    leaf: &Parsed,
    intermediates: &[CertificateDer<'_>],
    roots: &[&Parsed],
    now: UnixTime,
    algorithms: &[Algorithm],
) -> Result<(), CertificateError> {
    leaf.check(now)?;

    let intermediates: Vec<_> = intermediates.iter().filter_map(|der| Parsed::new(der)).collect();
    let mut last = leaf;
    for intermediates_below in 0..=INTERMEDIATES_MAX {
        let is_issuer = |issuer: &Parsed| {
            let path_len_max = issuer.constraints().and_then(|basic| basic.path_len_constraint);
            last.is_issued_by(issuer)
                && issuer.may_sign()
                && !issuer.has_extension(NameConstraints::OID)
                && path_len_max.is_none_or(|max| intermediates_below <= max)
                && last.is_signed_by(issuer, algorithms)
        };
        if roots.iter().any(|root| is_issuer(root)) {
            return Ok(());
        }

        let next = intermediates.iter().find(|issuer| issuer.is_authority() && is_issuer(issuer));
        last = next.ok_or(CertificateError::UnknownIssuer)?;
        last.check(now)?;
    }
    Err(CertificateError::UnknownIssuer)
}

#[derive(Debug)]
struct Parsed {
    certificate: Certificate,
    /// The bytes that the certificate's signature covers.
    signed: Vec<u8>,
}

impl Parsed {
    fn new(der: &[u8]) -> Option<Self> {
        let signed = SliceReader::new(AnyRef::from_der(der).ok()?.value()).ok()?.tlv_bytes().ok()?.to_vec();
        Some(Self { certificate: Certificate::from_der(der).ok()?, signed })
    }

    /// Checks that the certificate may be part of a server's chain: its validity period, critical extensions and
    /// purpose.
    fn check(&self, now: UnixTime) -> Result<(), CertificateError> {
        self.check_validity(now)?;

        let content = self.certificate.tbs_certificate();
        if content.extensions().into_iter().flatten().any(|one| one.critical && !UNDERSTOOD.contains(&one.extn_id)) {
            return Err(CertificateError::UnhandledCriticalExtension);
        }
        match content.get_extension::<ExtendedKeyUsage>() {
            Ok(usage) if usage.as_ref().is_none_or(|(_, usage)| usage.0.contains(&ID_KP_SERVER_AUTH)) => Ok(()),
            _ => Err(CertificateError::InvalidPurpose),
        }
    }

    fn check_validity(&self, now: UnixTime) -> Result<(), CertificateError> {
        let validity = self.certificate.tbs_certificate().validity();
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet);
        }
        if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired);
        }
        Ok(())
    }

    fn is_version_1(&self) -> bool {
        self.certificate.tbs_certificate().version() == Version::V1
    }

    fn is_authority(&self) -> bool {
        self.constraints().is_some_and(|basic| basic.ca)
    }

    /// Whether this certificate may sign others: it is marked as a CA, or is self-signed without basic constraints. Its
    /// key usage, if it has one, must allow signing too.
    fn may_sign(&self) -> bool {
        let is_implicit_root = self.is_issued_by(self) && !self.has_extension(BasicConstraints::OID);
        let usage = self.certificate.tbs_certificate().get_extension::<KeyUsage>();
        let usage_allows_signing = usage.is_ok_and(|usage| usage.is_none_or(|(_, usage)| usage.key_cert_sign()));
        (self.is_authority() || is_implicit_root) && usage_allows_signing
    }

    /// Whether this certificate names `issuer` as its issuer. The signature is not checked.
    fn is_issued_by(&self, issuer: &Self) -> bool {
        self.certificate.tbs_certificate().issuer() == issuer.certificate.tbs_certificate().subject()
    }

    fn is_signed_by(&self, issuer: &Self, algorithms: &[Algorithm]) -> bool {
        let key = issuer.certificate.tbs_certificate().subject_public_key_info().to_der();
        let id = self.certificate.tbs_certificate().signature().to_der();
        let (Ok(key), Ok(id), Some(signature)) = (key, id, self.certificate.signature().as_bytes()) else {
            return false;
        };

        let is_named = |one: &&Algorithm| AnyRef::from_der(&id).is_ok_and(|id| id.value() == &*one.signature_alg_id());
        is_signed(&key.into(), algorithms.iter().filter(is_named), &self.signed, signature)
    }

    fn constraints(&self) -> Option<BasicConstraints> {
        Some(self.certificate.tbs_certificate().get_extension().ok()??.1)
    }

    fn has_extension(&self, extension: ObjectIdentifier) -> bool {
        self.certificate.tbs_certificate().extensions().into_iter().flatten().any(|one| one.extn_id == extension)
    }
}

/// Extracts a certificate's public key. This also works for X.509 version 1, which `webpki` can't parse.
pub(super) fn public_key(der: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    if let Ok(certificate) = EndEntityCert::try_from(der) {
        return Ok(certificate.subject_public_key_info());
    }
    let key = Certificate::from_der(der).and_then(|parsed| parsed.tbs_certificate().subject_public_key_info().to_der());
    key.map(Into::into).map_err(|_| CertificateError::BadEncoding)
}

/// Whether `key` has signed `message` with one of the algorithms.
pub(super) fn is_signed<'a>(
    key: &SubjectPublicKeyInfoDer<'_>,
    mut algorithms: impl Iterator<Item = &'a Algorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Ok(key) = RawPublicKeyEntity::try_from(key) else { return false };
    algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
}
