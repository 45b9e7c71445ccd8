//! The rules that a token's claims must satisfy.

use std::time::Duration;

use thiserror::Error;

use super::UserTemplates;
use super::raw_claims::RawClaims;
use crate::domain::ClaimRule;

/// What a node checks in addition to a token's signature.
#[derive(Clone, Debug)]
pub(crate) struct TokenRules {
    /// A token that has an audience must name one of these (RFC 7519, section 4.1.3).
    pub(crate) audiences: Vec<String>,
    /// Whether a token without an audience is accepted although there are `audiences`.
    pub(crate) is_audience_optional: bool,
    /// `iss` must be one of these. If there are none, it is not checked.
    pub(crate) issuers: Vec<String>,
    /// A token that matches one of these is rejected.
    pub(crate) rejected_claims: Vec<ClaimRule>,
    /// The maximum remaining lifetime: the time until `exp`.
    pub(crate) life_max: Duration,
    /// Whether users may publish to all inboxes (the per-user topics `inbox:USER`), and read their own.
    pub(crate) inboxes: bool,
    /// The claim that names the user.
    pub(crate) subject_claim: String,
    /// The rights of users whose tokens have no `repl` claim.
    pub(crate) user_templates: UserTemplates,
}

/// The token matches a rule of `--token-reject-claim`. Holds the claim's name.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("the token is rejected because of its `{0}` claim (`--token-reject-claim`)")]
pub(crate) struct RejectedClaim(String);

impl Default for TokenRules {
    fn default() -> Self {
        Self {
            audiences: Vec::new(),
            is_audience_optional: false,
            issuers: Vec::new(),
            rejected_claims: Vec::new(),
            life_max: Duration::from_secs(86_400),
            inboxes: false,
            subject_claim: "sub".to_owned(),
            user_templates: UserTemplates::default(),
        }
    }
}

impl TokenRules {
    /// The first claim for which the token is rejected. As in templates, `sub` stands for the subject claim.
    pub(super) fn rejected_claim(&self, claims: &RawClaims) -> Option<RejectedClaim> {
        self.rejected_claims.iter().find_map(|rule| {
            let name = if rule.claim() == "sub" { &self.subject_claim } else { rule.claim() };
            // A claim that can't be parsed may hide the value that the rule is meant to reject.
            let is_rejected = claims.find(name).is_none_or(|value| rule.matches(&value));
            is_rejected.then(|| RejectedClaim(name.to_owned()))
        })
    }
}
