//! `repl::auth` as released in 64f7c26. This file never changes: see [`super`].

use std::error::Error;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use repl::auth::{
    Action, Authority, ClaimError, KeyError, KeySet, NewToken, Policy, Principal, Refused, Rights, SigningError,
    SigningKey, TOKEN_BYTES_MAX, TokenError, TokenPolicy, TokenVerifier, UnknownKeyIds,
};
use repl::domain::{MemberData, Pattern, PatternError, Selection, Timestamp, TokenIdentity, TopicName, UserId};

const _: usize = TOKEN_BYTES_MAX;

variants! { Action { Publish, Subscribe, Manage } }
implements! { Action: Send + Sync + Debug + Copy + Eq }

variants! { ClaimError {
    NoExpiry, Expired, TooLong { max: Duration }, NotYet, Audience, Issuer, Name { claim: &'static str }, Subject, Data,
    Pattern { pattern: String, source: PatternError },
} }
implements! { ClaimError: Send + Sync + Error + Clone + Eq }

variants! { KeyError { Format, Private, NotSecret, Short { len_bytes: usize }, Unsupported, TooMany } }
implements! { KeyError: Send + Sync + Error + Clone + Eq }

implements! { KeySet: Send + Sync + Debug + Clone + Default }
const _: fn(&[u8]) -> Result<KeySet, KeyError> = KeySet::parse;
const _: fn(&[u8]) -> Result<KeySet, KeyError> = KeySet::secret;
const _: fn(KeySet, KeySet) -> Result<KeySet, KeyError> = KeySet::and;
const _: fn(KeySet) -> KeySet = KeySet::public;
const _: fn(&KeySet) -> bool = KeySet::is_empty;

fields! { NewToken {
    key_id: Option<String>, subject: Option<String>, token: Option<String>, audience: Option<String>,
    issuer: Option<String>, issued_at: Timestamp, expires_at: Timestamp, publish: Vec<Pattern>, subscribe: Vec<Pattern>,
    manage: Vec<Pattern>, presence: Vec<Pattern>, data: Option<MemberData>, admin: bool,
} }
implements! { NewToken: Send + Sync + Debug + Clone + Default }

fields! { Principal { bearer: TokenIdentity, expires_at: Option<Timestamp>, rights: Rights, data: Option<MemberData> } }
implements! { Principal: Send + Sync + Debug + Clone + Eq }
const _: fn(Rights) -> Principal = Principal::anonymous;

variants! { Refused { Topic(TopicName), Pattern(Pattern) } }
implements! { Refused: Send + Sync + Debug + Clone + Eq }

fields! { Rights {
    publish: Vec<Pattern>, subscribe: Vec<Pattern>, manage: Vec<Pattern>, presence: Vec<Pattern>, admin: bool,
} }
implements! { Rights: Send + Sync + Debug + Clone + Default + Eq }
const _: fn(&Rights, Action, &TopicName) -> bool = Rights::allow;
const _: fn(&Rights, &TopicName) -> bool = Rights::may_see;
const _: fn(&Rights, &UserId) -> bool = Rights::may_see_user;
const _: fn(&Rights) -> bool = Rights::is_empty;
const _: fn(&Rights, Selection) -> Result<Selection, Refused> = Rights::readable;
const _: fn(&Rights, &TopicName) -> bool = Rights::see;
const _: fn(&Rights, &UserId) -> bool = Rights::see_user;

variants! { SigningError { Format, Secret(KeyError), Unusable } }
implements! { SigningError: Send + Sync + Error + Clone + Eq + From<KeyError> }

implements! { SigningKey: Send + Sync + Debug }
const _: fn(&[u8]) -> Result<SigningKey, SigningError> = SigningKey::from_pem;
const _: fn(&[u8]) -> Result<SigningKey, SigningError> = SigningKey::from_secret;
const _: fn(&SigningKey, &NewToken) -> Result<String, SigningError> = SigningKey::sign;

variants! { TokenError { TooLarge, Malformed, Algorithm, Critical, UnknownKey, NewKey, Signature, Claim(ClaimError) } }
implements! { TokenError: Send + Sync + Error + Clone + Eq + From<ClaimError> }
const _: fn(&TokenError) -> bool = TokenError::may_be_for_another_service;
const _: fn(&TokenError) -> &'static str = TokenError::reason;

fields! { TokenPolicy { audience: Option<String>, issuer: Option<String>, life_max: Duration, inboxes: bool } }
implements! { TokenPolicy: Send + Sync + Debug + Clone + Default }

implements! { TokenVerifier: Send + Sync + Debug }
const _: fn(KeySet, TokenPolicy, Rights) -> TokenVerifier = TokenVerifier::new;
const _: fn(&TokenVerifier) = TokenVerifier::enable_jwks_refresh;
const _: fn(&TokenVerifier) -> UnknownKeyIds = TokenVerifier::begin_fetch;
const _: fn(&TokenVerifier, UnknownKeyIds, Timestamp) = TokenVerifier::end_fetch;
const _: fn(&TokenVerifier, KeySet) = TokenVerifier::set_keys;
const _: fn(&TokenVerifier) -> &Arc<Principal> = TokenVerifier::anonymous;
const _: fn(&TokenVerifier) -> Duration = TokenVerifier::life_max;
const _: fn(&TokenVerifier) -> u64 = TokenVerifier::unchecked_audiences;
const _: fn(&TokenVerifier, &str, Timestamp) -> Result<Arc<Principal>, TokenError> = TokenVerifier::verify;
fn token_verifier_unknown_key_seen(it: &TokenVerifier) -> impl Future<Output = ()> + Send {
    TokenVerifier::unknown_key_seen(it)
}

implements! { UnknownKeyIds: Send + Sync + Debug + Default }

same! { Authority = TokenVerifier }
same! { Policy = TokenPolicy }
