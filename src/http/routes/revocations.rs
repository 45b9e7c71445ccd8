//! Revoking tokens and stream tickets before they expire.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::auth::TokenPolicy;
use crate::domain::{RevocationTarget, TicketId, Timestamp, TokenIdentity};
use crate::http::access::Admin;
use crate::http::body::Json;
use crate::http::{App, Code, Problem};

/// How long a revocation outlives the tokens: the nodes' clocks may differ.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// What to revoke: exactly one of these.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Revocation)]
pub(crate) struct NewRevocation {
    /// The id of a token (`jti`). Tickets that were created with it are revoked, too.
    #[schema(min_length = 1, max_length = 255)]
    token: Option<String>,
    /// A subject (`sub`): all of its tokens that were issued until now or have no `iat`, and their tickets.
    #[schema(min_length = 1, max_length = 255)]
    subject: Option<String>,
    ticket: Option<String>,
}

/// Revoke
///
/// Once this returns, this node no longer accepts what was revoked, and has stopped sending to its streams; they
/// end with `repl.auth`. The other nodes follow as soon as they apply the revocation. It is kept until everything that
/// it revokes would have expired. It is safe to retry.
#[utoipa::path(post, path = "/revocations", operation_id = "revoke", tag = "access", request_body = NewRevocation,
    responses((status = 204, description = "Revoked")))]
pub(crate) async fn create(
    State(app): State<Arc<App>>,
    _: Admin,
    Json(revocation): Json<NewRevocation>,
) -> Result<StatusCode, Problem> {
    let revoked = match revocation {
        NewRevocation { token: Some(token), subject: None, ticket: None } => RevocationTarget::Token(name(token)?),
        NewRevocation { token: None, subject: Some(subject), ticket: None } => {
            RevocationTarget::Subject(name(subject)?)
        }
        NewRevocation { token: None, subject: None, ticket: Some(ticket) } => {
            RevocationTarget::Ticket(TicketId::of(&ticket))
        }
        _ => return Err(Problem::new(Code::InvalidBody, "Send exactly one of `token`, `subject` and `ticket`.")),
    };
    let max_lifetime =
        app.options.auth.as_ref().map_or(TokenPolicy::default().life_max, |verifier| verifier.life_max());
    app.node.revoke(revoked, Timestamp::now().plus(max_lifetime).plus(CLOCK_SKEW_MAX), app.write_deadline()).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn name(text: String) -> Result<String, Problem> {
    if text.is_empty() || text.len() > TokenIdentity::NAME_BYTES_MAX {
        let detail = format!("`token` and `subject` must be 1 to {} bytes long.", TokenIdentity::NAME_BYTES_MAX);
        return Err(Problem::new(Code::InvalidBody, detail));
    }
    Ok(text)
}
