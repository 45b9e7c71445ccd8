//! Signatures of [Standard Webhooks](https://www.standardwebhooks.com), version `v1`: HMAC-SHA256 with a shared secret.

use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use thiserror::Error;

use crate::text::{self, Debris, Input, Placeholders, PublicText};

/// The minimum length of a secret according to Standard Webhooks.
const SECRET_BYTES_MIN: usize = 24;

/// The signing secrets, one per line of the secret file. Each request is signed with all of them, so that the receiver
/// can switch from an old secret to a new one at any time.
pub(crate) struct Secrets(Vec<Vec<u8>>);

#[derive(Debug, Error)]
pub(crate) enum SecretError {
    #[error("can't read {input} (--webhook-secret-file)")]
    Unreadable { input: Input, source: io::Error },
    #[error(
        "each line of {input} (--webhook-secret-file) must be a secret of at least {SECRET_BYTES_MIN} bytes in base64: create one \
         with `echo whsec_$(openssl rand -base64 32)`"
    )]
    Invalid { input: Input },
    #[error("the secret in {input} (--webhook-secret-file) {debris}: paste it alone")]
    Pasted { input: Input, debris: Debris },
    #[error("can't use {input} (--webhook-secret-file)")]
    Public { input: Input, source: PublicText },
}

impl Secrets {
    pub(crate) fn read(input: &Input, placeholders: Placeholders) -> Result<Self, SecretError> {
        let text = input.read_to_string().map_err(|source| SecretError::Unreadable { input: input.clone(), source })?;
        if let Some(source) = text.lines().find_map(|line| PublicText::refused(line.as_bytes(), placeholders)) {
            return Err(SecretError::Public { input: input.clone(), source });
        }

        Self::parse(&text).ok_or_else(|| match text.lines().map(text::unquoted).find_map(Debris::find) {
            Some(debris) => SecretError::Pasted { input: input.clone(), debris },
            None => SecretError::Invalid { input: input.clone() },
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let decode = |word: &str| {
            let word = text::unquoted(word);
            let secret = STANDARD.decode(word.strip_prefix("whsec_").unwrap_or(word)).ok();
            secret.filter(|secret| secret.len() >= SECRET_BYTES_MIN)
        };
        let secrets: Vec<_> = text.split_whitespace().map(decode).collect::<Option<_>>()?;
        if secrets.is_empty() { None } else { Some(Self(secrets)) }
    }

    /// The value of `webhook-signature`. `timestamp` is in seconds since 1970.
    pub(super) fn sign(&self, id: &str, timestamp: u64, body: &[u8]) -> String {
        let sign = |secret: &Vec<u8>| {
            let mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes keys of every length");
            let tag = mac.chain_update(format!("{id}.{timestamp}.")).chain_update(body).finalize();
            format!("v1,{}", STANDARD.encode(tag.into_bytes()))
        };
        self.0.iter().map(sign).collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets")
    }
}

/// The value of `webhook-id`. Receivers may drop a request whose id they have seen, so the id is a hash of the body: a
/// retry keeps its id only if its content is the same.
pub(super) fn id(body: &[u8]) -> String {
    format!("msg_{}", URL_SAFE_NO_PAD.encode(Sha256::digest(body)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "c2VjcmV0LW9mLXR3ZW50eS1mb3VyLWJ5dGVz";

    #[test]
    fn a_secret_gives_the_same_signature_however_its_file_was_saved() {
        let sign = |text: &str| Secrets::parse(text).map(|secrets| secrets.sign("msg_1", 7, b"{}"));
        let signature = sign(SECRET).expect("a secret");
        for text in [format!("whsec_{SECRET}\r\n"), format!("\n \"whsec_{SECRET}\" \n")] {
            assert_eq!(sign(&text), Some(signature.clone()));
        }
        assert_eq!(sign(&format!("{SECRET}\nwhsec_{SECRET}\n")), Some(format!("{signature} {signature}")));
        for text in ["", "whsec_", "whsec_c2hvcnQ=", "a passphrase that is long, but is not in base64"] {
            assert_eq!(sign(text), None, "{text}");
        }
    }
}
