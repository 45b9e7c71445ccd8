//! The identity of a request's credential, and the targets of revocations.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Timestamp;

/// The SHA-256 of a ticket. The ticket itself is never stored, so logs and backups grant no access.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct TicketId([u8; 32]);

impl TicketId {
    /// The id of a ticket, given the text that a client sends.
    pub(crate) fn of(ticket: &str) -> Self {
        Self(Sha256::digest(ticket).into())
    }
}

impl fmt::Debug for TicketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TicketId")
    }
}

/// The identity of a request's token or ticket, which is checked against revocations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TokenIdentity {
    /// The token's `sub`.
    pub(crate) subject: Option<String>,
    /// The token's id (`jti`), not the token itself.
    pub(crate) token: Option<String>,
    /// The token's `iat`.
    pub(crate) issued_at: Option<Timestamp>,
    /// Set if the request has a ticket. Then the other fields are from the token that created it.
    pub(crate) ticket: Option<TicketId>,
}

impl TokenIdentity {
    /// The maximum length of the `sub` and `jti` claims. They are limited because revocations store them, and because a
    /// subject may be part of a topic name.
    pub(crate) const NAME_BYTES_MAX: usize = 255;
}

/// The target of a revocation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum RevocationTarget {
    /// A token, by its `jti`.
    Token(String),
    /// All tokens of a subject that were issued before the revocation.
    Subject(String),
    Ticket(TicketId),
}
