//! Old names in [`crate::auth`].

use crate::auth::{Rights, TokenPolicy, TokenVerifier};
use crate::domain::{TopicName, UserId};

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
