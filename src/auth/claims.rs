//! The claims of tokens.

use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;
use thiserror::Error;

use super::raw_claims::{Audience, BadClaim, List, Name, NumericDate, RawClaims};
use super::{Credential, Rights, TokenRules, UnsignedToken};
use crate::domain::{JsonText, MemberData, Pattern, PatternError, Timestamp, TokenIdentity};

/// The placeholder for the token's subject in patterns.
const SUBJECT: &str = "{sub}";

/// How far the issuer's clock may be ahead, so that new tokens are valid at once. Doesn't extend their lifetime.
const LEEWAY: Duration = Duration::from_secs(10);

/// Why a claim is not accepted.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum ClaimError {
    /// The token has no expiry. One is required, because a stolen token could otherwise be used forever.
    #[error("the token has no `exp`")]
    NoExpiry,
    #[error("the token has expired")]
    Expired,
    /// See [`TokenRules::life_max`](super::TokenRules::life_max).
    #[error("the token's `exp` is more than {} seconds away", max.as_secs())]
    TooLong { max: Duration },
    #[error("the token is not valid yet: its `nbf` is in the future")]
    NotYet,
    #[error("the token's `aud` doesn't include this broker")]
    Audience,
    #[error("the token is for an audience, but the node has no --token-audience")]
    UnexpectedAudience,
    #[error("the token's `iss` is not trusted")]
    Issuer,
    /// The `sub` or the `jti` is not a valid identifier.
    #[error(
        "the token's `{claim}` is empty, longer than {} bytes, or has a control character",
        TokenIdentity::NAME_BYTES_MAX
    )]
    Name { claim: &'static str },
    /// The subject can't be inserted into a pattern.
    #[error("a pattern of the token has {SUBJECT}, but its `sub` is missing or contains `:` or `*`")]
    Subject,
    #[error("`{pattern}` in the token is not a pattern: {source}")]
    Pattern { pattern: String, source: PatternError },
}

impl ClaimError {
    /// The error in one word, for metrics and the problem's `reason`.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::NoExpiry => "no_expiry",
            Self::Expired => "expired",
            Self::TooLong { .. } => "too_long",
            Self::NotYet => "not_yet",
            Self::Audience | Self::UnexpectedAudience => "audience",
            Self::Issuer => "issuer",
            Self::Name { .. } => "name",
            Self::Subject => "subject",
            Self::Pattern { .. } => "pattern",
        }
    }

    /// The claim that has the error.
    pub(super) fn claim(&self) -> &'static str {
        match self {
            Self::NoExpiry | Self::Expired | Self::TooLong { .. } => "exp",
            Self::NotYet => "nbf",
            Self::Audience | Self::UnexpectedAudience => "aud",
            Self::Issuer => "iss",
            Self::Name { claim } => claim,
            Self::Subject => "sub",
            Self::Pattern { .. } => "repl",
        }
    }
}

/// The payload of a token, without unknown claims.
#[derive(Debug)]
pub(super) struct Claims {
    pub(super) exp: Option<NumericDate>,
    nbf: Option<NumericDate>,
    pub(super) iat: Option<NumericDate>,
    iss: Option<String>,
    sub: Option<String>,
    jti: Option<String>,
    pub(super) aud: Option<Audience>,
    repl: RightsClaim,
}

/// The `repl` claim. Refuses unknown fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RightsClaim {
    publish: List,
    subscribe: List,
    manage: List,
    admin: Option<bool>,
    presence: List,
    service: Option<bool>,
    lift: Option<bool>,
    /// User data that others see in presence lists.
    data: Option<Box<RawValue>>,
}

impl Claims {
    /// Parses the known claims. `subject` is the name of the claim that identifies the user.
    pub(super) fn read(raw: &RawClaims, subject: &str) -> Result<Self, BadClaim> {
        let name = |claim| Ok(raw.get(claim)?.map(|Name(name)| name));
        Ok(Self {
            exp: raw.get("exp")?,
            nbf: raw.get("nbf")?,
            iat: raw.get("iat")?,
            iss: raw.get("iss")?,
            sub: name(subject)?,
            jti: name("jti")?,
            // Amazon Cognito's access tokens have no `aud`, and name the application in `client_id` instead.
            aud: raw.get("aud")?.or_else(|| raw.get("client_id").ok().flatten().map(Audience::One)),
            repl: raw.object("repl")?.unwrap_or_default(),
        })
    }

    pub(super) fn into_subject(self) -> Option<String> {
        self.sub
    }

    /// Checks that the token is meant for this broker.
    pub(super) fn check_audience_and_issuer(&self, rules: &TokenRules) -> Result<(), ClaimError> {
        match self.aud.as_ref().filter(|audience| !audience.is_empty()) {
            Some(_) if rules.audiences.is_empty() => return Err(ClaimError::UnexpectedAudience),
            Some(audience) if !rules.audiences.iter().any(|accepted| audience.includes(accepted)) => {
                return Err(ClaimError::Audience);
            }
            None if !rules.audiences.is_empty() && !rules.is_audience_optional => return Err(ClaimError::Audience),
            Some(_) | None => {}
        }
        if !rules.issuers.is_empty() && !self.iss.as_ref().is_some_and(|issuer| rules.issuers.contains(issuer)) {
            return Err(ClaimError::Issuer);
        }
        Ok(())
    }

    /// Checks the claims, and returns what they allow.
    pub(super) fn accept(self, rules: &TokenRules, now: Timestamp) -> Result<Credential, ClaimError> {
        let expires_at = check_times(self.exp, self.nbf, rules.life_max, now)?;
        self.check_audience_and_issuer(rules)?;
        check_names(self.sub.as_deref(), self.jti.as_deref())?;

        let mut rights = self.repl.rights(self.sub.as_deref())?;
        // With `--inboxes`, each user may publish to every inbox, and read their own.
        let mut inbox_right_index = None;
        if rules.inboxes && self.sub.is_some() {
            inbox_right_index = Some(rights.publish.len());
            rights.publish.extend(pattern("inbox:*", None));
            rights.subscribe.extend(pattern("inbox:{sub}", self.sub.as_deref()));
        }

        let is_service = self.repl.service.unwrap_or_default();
        let is_backend = is_service || rights.admin;
        Ok(Credential {
            rights,
            data: self.repl.data(),
            identity: TokenIdentity {
                subject: self.sub,
                token: self.jti,
                issued_at: self.iat.and_then(|NumericDate(iat)| issue_time(iat, rules.life_max, now)),
                // This field is only set for clients that authenticate with a ticket instead of a token.
                ticket: None,
            },
            expires_at: Some(expires_at),
            is_service,
            may_lift: self.repl.lift.unwrap_or_default(),
            key: None,
            inbox_right_index,
            has_template_rights: false,
            unusable_claim: None,
            is_backend,
            guest_publish_count: 0,
        })
    }
}

impl UnsignedToken {
    /// Checks for claims that every node would refuse, regardless of its settings.
    pub(crate) fn check(&self) -> Result<(), ClaimError> {
        check_names(self.subject.as_deref(), self.token.as_deref())?;
        if self.expires_at.as_millis() / 1_000 <= self.issued_at.as_millis() / 1_000 {
            return Err(ClaimError::Expired);
        }

        let mut patterns = [&self.publish, &self.subscribe, &self.manage, &self.presence].into_iter().flatten();
        patterns.try_for_each(|template| pattern(template.as_str(), self.subject.as_deref()).map(drop))
    }
}

impl RightsClaim {
    fn rights(&self, subject: Option<&str>) -> Result<Rights, ClaimError> {
        let patterns = |List(texts): &List| texts.iter().map(|text| pattern(text, subject)).collect::<Result<_, _>>();
        Ok(Rights {
            publish: patterns(&self.publish)?,
            subscribe: patterns(&self.subscribe)?,
            manage: patterns(&self.manage)?,
            admin: self.admin.unwrap_or_default(),
            presence: patterns(&self.presence)?,
        })
    }

    /// The user's presence data. Oversized data is [trimmed](MemberData::trimmed), so that it doesn't invalidate the
    /// token.
    fn data(&self) -> Option<MemberData> {
        let raw = self.data.as_ref()?;
        let fitting = |json: &str| MemberData::new(JsonText::parse(json).ok()?).ok();
        fitting(raw.get()).or_else(|| {
            let trimmed = MemberData::trimmed(serde_json::from_str(raw.get()).ok()?, MemberData::LEN_BYTES_MAX)?;
            fitting(&trimmed.to_string())
        })
    }
}

fn check_names(subject: Option<&str>, id: Option<&str>) -> Result<(), ClaimError> {
    for (claim, name) in [("sub", subject), ("jti", id)] {
        if name.is_some_and(|name| !is_valid_identifier(name)) {
            return Err(ClaimError::Name { claim });
        }
    }
    Ok(())
}

/// Checks `nbf`, and then `exp`. Returns when the token expires.
pub(super) fn check_times(
    exp: Option<NumericDate>,
    nbf: Option<NumericDate>,
    max_lifetime: Duration,
    now: Timestamp,
) -> Result<Timestamp, ClaimError> {
    if nbf.is_some_and(|NumericDate(not_before)| not_before > now.plus(LEEWAY)) {
        return Err(ClaimError::NotYet);
    }

    let NumericDate(expires_at) = exp.ok_or(ClaimError::NoExpiry)?;
    if expires_at <= now {
        return Err(ClaimError::Expired);
    }
    if expires_at > now.plus(max_lifetime).plus(LEEWAY) {
        return Err(ClaimError::TooLong { max: max_lifetime });
    }
    Ok(expires_at)
}

/// Returns `iat`, unless it is far in the future, for example because it is in milliseconds. Such a value must be
/// ignored: the token would seem to have been issued after every revocation, and so escape them.
pub(super) fn issue_time(iat: Timestamp, max_lifetime: Duration, now: Timestamp) -> Option<Timestamp> {
    if iat <= now.plus(max_lifetime).plus(LEEWAY) { Some(iat) } else { None }
}

/// Parses a token's topic pattern, replacing `{sub}` with the subject. Users may be able to choose their subject, so
/// one with `*` or `:` is refused: it could extend the pattern to other users' topics.
fn pattern(text: &str, subject: Option<&str>) -> Result<Pattern, ClaimError> {
    let mut replaced = text.to_owned();
    if text.contains(SUBJECT) {
        let subject = subject.ok_or(ClaimError::Subject)?;
        if subject.contains([':', '*']) {
            return Err(ClaimError::Subject);
        }
        replaced = text.replace(SUBJECT, subject);
    }
    Pattern::parse(&replaced).map_err(|source| ClaimError::Pattern { pattern: text.to_owned(), source })
}

fn is_valid_identifier(text: &str) -> bool {
    !text.is_empty() && text.len() <= TokenIdentity::NAME_BYTES_MAX && !text.chars().any(char::is_control)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::domain::TopicName;

    #[test]
    fn a_subject_placeholder_fills_exactly_one_level_of_a_topic_pattern() {
        let check = |text: &str, subject: Option<&str>, expected: Option<&str>| {
            let found = pattern(text, subject).ok();
            assert_eq!(found.as_ref().map(Pattern::as_str), expected, "{text} for {subject:?}");
        };
        check("inbox:{sub}", Some("ada"), Some("inbox:ada"));
        check("{sub}:**", Some("ada"), Some("ada:**"));
        check("a:{sub}-{sub}", Some("{sub}"), Some("a:{sub}-{sub}"));
        check("inbox:*", None, Some("inbox:*"));
        for subject in ["*", "**", "a:b", "a:*", ":"] {
            check("inbox:{sub}", Some(subject), None);
            check("inbox:x", Some(subject), Some("inbox:x"));
        }
        check("inbox:{sub}", None, None);
        // The pattern must still be valid after `{sub}` has been replaced.
        check("{sub}", Some("$sys"), None);
        check("{sub}", Some("repl.x"), None);
        check("inbox:{sub}", Some(&"x".repeat(255)), None);
    }

    #[test]
    fn a_new_token_is_reported_as_expired_if_it_expires_in_the_second_of_its_issue() {
        let check = |millis| {
            let issued_at = Timestamp::from_millis(5_000);
            UnsignedToken { issued_at, expires_at: Timestamp::from_millis(millis), ..UnsignedToken::default() }.check()
        };
        assert_eq!([5_000, 5_999, 6_000].map(check), [Err(ClaimError::Expired), Err(ClaimError::Expired), Ok(())]);
    }

    proptest! {
        #[test]
        fn a_subject_never_matches_the_inbox_of_another_user(subject in "\\PC{1,6}|[:*{}sub]{1,6}", other in "[a-z]{1,6}") {
            let granted = pattern("inbox:{sub}", Some(&subject));
            let other_inbox = TopicName::parse(&format!("inbox:{other}")).expect("a name");
            if let Ok(granted) = granted {
                prop_assert_eq!(granted.matches(&other_inbox), subject == other);
            }
        }
    }
}
