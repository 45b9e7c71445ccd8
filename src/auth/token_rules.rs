//! The rules that a token's claims must satisfy.

use std::time::Duration;

use thiserror::Error;

use super::TokenPolicy;
use super::raw_claims::RawClaims;
use crate::domain::ClaimRule;

/// What a node checks in addition to a token's signature. [`TokenPolicy`] is the part that the library offers.
#[derive(Clone, Debug)]
pub(crate) struct TokenRules {
    /// `aud` must include one of these. If there are none, it is not checked.
    pub(crate) audiences: Vec<String>,
    /// `iss` must be one of these. If there are none, it is not checked.
    pub(crate) issuers: Vec<String>,
    /// A token that matches one of these is rejected.
    pub(crate) rejected_claims: Vec<ClaimRule>,
    /// See [`TokenPolicy::life_max`].
    pub(crate) life_max: Duration,
    /// See [`TokenPolicy::inboxes`].
    pub(crate) inboxes: bool,
}

/// The token matches a rule of `--token-reject-claim`. Holds the claim's name.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("the token is rejected because of its `{0}` claim (`--token-reject-claim`)")]
pub(crate) struct RejectedClaim(String);

impl Default for TokenRules {
    fn default() -> Self {
        TokenPolicy::default().into()
    }
}

impl From<TokenPolicy> for TokenRules {
    fn from(TokenPolicy { audience, issuer, life_max, inboxes }: TokenPolicy) -> Self {
        Self {
            audiences: Vec::from_iter(audience),
            issuers: Vec::from_iter(issuer),
            rejected_claims: Vec::new(),
            life_max,
            inboxes,
        }
    }
}

impl TokenRules {
    /// The first claim for which the token is rejected. As in templates, `sub` stands for `subject_claim`.
    pub(super) fn rejected_claim(&self, claims: &RawClaims, subject_claim: &str) -> Option<RejectedClaim> {
        self.rejected_claims.iter().find_map(|rule| {
            let name = if rule.claim() == "sub" { subject_claim } else { rule.claim() };
            // A claim that can't be parsed may hide the value that the rule is meant to reject.
            let is_rejected = claims.find(name).is_none_or(|value| rule.matches(&value));
            is_rejected.then(|| RejectedClaim(name.to_owned()))
        })
    }
}
