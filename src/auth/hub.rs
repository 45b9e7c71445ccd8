//! Tokens for the Mercure hub, in protocol versions 0.x and 1.x. They grant access to nothing else.

use std::time::Duration;

use jsonwebtoken::Header;
use serde::Deserialize;
use serde_json::Value;
use thiserror::Error;

use super::claims::{check_times, issue_time};
use super::raw_claims::{AnyDate, Audience, Name, NumericDate};
use super::{ClaimError, TokenError};
use crate::domain::{KeyScope, Timestamp, TokenIdentity, TokenKey};
use crate::mercure::{HubUrl, ProtocolVersion, Selector, SelectorError, Syntax, Topic};

/// The `type` of the hub's entries in `authorization_details` (RFC 9396).
pub(crate) const AUTHORIZATION_DETAILS_TYPE: &str = "https://mercure.rocks/authorization-detail";

/// Validation rules for hub tokens, checked in addition to the signature.
#[derive(Clone, Debug)]
pub(crate) struct HubPolicy {
    /// Accepted `iss` values. Not checked if empty, or if a 0.x token has no `iss`.
    pub(crate) issuers: Vec<String>,
    /// The public URLs of the hub, one of which must be in a 1.x token's `aud`. If empty, `aud` must include the hub
    /// URL of the request. The `aud` of a 0.x token is checked only if it has one, and there are URLs.
    pub(crate) urls: Vec<HubUrl>,
    /// Whether tokens may exceed the maximum lifetime, and 0.x tokens may omit `exp`.
    pub(crate) legacy_tokens: bool,
}

/// What a token is sent to the hub for. Each role has its own keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HubRole {
    Publisher,
    Subscriber,
}

/// Why a hub token is refused.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum HubTokenError {
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("{}", ClaimError::Expired)]
    Expired { at: Timestamp },
    #[error(
        "the token has expired: a subscriber's token with `sub` or `jti` lasts for --token-life-max after its `iat`"
    )]
    TooOld { since: Timestamp },
    #[error("a subscriber's token with `sub` or `jti` needs `iat` in seconds, or an `exp` within --token-life-max")]
    Ageless,
    #[error("{0}; a hub with --mercure-legacy-tokens accepts that")]
    Legacy(ClaimError),
    #[error("the token's `aud` doesn't include {0}; if clients reach the hub at another URL, set --mercure-audience")]
    Audience(String),
    #[error("a token with `authorization_details` needs the `typ` `at+jwt`")]
    Type,
    #[error("an authorization detail needs `actions`, and `topics` with a `match` and a known `match_type`")]
    Detail,
    #[error("the token has an invalid selector: {0}")]
    Selector(#[from] SelectorError),
}

impl HubTokenError {
    /// Whether the error shows that the token was meant for this hub: its signature is valid, and it wasn't refused for
    /// its issuer or audience.
    pub(crate) fn is_for_this_hub(&self) -> bool {
        !matches!(self, Self::Token(_) | Self::Audience(_))
    }

    /// When the token expired, if that is the error.
    pub(crate) fn expired_at(&self) -> Option<Timestamp> {
        if let Self::Expired { at } | Self::TooOld { since: at } = self { Some(*at) } else { None }
    }

    /// The error in one word, for metrics and the problem's `reason`.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Token(error) => error.reason(),
            Self::Expired { .. } | Self::TooOld { .. } => ClaimError::Expired.reason(),
            Self::Ageless => ClaimError::NoExpiry.reason(),
            Self::Legacy(error) => error.reason(),
            Self::Audience(_) => ClaimError::Audience.reason(),
            Self::Type | Self::Detail | Self::Selector(_) => TokenError::Malformed.reason(),
        }
    }
}

impl From<ClaimError> for HubTokenError {
    fn from(error: ClaimError) -> Self {
        Self::Token(error.into())
    }
}

/// The permissions of a hub token, as topic selectors.
#[derive(Debug)]
pub(crate) struct Grants {
    pub(crate) version: ProtocolVersion,
    pub(crate) identity: TokenIdentity,
    pub(crate) key: Option<TokenKey>,
    pub(crate) expires_at: Option<Timestamp>,
    /// See [`super::Credential::is_service`].
    pub(crate) is_service: bool,
    publish: Vec<Selector>,
    subscribe: Vec<ReadGrant>,
}

#[derive(Debug)]
struct ReadGrant {
    selectors: Vec<Selector>,
    payload: Option<Value>,
}

impl Grants {
    /// Makes a token that can be revoked expire before its revocation would, which is kept for `max_lifetime`.
    pub(super) fn expire_before_revocations(
        &mut self,
        max_lifetime: Duration,
        now: Timestamp,
    ) -> Result<(), HubTokenError> {
        let TokenIdentity { subject, token, issued_at, .. } = &self.identity;
        if subject.is_none() && token.is_none() {
            return Ok(());
        }

        let Some(issued_at) = issued_at else {
            let timely = check_times(self.expires_at.map(NumericDate), None, max_lifetime, now);
            return timely.map(drop).map_err(|_| HubTokenError::Ageless);
        };
        let latest = issued_at.plus(max_lifetime);
        if latest <= now {
            return Err(HubTokenError::TooOld { since: latest });
        }
        self.expires_at = Some(self.expires_at.map_or(latest, |expires_at| expires_at.min(latest)));
        Ok(())
    }

    pub(crate) fn may_publish(&self, topic: &Topic<'_>) -> bool {
        self.publish.iter().any(|selector| selector.matches(topic))
    }

    pub(crate) fn is_publisher(&self) -> bool {
        !self.publish.is_empty()
    }

    /// The scope of the holder's idempotency keys and update ids. `None` if the holder may publish to every topic.
    pub(crate) fn key_scope(&self) -> Option<KeyScope> {
        let selectors = || self.publish.iter().map(Selector::as_str);
        if selectors().any(|text| text == "*") { None } else { Some(KeyScope::of_rights(selectors())) }
    }

    /// The topics whose private updates the holder may read.
    pub(crate) fn readable(&self) -> impl Iterator<Item = &Selector> {
        self.subscribe.iter().flat_map(|grant| &grant.selectors)
    }

    /// The token's `payload` that other clients see in the holder's subscription to `subscribed`. A Mercure 0.x token
    /// has a single payload. A 1.x token has one per authorization detail, and the first matching detail is used.
    pub(crate) fn payload(&self, subscribed: &Selector) -> Option<&Value> {
        let topic = Topic::new(subscribed.as_str());
        let covers = |grant: &&ReadGrant| {
            self.version == ProtocolVersion::V0
                || grant.selectors.iter().any(|one| one == subscribed || one.matches(&topic))
        };
        self.subscribe.iter().find(covers)?.payload.as_ref()
    }
}

/// The payload of a token of either version. Ignores unknown claims.
#[derive(Debug, Deserialize)]
pub(super) struct HubClaims {
    exp: Option<NumericDate>,
    nbf: Option<NumericDate>,
    iss: Option<String>,
    aud: Option<Audience>,
    mercure: Option<MercureClaim>,
    #[serde(rename = "https://mercure.rocks/")]
    namespaced: Option<MercureClaim>,
    authorization_details: Option<Vec<Value>>,
    /// `sub`, `jti` and `iat` identify the token for revocations. They are ignored if they can't be parsed.
    #[serde(default)]
    sub: Value,
    #[serde(default)]
    jti: Value,
    #[serde(default)]
    iat: Value,
    /// The hub only uses the `service` field of this claim.
    #[serde(default)]
    repl: Value,
}

/// The `mercure` claim of a 0.x token. `serde(default)` makes it accept `[]`, which is how PHP writes an empty object.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct MercureClaim {
    publish: Option<Vec<String>>,
    subscribe: Option<Vec<String>>,
    payload: Option<Value>,
}

#[derive(Deserialize)]
struct Detail {
    actions: Vec<String>,
    topics: Vec<TopicMatcher>,
    payload: Option<Value>,
}

#[derive(Deserialize)]
struct TopicMatcher {
    r#match: String,
    match_type: Option<String>,
}

impl HubClaims {
    /// Checks the claims, and returns what they allow.
    pub(super) fn accept(
        self,
        header: &Header,
        policy: &HubPolicy,
        max_lifetime: Duration,
        hub: &HubUrl,
        now: Timestamp,
    ) -> Result<Grants, HubTokenError> {
        let kind = header.typ.as_deref().unwrap_or_default().to_ascii_lowercase();
        let is_access_token = matches!(kind.as_str(), "at+jwt" | "application/at+jwt");
        let claim = self.namespaced.or(self.mercure);
        // The token's type alone doesn't imply Mercure 1.x, because identity providers also issue access tokens with
        // the 0.x `mercure` claim.
        let is_v1 = self.authorization_details.is_some() && (is_access_token || claim.is_none());

        let expires_at = self.exp.map(|NumericDate(expires_at)| expires_at);
        match check_times(self.exp, self.nbf, max_lifetime, now) {
            Ok(_) => {}
            Err(ClaimError::Expired) => return Err(HubTokenError::Expired { at: expires_at.unwrap_or(now) }),
            Err(ClaimError::NoExpiry) if is_v1 => return Err(ClaimError::NoExpiry.into()),
            Err(ClaimError::NoExpiry | ClaimError::TooLong { .. }) if policy.legacy_tokens => {}
            Err(error @ (ClaimError::NoExpiry | ClaimError::TooLong { .. })) => {
                return Err(HubTokenError::Legacy(error));
            }
            Err(error) => return Err(error.into()),
        }

        let name = |claim| Name::deserialize(claim).ok().map(|Name(name)| name);
        let issued_at = AnyDate::deserialize(self.iat).ok().and_then(|AnyDate(iat)| issue_time(iat, max_lifetime, now));
        let mut grants = Grants {
            version: if is_v1 { ProtocolVersion::V1 } else { ProtocolVersion::V0 },
            identity: TokenIdentity { subject: name(self.sub), token: name(self.jti), issued_at, ticket: None },
            key: None,
            expires_at,
            is_service: self.repl.get("service") == Some(&Value::Bool(true)),
            publish: Vec::new(),
            subscribe: Vec::new(),
        };

        if is_v1 && !is_access_token {
            return Err(HubTokenError::Type);
        }

        // Symfony's 0.x tokens have neither `iss` nor `aud`.
        let checks_issuer = !policy.issuers.is_empty() && (is_v1 || self.iss.is_some());
        if checks_issuer && !self.iss.is_some_and(|issuer| policy.issuers.contains(&issuer)) {
            return Err(ClaimError::Issuer.into());
        }
        let audience = self.aud.filter(|audience| !audience.is_empty());
        let checks_audience = is_v1 || (audience.is_some() && !policy.urls.is_empty());
        let mut urls = policy.urls.iter().chain([hub]);
        if checks_audience && !audience.is_some_and(|audience| urls.any(|url| audience.includes(url.as_str()))) {
            return Err(HubTokenError::Audience(hub.as_str().to_owned()));
        }

        if !is_v1 {
            claim.unwrap_or_default().add_to(&mut grants, hub)?;
            return Ok(grants);
        }

        let details = self.authorization_details.into_iter().flatten();
        let is_for_mercure = |detail: &Value| detail.get("type").is_some_and(|kind| kind == AUTHORIZATION_DETAILS_TYPE);
        for detail in details.filter(is_for_mercure) {
            Detail::deserialize(detail).map_err(|_| HubTokenError::Detail)?.add_to(&mut grants, hub)?;
        }
        Ok(grants)
    }
}

impl MercureClaim {
    fn add_to(self, grants: &mut Grants, hub: &HubUrl) -> Result<(), HubTokenError> {
        let parse = |texts: Option<Vec<String>>| -> Result<_, SelectorError> {
            texts.iter().flatten().map(|text| Selector::parse(Syntax::Template, text, hub)).collect()
        };
        grants.publish = parse(self.publish)?;
        grants.subscribe.push(ReadGrant { selectors: parse(self.subscribe)?, payload: self.payload });
        Ok(())
    }
}

impl Detail {
    fn add_to(self, grants: &mut Grants, hub: &HubUrl) -> Result<(), HubTokenError> {
        if self.actions.is_empty() || self.topics.is_empty() {
            return Err(HubTokenError::Detail);
        }

        let parse = |topic: &TopicMatcher| -> Result<_, HubTokenError> {
            let syntax = topic.match_type.as_deref().map_or(Some(Syntax::Exact), Syntax::from_match_type);
            Ok(Selector::parse(syntax.ok_or(HubTokenError::Detail)?, &topic.r#match, hub)?)
        };
        let selectors: Vec<Selector> = self.topics.iter().map(parse).collect::<Result<_, _>>()?;

        if self.actions.iter().any(|action| action == "publish") {
            grants.publish.extend(selectors.iter().cloned());
        }
        if self.actions.iter().any(|action| action == "subscribe") {
            grants.subscribe.push(ReadGrant { selectors, payload: self.payload });
        }
        Ok(())
    }
}
