//! Signing tokens, for `repl token create` and for tests. Nodes never do it.

use std::fmt;

use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde::Serialize;
use serde_json::value::RawValue;
use thiserror::Error;

use super::key::secret_bytes;
use super::{KeyError, pem};
use crate::domain::{MemberData, Pattern, Timestamp};

/// Why a token can't be signed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum SigningError {
    #[error("this is not a private key in PEM (PKCS #8) for EdDSA (Ed25519), ES256 or RS256")]
    Format,
    #[error(transparent)]
    Secret(#[from] KeyError),
    #[error("signing with this key failed")]
    Unusable,
}

/// A key that signs tokens.
pub(crate) struct SigningKey {
    algorithm: Algorithm,
    key: EncodingKey,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningKey").field("algorithm", &self.algorithm).finish_non_exhaustive()
    }
}

/// The claims of a new token.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnsignedToken {
    /// `kid` in the header.
    pub(crate) key_id: Option<String>,
    /// The `sub` claim.
    pub(crate) subject: Option<String>,
    /// The token id, `jti`.
    pub(crate) token: Option<String>,
    /// The `aud` claim.
    pub(crate) audience: Option<String>,
    /// The `iss` claim.
    pub(crate) issuer: Option<String>,
    /// The `iat` claim.
    pub(crate) issued_at: Timestamp,
    /// The `exp` claim.
    pub(crate) expires_at: Timestamp,
    /// The topics that the holder may publish to. In all patterns, `{sub}` stands for the token's subject.
    pub(crate) publish: Vec<Pattern>,
    pub(crate) subscribe: Vec<Pattern>,
    pub(crate) manage: Vec<Pattern>,
    /// Patterns for users whose presence may be seen.
    pub(crate) presence: Vec<Pattern>,
    /// User data that others see in presence lists.
    pub(crate) data: Option<MemberData>,
    pub(crate) admin: bool,
    /// Marks a backend, to which the limits for one user don't apply.
    pub(crate) service: bool,
    /// Whether the holder may undo revocations.
    pub(crate) lift: bool,
}

#[derive(Serialize)]
struct Payload<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    sub: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    jti: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    aud: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    iss: Option<&'a str>,
    iat: u64,
    exp: u64,
    repl: Rights<'a>,
}

#[derive(Serialize)]
struct Rights<'a> {
    #[serde(skip_serializing_if = "<[Pattern]>::is_empty")]
    publish: &'a [Pattern],
    #[serde(skip_serializing_if = "<[Pattern]>::is_empty")]
    subscribe: &'a [Pattern],
    #[serde(skip_serializing_if = "<[Pattern]>::is_empty")]
    manage: &'a [Pattern],
    #[serde(skip_serializing_if = "<[Pattern]>::is_empty")]
    presence: &'a [Pattern],
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    admin: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    service: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lift: bool,
}

impl SigningKey {
    /// Parses a private key in PEM.
    ///
    /// # Errors
    /// The key is not supported.
    pub(crate) fn from_pem(text: &[u8]) -> Result<Self, SigningError> {
        let (algorithm, bytes) = pem::private_key(text).ok_or(SigningError::Format)?;
        let key = match algorithm {
            Algorithm::EdDSA => EncodingKey::from_ed_der(&bytes),
            Algorithm::ES256 => EncodingKey::from_ec_der(&bytes),
            _ => EncodingKey::from_rsa_der(&bytes),
        };
        Ok(Self { algorithm, key })
    }

    /// Parses a secret for HS256. Ignores surrounding whitespace.
    pub(crate) fn from_secret(text: &[u8]) -> Result<Self, SigningError> {
        let key = EncodingKey::from_secret(secret_bytes(text)?).expect("a secret has a minimum length");
        Ok(Self { algorithm: Algorithm::HS256, key })
    }

    /// Signs a token.
    ///
    /// # Errors
    /// The key doesn't match its algorithm.
    pub(crate) fn issue(&self, token: &UnsignedToken) -> Result<String, SigningError> {
        let UnsignedToken { subject, token: id, audience, issuer, publish, subscribe, manage, presence, data, .. } =
            token;
        let payload = Payload {
            sub: subject.as_deref(),
            jti: id.as_deref(),
            aud: audience.as_deref(),
            iss: issuer.as_deref(),
            iat: token.issued_at.as_millis() / 1_000,
            exp: token.expires_at.as_millis() / 1_000,
            repl: Rights {
                publish,
                subscribe,
                manage,
                presence,
                data: data.as_ref().map(MemberData::as_raw),
                admin: token.admin,
                service: token.service,
                lift: token.lift,
            },
        };

        let header = Header { kid: token.key_id.clone(), ..Header::new(self.algorithm) };
        jsonwebtoken::encode(&header, &payload, &self.key).map_err(|_| SigningError::Unusable)
    }
}
