//! Old names and types in [`crate::auth`].

use crate::auth::{Rights, SigningError, SigningKey, TokenPolicy, TokenVerifier, UnsignedToken};
use crate::domain::{MemberData, Pattern, Timestamp, TopicName, UserId};

/// The claims of a new token.
#[derive(Clone, Debug, Default)]
pub struct NewToken {
    /// `kid` in the header.
    pub key_id: Option<String>,
    /// `sub`.
    pub subject: Option<String>,
    /// The token id, `jti`.
    pub token: Option<String>,
    /// `aud`.
    pub audience: Option<String>,
    /// `iss`.
    pub issuer: Option<String>,
    /// `iat`.
    pub issued_at: Timestamp,
    /// `exp`.
    pub expires_at: Timestamp,
    /// `{sub}` is replaced by the subject when the token is used.
    pub publish: Vec<Pattern>,
    pub subscribe: Vec<Pattern>,
    pub manage: Vec<Pattern>,
    /// Patterns for users whose presence may be seen.
    pub presence: Vec<Pattern>,
    /// User data that others see in presence lists.
    pub data: Option<MemberData>,
    pub admin: bool,
}

impl SigningKey {
    /// Signs a token.
    ///
    /// # Errors
    /// The key doesn't match its algorithm.
    pub fn sign(&self, token: &NewToken) -> Result<String, SigningError> {
        let NewToken {
            key_id,
            subject,
            token,
            audience,
            issuer,
            issued_at,
            expires_at,
            publish,
            subscribe,
            manage,
            presence,
            data,
            admin,
        } = token.clone();
        self.issue(&UnsignedToken {
            key_id,
            subject,
            token,
            audience,
            issuer,
            issued_at,
            expires_at,
            publish,
            subscribe,
            manage,
            presence,
            data,
            admin,
            ..UnsignedToken::default()
        })
    }
}

impl Rights {
    #[deprecated(note = "renamed to `may_see`")]
    #[must_use]
    pub fn see(&self, topic: &TopicName) -> bool {
        self.may_see(topic)
    }

    #[deprecated(note = "renamed to `may_see_user`")]
    #[must_use]
    pub fn see_user(&self, user: &UserId) -> bool {
        self.may_see_user(user)
    }
}

#[deprecated(note = "renamed to `TokenVerifier`")]
pub type Authority = TokenVerifier;

#[deprecated(note = "renamed to `TokenPolicy`")]
pub type Policy = TokenPolicy;
