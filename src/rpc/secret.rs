//! The cluster secret.

use std::fmt;

use thiserror::Error;

use super::mac::MacKey;

/// The secret that all nodes of a cluster share. It is never sent and never printed.
///
/// It should be random, not a word, since any host that a node connects to can brute-force its handshake HMAC offline:
/// `head -c 32 /dev/urandom | base64`.
#[derive(Clone)]
pub struct Secret(MacKey);

/// Why a [`Secret`] can't be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SecretError {
    #[error("a cluster secret must be at least {} bytes, but this one is {len_bytes}", Secret::LEN_BYTES_MIN)]
    TooShort { len_bytes: usize },
    #[error("a cluster secret must be at most {} bytes: is this the right file?", Secret::LEN_BYTES_MAX)]
    TooLong,
}

impl Secret {
    /// The minimum length, which gives 128 bits of security if the bytes are random.
    pub(crate) const LEN_BYTES_MIN: usize = 16;
    /// The maximum length. Anything longer probably comes from the wrong file.
    pub(crate) const LEN_BYTES_MAX: usize = 4096;

    /// Creates a secret from `bytes`, ignoring surrounding ASCII whitespace, which editors and `echo` add.
    ///
    /// # Errors
    /// Too short or too long.
    pub(crate) fn new(bytes: &[u8]) -> Result<Self, SecretError> {
        let bytes = bytes.trim_ascii();
        match bytes.len() {
            len_bytes if len_bytes < Self::LEN_BYTES_MIN => Err(SecretError::TooShort { len_bytes }),
            len_bytes if len_bytes > Self::LEN_BYTES_MAX => Err(SecretError::TooLong),
            _ => Ok(Self(MacKey::new(bytes))),
        }
    }

    pub(super) fn key(&self) -> &MacKey {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_trimmed_of_whitespace_and_must_have_16_to_4096_bytes() {
        let tag = |bytes: &[u8]| Secret::new(bytes).map(|secret| secret.key().tag(&[b"x"]));
        assert_eq!(tag(b" 0123456789abcdef\r\n").expect("16 bytes"), tag(b"0123456789abcdef").expect("16 bytes"));
        assert!(matches!(tag(b" 0123456789abcde\n"), Err(SecretError::TooShort { len_bytes: 15 })));
        assert!(tag(&[b'x'; 4096]).is_ok());
        assert!(matches!(tag(&[b'x'; 4097]), Err(SecretError::TooLong)));
    }

    #[test]
    fn a_secret_is_never_printed() {
        let secret = Secret::new(b"0123456789abcdef").expect("16 bytes");
        assert_eq!(format!("{secret:?}"), "Secret(..)");
    }
}
