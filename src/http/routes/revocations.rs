//! Revoking tokens and stream tickets before they expire.

#![expect(unused_qualifications, reason = "in code that utoipa generates")]

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use utoipa::IntoParams;

use crate::api::revocations::{ListedRevocation, NewRevocation, RevocationList};
use crate::auth::TokenRules;
use crate::domain::{RevocationTarget, TicketId, Timestamp, TokenIdentity};
use crate::http::access::{Admin, Caller, CurrentData};
use crate::http::body::Json;
use crate::http::query::{FromParameters, Parameters, QueryString};
use crate::http::{App, ErrorCode, Problem};
use crate::state::Revocation;

/// How long a revocation is kept beyond the longest token lifetime, in case the nodes' clocks differ.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct LiftQuery {
    /// The id of a token (`jti`). Give either this or `subject`.
    token: Option<String>,
    /// The id of a user (the `sub` claim of their tokens).
    subject: Option<String>,
}

impl FromParameters for LiftQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        Ok(Self { token: parameters.take_one("token")?, subject: parameters.take_one("subject")? })
    }
}

/// Revoke
///
/// Once the request returns, this node rejects the revoked tokens or ticket, and has stopped sending to the streams
/// that use them. Those streams end with a `repl.auth` event. The other nodes do the same as soon as they have applied
/// the revocation. The revocation is kept for `--token-life-max` plus one minute, even if the tokens expire sooner. The
/// request is safe to retry.
///
/// When a subject (a user) is revoked, the response is delayed until the next whole second. A token that you sign after
/// the response therefore has a later `iat` (issue time) than the revocation, and is accepted.
#[utoipa::path(post, path = "/revocations", operation_id = "revoke", tag = "access", request_body = NewRevocation,
    responses((status = 204, description = "Revoked")))]
pub(crate) async fn create(
    State(app): State<Arc<App>>,
    _: Admin,
    Json(revocation): Json<NewRevocation>,
) -> Result<StatusCode, Problem> {
    let revoked = match revocation {
        // Reject a whole JWT in place of its id. It would revoke nothing, and `GET /revocations` would expose the valid
        // token.
        NewRevocation { token: Some(token), .. } if token.starts_with("eyJ") && token.split('.').count() == 3 => {
            let detail = "`token` takes a token's id (`jti`), not the token itself. `repl token verify` shows the id.";
            return Err(Problem::new(ErrorCode::InvalidBody, detail));
        }
        NewRevocation { token: Some(token), subject: None, ticket: None } => {
            RevocationTarget::Token(validate_name(token)?)
        }
        NewRevocation { token: None, subject: Some(subject), ticket: None } => {
            RevocationTarget::Subject(validate_name(subject)?)
        }
        NewRevocation { token: None, subject: None, ticket: Some(ticket) } => {
            RevocationTarget::Ticket(TicketId::of(&ticket))
        }
        _ => return Err(Problem::new(ErrorCode::InvalidBody, "Send exactly one of `token`, `subject` and `ticket`.")),
    };

    let max_lifetime = app.options.auth.as_ref().map_or(TokenRules::default().life_max, |verifier| verifier.life_max());
    let until = Timestamp::now().plus(max_lifetime).plus(CLOCK_SKEW_MAX);
    match revoked {
        RevocationTarget::Subject(subject) => {
            app.node.revoke_subject(subject, until, app.options.write_timeout).await?;
        }
        RevocationTarget::Token(_) | RevocationTarget::Ticket(_) => {
            app.node.revoke(revoked, until, app.write_deadline()).await?;
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

/// List revocations
///
/// Lists the active revocations of tokens and subjects. Tickets aren't listed, because revoking a ticket deletes it.
#[utoipa::path(get, path = "/revocations", operation_id = "listRevocations", tag = "access",
    responses((status = 200, description = "All revocations", body = RevocationList)))]
pub(crate) async fn list(State(app): State<Arc<App>>, _: Admin, _: CurrentData) -> Json<RevocationList> {
    Json(RevocationList {
        revocations: app.node.all_revocations().into_iter().rev().filter_map(to_listed_revocation).collect(),
    })
}

/// A revocation as the API lists it. Revocations of tickets aren't listed.
pub(super) fn to_listed_revocation(
    Revocation { target, revoked_at, expires_at }: Revocation,
) -> Option<ListedRevocation> {
    let (token, subject) = match target {
        RevocationTarget::Token(token) => (Some(token), None),
        RevocationTarget::Subject(subject) => (None, Some(subject)),
        RevocationTarget::Ticket(_) => return None,
    };
    Some(ListedRevocation { token, subject, revoked_at: revoked_at.to_string(), expires_at: expires_at.to_string() })
}

/// Lift a revocation
///
/// Deletes a revocation. The revoked tokens become valid again until they expire, but tickets that were created with
/// them stay invalid. Requires both the `lift` and `admin` permissions.
#[utoipa::path(delete, path = "/revocations", operation_id = "liftRevocation", tag = "access", params(LiftQuery),
    responses((status = 204, description = "Lifted")))]
pub(crate) async fn lift(
    State(app): State<Arc<App>>,
    _: Admin,
    caller: Caller,
    QueryString(query): QueryString<LiftQuery>,
) -> Result<StatusCode, Problem> {
    caller.check_may_lift_revocation()?;
    let target = match query {
        LiftQuery { token: Some(token), subject: None } => RevocationTarget::Token(token),
        LiftQuery { token: None, subject: Some(subject) } => RevocationTarget::Subject(subject),
        _ => return Err(Problem::new(ErrorCode::InvalidQuery, "Give exactly one of `token` and `subject`.")),
    };
    let existed = app.node.lift_revocation(target, app.write_deadline()).await?;
    if existed { Ok(StatusCode::NO_CONTENT) } else { Err(Problem::revocation_not_found()) }
}

fn validate_name(text: String) -> Result<String, Problem> {
    if text.is_empty() || text.len() > TokenIdentity::NAME_BYTES_MAX {
        let detail = format!("`token` and `subject` must be 1 to {} bytes long.", TokenIdentity::NAME_BYTES_MAX);
        return Err(Problem::new(ErrorCode::InvalidBody, detail));
    }
    Ok(text)
}
