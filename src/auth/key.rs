//! Keys that verify tokens.

use std::collections::BTreeSet;
use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use thiserror::Error;
use uuid::Uuid;

use super::pem;
use crate::domain::json_error;
use crate::text::{Placeholders, PublicText};

/// The size limit of a key set. It allows for several issuers, each with a current and a next key.
const KEYS_MAX: usize = 64;

/// An HMAC secret must be at least as long as the hash (RFC 7518, section 3.2).
const SECRET_BYTES_MIN: usize = 32;

/// An RSA modulus must have at least 2048 bits (RFC 7518, section 3.3).
const RSA_BYTES_MIN: usize = 256;

/// The size of an Ed25519 key, and of each coordinate of a point on P-256.
const CURVE_BYTES: usize = 32;

/// Why a text is not accepted as a key.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyError {
    #[error("this is not a public key in PEM, a JWK or a JWKS")]
    Format,
    #[error("this is not valid JSON: {0}")]
    Json(String),
    /// The text is a private key. Nodes only verify tokens, so they need the public key instead.
    #[error("this is a private key, but nodes need the public one: `openssl pkey -in private.pem -pubout`")]
    Private,
    /// The text looks like a key or other public text. Using it as a secret would let everybody sign tokens.
    #[error(
        "this is not a secret, which is random, doesn't look like JSON or PEM, and has no spaces or line breaks. If `openssl rand -base64` has broken it into \
         lines, join them, also for those who sign. Keys go into --token-key-file"
    )]
    NotSecret,
    #[error(
        "the secret has {len_bytes} bytes, but needs at least {SECRET_BYTES_MIN}: create one with `openssl rand -hex 32`"
    )]
    Short { len_bytes: usize },
    #[error("there is no key for EdDSA (Ed25519), ES256 or RS256 (2048 bits or more)")]
    Unsupported,
    #[error("there are more than {KEYS_MAX} keys")]
    TooMany,
}

/// A key, pinned to one algorithm.
#[derive(Clone)]
pub(super) struct Key {
    pub(super) algorithm: Algorithm,
    /// The `kid`. A token may name the key that it is signed with.
    id: Option<String>,
    pub(super) key: DecodingKey,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("algorithm", &self.algorithm).finish_non_exhaustive()
    }
}

/// The keys that tokens may be signed with.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeySet(Vec<Key>);

#[derive(Deserialize)]
struct Jwks {
    keys: Vec<Value>,
}

impl KeySet {
    /// Parses a public key in PEM, a JWK, or a JWKS. Ignores keys for other purposes.
    ///
    /// # Errors
    /// There is no usable key.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, KeyError> {
        if text.trim_ascii_start().starts_with(b"{") {
            let json: Value = serde_json::from_slice(text).map_err(|error| KeyError::Json(json_error(&error)))?;
            let jwks = Jwks::deserialize(&json).map_or_else(|_| vec![json], |jwks| jwks.keys);
            let has_private_key = jwks.iter().any(|jwk| jwk.get("d").is_some());
            if has_private_key {
                return Err(KeyError::Private);
            }
            let keys: Vec<Key> = jwks.into_iter().filter_map(Key::from_jwk).collect();
            return if keys.is_empty() { Err(KeyError::Unsupported) } else { Self(keys).bounded() };
        }

        let text = std::str::from_utf8(text).map_err(|_| KeyError::Format)?;
        if text.contains("PRIVATE KEY-----") {
            return Err(KeyError::Private);
        }
        if !text.contains("-----BEGIN ") {
            return Err(KeyError::Format);
        }
        Key::from_pem(text.as_bytes()).map(|key| Self(vec![key])).ok_or(KeyError::Unsupported)
    }

    /// Parses a secret for HS256. Ignores surrounding whitespace.
    ///
    /// # Errors
    /// The text is too short, or is a key or an unresolved reference to a secret. Placeholder secrets, such as those
    /// from examples, are accepted here, since the node decides whether to allow them.
    pub(crate) fn secret(text: &[u8]) -> Result<Self, KeyError> {
        secret_bytes(text).map(Self::hmac)
    }

    /// Parses `text` as a secret or a passphrase. If it is neither, parses it as [keys](Self::parse).
    pub(crate) fn secret_or_keys(text: &[u8]) -> Result<Self, KeyError> {
        match secret_bytes(text) {
            Err(KeyError::NotSecret) if is_passphrase(text) => long_enough(text.trim_ascii()).map(Self::hmac),
            Err(KeyError::NotSecret) => Self::parse(text).map_err(|error| {
                if matches!(error, KeyError::Format | KeyError::Json(_)) { KeyError::NotSecret } else { error }
            }),
            secret => secret.map(Self::hmac),
        }
    }

    /// Adds the keys of another set.
    ///
    /// # Errors
    /// The combined set has too many keys.
    pub(crate) fn and(mut self, other: Self) -> Result<Self, KeyError> {
        self.0.extend(other.0);
        self.bounded()
    }

    /// Removes HMAC secrets from fetched keys: once published, they are no longer secret.
    pub(crate) fn public(mut self) -> Self {
        self.0.retain(|key| key.algorithm != Algorithm::HS256);
        self
    }

    /// Whether one of the keys has this `kid`.
    pub(super) fn contains_id(&self, id: &str) -> bool {
        self.0.iter().any(|key| key.id.as_deref() == Some(id))
    }

    /// The keys for a token with this algorithm and `kid`.
    pub(super) fn candidates(&self, algorithm: Algorithm, id: Option<&str>) -> impl Iterator<Item = &Key> {
        let has_id = move |key: &&Key| match (&key.id, id) {
            (Some(own), Some(requested)) => own == requested,
            (None, _) | (_, None) => true,
        };
        self.0.iter().filter(move |key| key.algorithm == algorithm).filter(has_id)
    }

    /// The [`Key::hash`] of each key.
    pub(super) fn hashes(&self) -> impl Iterator<Item = u64> {
        self.0.iter().map(Key::hash)
    }

    /// The [`Key::check_value`] of each key.
    pub(super) fn check_values(&self, cluster: Uuid) -> BTreeSet<u64> {
        self.0.iter().map(|key| key.check_value(cluster)).collect()
    }

    fn hmac(secret: &[u8]) -> Self {
        let key = DecodingKey::from_secret(secret).expect("a secret has a minimum length");
        Self(vec![Key { algorithm: Algorithm::HS256, id: None, key }])
    }

    fn bounded(self) -> Result<Self, KeyError> {
        if self.0.len() > KEYS_MAX { Err(KeyError::TooMany) } else { Ok(self) }
    }
}

impl Key {
    /// A hash of the key material, which identifies the key regardless of its `kid`.
    pub(super) fn hash(&self) -> u64 {
        let (DecodingKeyKind::SecretOrDer(bytes) | DecodingKeyKind::RsaModulusExponent { n: bytes, .. }) =
            self.key.kind();
        let hash = Sha256::new_with_prefix("repl token key").chain_update(bytes).finalize();
        u64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes"))
    }

    /// A value by which the nodes of one cluster can compare their keys. It must not be a plain hash: HMAC replaces a long
    /// secret with its hash, so that hash could sign tokens.
    fn check_value(&self, cluster: Uuid) -> u64 {
        let mac = Hmac::<Sha256>::new_from_slice(self.canonical_bytes()).expect("HMAC takes keys of every length");
        let tag = mac.chain_update("repl key check value").chain_update(cluster.as_bytes()).finalize().into_bytes();
        u64::from_be_bytes(*tag.first_chunk().expect("a tag has 32 bytes"))
    }

    /// The bytes that identify the key, whether it was read from PEM or from a JWK.
    fn canonical_bytes(&self) -> &[u8] {
        match self.key.kind() {
            DecodingKeyKind::SecretOrDer(der) if self.algorithm == Algorithm::RS256 => {
                pem::rsa_modulus(der).unwrap_or(der)
            }
            DecodingKeyKind::SecretOrDer(bytes) | DecodingKeyKind::RsaModulusExponent { n: bytes, .. } => bytes,
        }
    }

    /// Parses a public key in PEM. Returns `None` if it is malformed, or its algorithm or size is not supported.
    fn from_pem(text: &[u8]) -> Option<Self> {
        let (algorithm, bytes) = pem::public_key(text)?;
        let (key, has_valid_size) = match algorithm {
            Algorithm::EdDSA => (DecodingKey::from_ed_der(&bytes), bytes.len() == CURVE_BYTES),
            // An uncompressed point on P-256 has 65 bytes, so this check rejects keys on larger curves.
            Algorithm::ES256 => (DecodingKey::from_ec_der(&bytes), bytes.len() == 65),
            _ => (DecodingKey::from_rsa_der(&bytes), bytes.len() > RSA_BYTES_MIN),
        };
        has_valid_size.then_some(Self { algorithm, id: None, key })
    }

    /// Parses a JWK. Returns `None` if the key is malformed, is not supported, or is not meant for signatures.
    fn from_jwk(jwk: Value) -> Option<Self> {
        let jwk: Jwk = serde_json::from_value(jwk).ok()?;
        if jwk.common.public_key_use.as_ref().is_some_and(|used| *used != PublicKeyUse::Signature) {
            return None;
        }

        let (algorithm, named, key) = match &jwk.algorithm {
            AlgorithmParameters::OctetKeyPair(pair) if pair.curve == EllipticCurve::Ed25519 => {
                let key = decode_base64(&pair.x).filter(|key| key.len() == CURVE_BYTES)?;
                (Algorithm::EdDSA, KeyAlgorithm::EdDSA, DecodingKey::from_ed_der(&key))
            }
            AlgorithmParameters::EllipticCurve(point) if point.curve == EllipticCurve::P256 => {
                // The first byte marks an uncompressed point (SEC 1, section 2.3.3).
                let point = [vec![4], decode_coordinate(&point.x)?, decode_coordinate(&point.y)?].concat();
                (Algorithm::ES256, KeyAlgorithm::ES256, DecodingKey::from_ec_der(&point))
            }
            AlgorithmParameters::RSA(rsa) => {
                let modulus = decode_integer(&rsa.n).filter(|modulus| modulus.len() >= RSA_BYTES_MIN)?;
                let key = DecodingKey::from_rsa_raw_components(&modulus, &decode_integer(&rsa.e)?);
                (Algorithm::RS256, KeyAlgorithm::RS256, key)
            }
            AlgorithmParameters::OctetKey(octets) => {
                let secret = decode_base64(&octets.value).filter(|secret| secret.len() >= SECRET_BYTES_MIN)?;
                (Algorithm::HS256, KeyAlgorithm::HS256, DecodingKey::from_secret(&secret).ok()?)
            }
            _ => return None,
        };
        if jwk.common.key_algorithm.is_some_and(|algorithm| algorithm != named) {
            return None;
        }
        Some(Self { algorithm, id: jwk.common.key_id, key })
    }
}

/// Decodes a member of a JWK. RFC 7518 requires Base64url without padding, but some issuers pad it or use standard
/// Base64.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
}

/// Decodes a big-endian integer, and removes its leading zeros. Java's `BigInteger` writes one as a sign, and no
/// signature can be verified with such a key.
fn decode_integer(text: &str) -> Option<Vec<u8>> {
    Some(decode_base64(text)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Decodes a coordinate on P-256 to its full size, however many leading zeros the issuer has written.
fn decode_coordinate(text: &str) -> Option<Vec<u8>> {
    let integer = decode_integer(text)?;
    let zeros = vec![0; CURVE_BYTES.checked_sub(integer.len())?];
    Some([zeros, integer].concat())
}

/// The bytes of a secret, without surrounding whitespace.
pub(super) fn secret_bytes(text: &[u8]) -> Result<&[u8], KeyError> {
    let secret = text.trim_ascii();
    // Inner whitespace, JSON, PEM or DER indicate a key or some other document, which may be public.
    let is_document = secret.iter().any(|byte| byte.is_ascii_whitespace()) || resembles_json(secret);
    let is_pem = secret.starts_with(b"-----");
    let is_der = secret.starts_with(&[0x30, 0x82]);
    if is_document || is_pem || is_der || PublicText::refused(secret, Placeholders::Allowed).is_some() {
        return Err(KeyError::NotSecret);
    }
    long_enough(secret)
}

/// Whether `text` looks like a JSON object, even a truncated one or one whose quotes a shell has removed. A leading `{`
/// is not enough, since a random secret may begin with it.
fn resembles_json(text: &[u8]) -> bool {
    text.starts_with(b"{") && (text.ends_with(b"}") || text.windows(2).any(|pair| pair == b"\":"))
}

/// Whether `text` can be a passphrase: a single line that is not JSON, XML, PEM, a public key or an unresolved
/// reference to a secret. Placeholder secrets, such as those from examples, are accepted.
fn is_passphrase(text: &[u8]) -> bool {
    let is_words =
        |line: &str| !line.contains(char::is_control) && !line.starts_with(['{', '[', '<']) && !line.contains("----");
    str::from_utf8(text.trim_ascii()).is_ok_and(is_words) && PublicText::refused(text, Placeholders::Allowed).is_none()
}

fn long_enough(secret: &[u8]) -> Result<&[u8], KeyError> {
    if secret.len() < SECRET_BYTES_MIN {
        return Err(KeyError::Short { len_bytes: secret.len() });
    }
    Ok(secret)
}
