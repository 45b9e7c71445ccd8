//! Verifies tokens, and checks credentials for expiry and revocation.

use std::sync::Arc;

use axum::http::request::Parts;

use super::Caller;
use crate::auth::{ClaimError, Credential, TokenError, TokenVerifier};
use crate::diagnosis::RefusalReason;
use crate::domain::{Timestamp, TokenIdentity};
use crate::http::refusal::RefusalAttribution;
use crate::http::{App, Problem};
use crate::state::Refusal;

pub(super) fn verify_token(
    app: &App,
    verifier: &TokenVerifier,
    parts: &Parts,
    token: &str,
) -> Result<Arc<Credential>, TokenRejection> {
    let credential = verifier.verify(token, Timestamp::now()).map_err(|refused| {
        if refused.has_valid_signature() {
            let reason = (refused == TokenError::Claim(ClaimError::Expired)).then_some(RefusalReason::Expired);
            RefusalAttribution::set(parts, verifier.signed_subject(token).as_deref(), reason);
        }
        TokenRejection::Token(refused)
    })?;
    check_revocation(app, parts, &credential.identity).map(|()| credential)
}

/// Fails if the credential that a request began with has since expired or been revoked.
pub(in crate::http) fn recheck_credential(app: &App, parts: &Parts) -> Result<(), Problem> {
    let Some(Caller::Authenticated(credential)) = parts.extensions.get() else { return Ok(()) };
    let Credential { identity, expires_at, .. } = &**credential;
    let checked = match expires_at {
        Some(at) if *at <= Timestamp::now() => Err(TokenRejection::Token(TokenError::Claim(ClaimError::Expired))),
        Some(_) | None => check_revocation(app, parts, identity),
    };
    checked.map_err(|rejection| rejection.reject(app))
}

/// Rejects a verified credential if it was revoked. In either case, the request is attributed to its subject.
pub(in crate::http) fn check_revocation(
    app: &App,
    parts: &Parts,
    identity: &TokenIdentity,
) -> Result<(), TokenRejection> {
    let is_revoked = app.node.is_revoked(identity);
    RefusalAttribution::set(parts, identity.subject.as_deref(), is_revoked.then_some(RefusalReason::Revoked));
    if !is_revoked {
        return Ok(());
    }

    // Revoking a user rejects their older tokens, and also tokens without an issue time (`iat`). Detect the second
    // case, so that the error can explain it.
    let newer_token = TokenIdentity { issued_at: Some(Timestamp::MAX), ..identity.clone() };
    let lacks_iat = identity.issued_at.is_none() && !app.node.is_revoked(&newer_token);
    Err(if lacks_iat { TokenRejection::RevokedWithoutIat } else { TokenRejection::Revoked })
}

/// Why a token is not accepted.
#[derive(Debug)]
pub(in crate::http) enum TokenRejection {
    Token(TokenError),
    Revoked,
    /// The token's subject was revoked, and the token doesn't say when it was issued.
    RevokedWithoutIat,
}

impl TokenRejection {
    pub(super) fn may_be_for_another_service(&self) -> bool {
        matches!(self, Self::Token(refused) if refused.may_be_for_another_service())
    }

    /// Whether the token matches `--token-reject-claim`.
    pub(super) fn is_for_rejected_claim(&self) -> bool {
        matches!(self, Self::Token(TokenError::Rejected(_)))
    }

    /// Whether the auth URL must not be asked. It would get the token too, and might accept one that
    /// `--token-reject-claim` rejects, or will reject once its key has been fetched.
    pub(super) fn rules_out_session(&self, verifier: &TokenVerifier) -> bool {
        self.is_for_rejected_claim() || (self.is_temporary() && !verifier.rules().rejected_claims.is_empty())
    }

    /// Whether the rejection is temporary, so that a retry with the same token may succeed.
    pub(super) fn is_temporary(&self) -> bool {
        // The token's verification key is still being fetched from the issuer.
        matches!(self, Self::Token(TokenError::NewKey))
    }

    pub(in crate::http) fn reject(self, app: &App) -> Problem {
        app.metrics.token_refused(match &self {
            Self::Token(refused) => refused.reason(),
            Self::Revoked | Self::RevokedWithoutIat => "revoked",
        });
        match self {
            Self::Token(error) => error.into(),
            Self::Revoked => Refusal::Revoked.into(),
            Self::RevokedWithoutIat => Problem::invalid_token(
                "revoked",
                "The token's subject was revoked, and the token has no `iat` to show that it is newer. Sign tokens with `iat`, in seconds.",
            ),
        }
    }
}
