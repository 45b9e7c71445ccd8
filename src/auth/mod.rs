//! Authentication and authorisation: tokens, the keys that verify them, and their permissions.
//!
//! A token is a JWT that the application signs. Nodes only verify it, with a [`TokenVerifier`], whose keys can be
//! replaced. A verified token gives a [`Credential`]: its identity, its expiry, and its [`Rights`], which are patterns
//! for topic names. Clients without a token have the anonymous rights, and every token and session has them too.
//!
//! - A key has one fixed algorithm, so that a public key can't be used as an HMAC secret. The algorithm that a token names
//!   only selects among the keys. `none` is not supported.
//! - Every token expires, at most [`TokenRules::life_max`] from now, unless the Mercure hub accepts legacy tokens.
//! - A token that names an audience is accepted only if the node has that audience.
//! - A token with an invalid claim is refused as a whole. So is one with a [rejected claim](TokenRules::rejected_claims).
//! - The rules of `--token-reject-claim` only ever refuse: they admit no token and change no permission. A rejected
//!   token is never cached, or passed to the auth URL.
//! - `{sub}` in a pattern is replaced by the token's subject, which must not contain a wildcard or the `:` separator.
//! - A user's token without a `repl` claim gets its rights from the node's [`UserTemplates`]. A claim's value is never
//!   pattern syntax, and such a user never counts as a backend.
//! - Errors and `Debug` output never contain tokens or keys.
//!
//! This module is pure: no files, no network, no clock. It does *not* know requests (`http` extracts the token and checks the
//! rights) or revocations (they are replicated state).

mod cache;
mod claims;
mod credential;
mod hub;
mod jwks_refresh;
mod key;
mod pem;
mod raw_claims;
mod rights;
mod session;
mod signing;
#[cfg(test)]
mod tests;
mod token_rules;
mod user_templates;
mod verifier;

pub(crate) use self::cache::{Cache, Fingerprint};
pub(crate) use self::claims::ClaimError;
pub(crate) use self::credential::Credential;
pub(crate) use self::hub::{AUTHORIZATION_DETAILS_TYPE, Grants, HubPolicy, HubRole, HubTokenError};
pub use self::key::KeyError;
pub(crate) use self::key::KeySet;
pub(crate) use self::rights::{Action, Refused, Rights};
pub(crate) use self::session::SessionError;
pub(crate) use self::signing::{SigningKey, UnsignedToken};
pub(crate) use self::token_rules::TokenRules;
pub(crate) use self::user_templates::{Omission, UserTemplates};
pub(crate) use self::verifier::{TOKEN_BYTES_MAX, TokenError, TokenVerifier};
