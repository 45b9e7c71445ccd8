//! The text of a stream ticket: 256 random bits, and the id of the key that has verified its token, in hexadecimal.
//!
//! The cluster stores the hash of the whole text, so the id can't be changed.

use std::sync::Arc;

use axum::http::request::Parts;
use data_encoding::HEXLOWER;

use super::refusal::RefusalAttribution;
use super::request_kind::RequestKind;
use super::{App, Problem};
use crate::auth::{Credential, Rights, TokenError, TokenVerifier};
use crate::diagnosis::RefusalReason;
use crate::domain::{TicketId, Timestamp, TokenIdentity, TokenKey};
use crate::state::Ticket;

const RANDOM_BYTES: usize = 32;

pub(super) fn generate(key: Option<&TokenKey>) -> Result<String, Problem> {
    let mut bytes = vec![0_u8; RANDOM_BYTES];
    getrandom::fill(&mut bytes).map_err(|error| Problem::internal(&error))?;
    bytes.extend(key.into_iter().flat_map(|key| key.id().to_be_bytes()));
    Ok(HEXLOWER.encode(&bytes))
}

/// Looks up the ticket with this text, and returns its identity and permissions.
pub(super) async fn look_up_credential(
    app: &App,
    verifier: &TokenVerifier,
    parts: &Parts,
    text: &str,
) -> Result<Arc<Credential>, Problem> {
    let refuse = |detail| {
        app.metrics.token_refused("ticket");
        Problem::invalid_token("ticket", format!("{detail}. `POST /tickets` creates a new one."))
    };
    let retry_later = || Problem::retry_later(RequestKind::of(parts));

    let id = TicketId::of(text);
    let found = app.node.ticket(id).await.ok_or_else(retry_later)?;
    let is_expired = found.as_ref().is_some_and(|(_, expires_at)| *expires_at <= Timestamp::now());
    let subject = found.as_ref().and_then(|(ticket, _)| ticket.identity.subject.as_deref());
    RefusalAttribution::set(parts, subject, is_expired.then_some(RefusalReason::Expired));
    let (ticket, expires_at) = match found {
        Some(found) if !is_expired => found,
        Some(_) | None => return Err(refuse("There is no such ticket, or it has expired")),
    };

    // A ticket is valid only while the node has the key that verified its token.
    let key = text.get(2 * RANDOM_BYTES..).and_then(|id| u64::from_str_radix(id, 16).ok());
    let key = key.map(|id| verifier.key(id, Timestamp::now())).transpose().map_err(|error| match error {
        TokenError::NewKey => retry_later(),
        _ => refuse("This node doesn't have the key of the token that created the ticket"),
    })?;

    let Ticket { identity, subscribe, presence, data } = ticket;
    let identity = TokenIdentity { ticket: Some(id), ..identity };
    let rights = Rights { subscribe, presence, ..Rights::default() };
    Ok(Arc::new(Credential::new(identity, expires_at, rights, data).signed_with(key)))
}
