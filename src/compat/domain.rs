//! Old names in [`crate::domain`].

use crate::domain::TokenIdentity;

#[deprecated(note = "renamed to `TokenIdentity`")]
pub type Bearer = TokenIdentity;

#[deprecated(note = "renamed to `RevocationTarget`")]
pub use crate::domain::RevocationTarget as Revoked;
