//! Old names and types in [`crate::domain`].

#[deprecated(note = "the inside of a node, which programs should not build on")]
mod topic_settings;

pub use self::topic_settings::{SettingsChange, TopicChange, TopicPolicy, TopicSettings};
use crate::domain::TokenIdentity;

#[deprecated(note = "renamed to `TokenIdentity`")]
pub type Bearer = TokenIdentity;

#[deprecated(note = "renamed to `RevocationTarget`")]
pub use crate::domain::RevocationTarget as Revoked;
