//! The self-signed certificate that all servers present, and that all clients trust.

use std::sync::OnceLock;

use anyhow::{Result, ensure};
use rcgen::{CertificateParams, CertifiedKey, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256};
use serde::Serialize;

pub(crate) const SERVER_NAME: &str = "localhost";

static IDENTITY: OnceLock<CertifiedKey<KeyPair>> = OnceLock::new();

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum KeyType {
    /// P-256, which is the default.
    Ecdsa,
    /// 2,048 bits.
    Rsa,
}

/// The certificate and its key.
pub(crate) fn identity() -> &'static CertifiedKey<KeyPair> {
    IDENTITY.get_or_init(|| KeyType::Ecdsa.generate())
}

impl KeyType {
    pub(crate) const ALL: [Self; 2] = [Self::Ecdsa, Self::Rsa];

    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ecdsa => "ecdsa",
            Self::Rsa => "rsa",
        }
    }

    /// Gives the certificate a key of this type. Call it before any server or client starts.
    pub(crate) fn select(self) -> Result<()> {
        ensure!(IDENTITY.set(self.generate()).is_ok(), "another certificate is already in use");
        Ok(())
    }

    fn generate(self) -> CertifiedKey<KeyPair> {
        let algorithm = match self {
            Self::Ecdsa => &PKCS_ECDSA_P256_SHA256,
            Self::Rsa => &PKCS_RSA_SHA256,
        };
        let signing_key = KeyPair::generate_for(algorithm).expect("aws-lc generates both types of keys");
        let parameters = CertificateParams::new([SERVER_NAME.to_owned()]).expect("the name is valid");
        let cert = parameters.self_signed(&signing_key).expect("the key can sign");
        CertifiedKey { cert, signing_key }
    }
}
