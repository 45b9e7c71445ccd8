//! Revocations.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What to revoke. Send exactly one of these fields.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Revocation)]
pub(crate) struct NewRevocation {
    /// The id of a token (`jti`). Tickets that were created with it are revoked, too.
    #[schema(min_length = 1, max_length = 255)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// The id of a user (`sub`). Revokes all of the user's tokens that were issued up to now or have no `iat` claim,
    /// and the tickets created with those tokens.
    #[schema(min_length = 1, max_length = 255)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<String>,
    /// A stream ticket, as returned by `POST /tickets`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ticket: Option<String>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub(crate) struct RevocationList {
    /// Newest first.
    pub(crate) revocations: Vec<ListedRevocation>,
}

/// A revocation, which has either `token` or `subject`.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ListedRevocation {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) subject: Option<String>,
    /// When the revocation was made. RFC 3339.
    #[schema(format = DateTime)]
    pub(crate) revoked_at: String,
    /// When the revocation expires. RFC 3339.
    #[schema(format = DateTime)]
    pub(crate) expires_at: String,
}
