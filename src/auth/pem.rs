//! Keys in PEM: the algorithm that a key is for, and its bytes in the form that `jsonwebtoken` takes.

use jsonwebtoken::Algorithm;
use pem::Pem;
use pkcs8::{ObjectIdentifier, PrivateKeyInfoRef};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::asn1::{AnyRef, UintRef};
use x509_cert::spki::SubjectPublicKeyInfoOwned;

const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");
const ELLIPTIC_CURVE: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");

/// Reads a public key (SPKI or PKCS #1) or that of a certificate. `None` if it is damaged or not supported.
pub(super) fn public_key(text: &[u8]) -> Option<(Algorithm, Vec<u8>)> {
    let pem = pem::parse(text).ok()?;
    let info = match pem.tag() {
        "PUBLIC KEY" => SubjectPublicKeyInfoOwned::from_der(pem.contents()).ok()?,
        "CERTIFICATE" => {
            Certificate::from_der(pem.contents()).ok()?.tbs_certificate().subject_public_key_info().clone()
        }
        "RSA PUBLIC KEY" => return pkcs1(pem),
        _ => return None,
    };
    Some((algorithm(info.algorithm.oid)?, info.subject_public_key.raw_bytes().to_vec()))
}

/// Reads a private key (PKCS #8 or PKCS #1). `None` if it is damaged or not supported.
pub(super) fn private_key(text: &[u8]) -> Option<(Algorithm, Vec<u8>)> {
    let pem = pem::parse(text).ok()?;
    match pem.tag() {
        "RSA PRIVATE KEY" => pkcs1(pem),
        "PRIVATE KEY" => {
            let info = PrivateKeyInfoRef::try_from(pem.contents()).ok()?;
            let algorithm = algorithm(info.algorithm.oid)?;
            let bytes = if algorithm == Algorithm::RS256 { info.private_key.as_bytes() } else { pem.contents() };
            Some((algorithm, bytes.to_vec()))
        }
        _ => None,
    }
}

/// The modulus of an RSA public key in PKCS #1, without leading zeros.
pub(super) fn rsa_modulus(der: &[u8]) -> Option<&[u8]> {
    Some(Vec::<UintRef<'_>>::from_der(der).ok()?.first()?.as_bytes())
}

/// Reads an RSA key in PKCS #1. Returns `None` if it is not valid DER, as when it is encrypted or truncated.
fn pkcs1(pem: Pem) -> Option<(Algorithm, Vec<u8>)> {
    let bytes = pem.into_contents();
    let is_der = AnyRef::from_der(&bytes).is_ok();
    is_der.then_some((Algorithm::RS256, bytes))
}

fn algorithm(key: ObjectIdentifier) -> Option<Algorithm> {
    match key {
        ED25519 => Some(Algorithm::EdDSA),
        ELLIPTIC_CURVE => Some(Algorithm::ES256),
        RSA => Some(Algorithm::RS256),
        _ => None,
    }
}
