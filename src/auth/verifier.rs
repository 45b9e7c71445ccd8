//! JWT verification.

use std::collections::{BTreeSet, HashMap};
use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Header, Validation};
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::sync::Notify;
use uuid::Uuid;

use super::cache::{Cache, Fingerprint};
use super::claims::Claims;
use super::hub::{Grants, HubClaims, HubPolicy, HubRole, HubTokenError};
use super::jwks_refresh::{JwksRefresh, UnknownKeyIds};
use super::key::Key;
use super::raw_claims::RawClaims;
use super::token_rules::{RejectedClaim, TokenRules};
use super::user_templates::{Expansion, Omission, OmissionReason, TooManyPatterns};
use super::{ClaimError, Credential, KeySet, Rights, SessionError, session};
use crate::domain::{Timestamp, TokenKey, json_error};
use crate::mercure::HubUrl;

/// Longer tokens are refused without being parsed. The limit leaves room for a stream's maximum number of topics, at 80
/// bytes each.
pub(crate) const TOKEN_BYTES_MAX: usize = 32 * 1024;

/// Why a token is refused.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum TokenError {
    /// See [`TOKEN_BYTES_MAX`].
    #[error("the token has more than {TOKEN_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the token is not a JWT, or its claims have the wrong types")]
    Malformed,
    /// `none`, or another unsupported algorithm.
    #[error("the token's algorithm is not EdDSA, ES256, RS256 or HS256")]
    Algorithm,
    /// Some libraries pick one of these by themselves if the secret is long enough.
    #[error("the token is signed with HS384 or HS512: choose HS256 when you sign it, with the same secret")]
    LongerHmac,
    /// The token requires an unknown extension.
    #[error("the token's header has `crit`, but no extensions are supported")]
    Critical,
    /// No key matches the token's algorithm and `kid`.
    #[error("there is no key for the token's algorithm and `kid`")]
    UnknownKey,
    /// The token's key is unknown, and the issuer's keys are being fetched again. A retry after that fetch either
    /// succeeds or gets a permanent error.
    #[error("the token's key is not known yet and is being fetched from its issuer: try again in a moment")]
    NewKey,
    /// The token was signed with another key, or was modified.
    #[error("the token was signed with another key or secret, or was changed")]
    Signature,
    /// The signature is valid, but a claim is not accepted.
    #[error(transparent)]
    Claim(#[from] ClaimError),
    /// A claim is unknown to this version, or has the wrong type.
    #[error("the token's claims can't be read: {0}")]
    UnreadableClaims(String),
    /// The token is for another audience, or from another issuer.
    #[error("{error}: `{claim}` is {quoted}")]
    Mismatch { error: ClaimError, claim: &'static str, quoted: String },
    #[error(transparent)]
    TooManyPatterns(#[from] TooManyPatterns),
    #[error(transparent)]
    Rejected(#[from] RejectedClaim),
}

impl TokenError {
    pub(crate) fn has_valid_signature(&self) -> bool {
        match self {
            Self::TooLarge
            | Self::Malformed
            | Self::Algorithm
            | Self::LongerHmac
            | Self::Critical
            | Self::UnknownKey
            | Self::NewKey
            | Self::Signature => false,
            Self::Claim(_)
            | Self::UnreadableClaims(_)
            | Self::Mismatch { .. }
            | Self::TooManyPatterns(_)
            | Self::Rejected(_) => true,
        }
    }

    /// Whether none of the keys verified the token, or its claims have another form than this node expects.
    pub(crate) fn may_be_for_another_service(&self) -> bool {
        !matches!(self, Self::Claim(_) | Self::Mismatch { .. } | Self::Rejected(_))
    }

    /// The error in one word, for metrics and the problem's `reason`.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::TooLarge | Self::TooManyPatterns(_) => "too_large",
            Self::Malformed | Self::UnreadableClaims(_) => "malformed",
            Self::Algorithm | Self::LongerHmac => "algorithm",
            Self::Critical => "critical",
            Self::UnknownKey => "unknown_key",
            Self::NewKey => "new_key",
            Self::Signature => "signature",
            Self::Claim(error) | Self::Mismatch { error, .. } => error.reason(),
            Self::Rejected(_) => "rejected_claim",
        }
    }
}

/// The JWT verifier: keys, validation rules, and a cache of verified tokens.
#[derive(Debug)]
pub(crate) struct TokenVerifier {
    rules: TokenRules,
    anonymous: Arc<Credential>,
    cached_keys: RwLock<Arc<CachedKeys>>,
    /// Set if keys are fetched from a JWKS URL at run time.
    jwks_refresh: OnceLock<JwksRefresh>,
    key_removed: Notify,
}

/// Keys, and a cache of the tokens that they have verified.
#[derive(Debug, Default)]
struct CachedKeys {
    keys: KeySet,
    /// The handles by which credentials refer to the keys, indexed by [`Key::hash`].
    in_use: HashMap<u64, TokenKey>,
    verified: Cache<Credential>,
    verified_for_hub: Cache<Grants>,
}

impl TokenVerifier {
    /// Accepts tokens that are signed with these keys. Clients without a token have the rights `anonymous`.
    pub(crate) fn new(keys: KeySet, rules: TokenRules, anonymous: Rights) -> Self {
        Self {
            rules,
            anonymous: Arc::new(Credential::anonymous(anonymous)),
            cached_keys: RwLock::new(Arc::new(CachedKeys::default().replaced_by(keys))),
            jwks_refresh: OnceLock::new(),
            key_removed: Notify::new(),
        }
    }

    pub(crate) fn rules(&self) -> &TokenRules {
        &self.rules
    }

    /// Enables on-demand key fetching: a token whose key may still be fetched gets the retryable
    /// [`TokenError::NewKey`]. The caller must fetch keys whenever [`Self::unknown_key_seen`] completes.
    pub(crate) fn enable_jwks_refresh(&self) {
        self.jwks_refresh.get_or_init(JwksRefresh::default);
    }

    /// Completes when a token names a key that isn't known.
    pub(crate) async fn unknown_key_seen(&self) {
        match self.jwks_refresh.get() {
            Some(jwks_refresh) => jwks_refresh.fetch_requested().await,
            None => pending().await,
        }
    }

    /// Takes the unknown key ids seen so far. Call this before fetching keys, and pass the result to
    /// [`Self::end_fetch`].
    pub(crate) fn begin_fetch(&self) -> UnknownKeyIds {
        self.jwks_refresh.get().map(JwksRefresh::begin_fetch).unwrap_or_default()
    }

    /// Records that a fetch has finished. Call this once the fetched keys are [set](Self::set_keys). Tokens whose
    /// `requested` keys are still missing are then refused for a while, without another fetch.
    pub(crate) fn end_fetch(&self, requested: UnknownKeyIds, now: Timestamp) {
        if let Some(jwks_refresh) = self.jwks_refresh.get() {
            jwks_refresh.end_fetch(requested, now);
        }
    }

    /// Replaces all keys.
    pub(crate) fn set_keys(&self, keys: KeySet) {
        let mut current = self.cached_keys.write();
        let next = Arc::new(current.replaced_by(keys));

        let removed: Vec<_> = current.in_use.values().filter(|key| !next.in_use.contains_key(&key.id())).collect();
        for key in &removed {
            key.remove();
        }
        if !removed.is_empty() {
            self.key_removed.notify_one();
        }

        *current = next;
    }

    /// Completes when [`Self::set_keys`] has removed a key. Only one task may wait for this.
    pub(crate) async fn key_removed(&self) {
        self.key_removed.notified().await;
    }

    /// Returns the key with this [id](TokenKey::id). If it is unknown and JWKS refresh is enabled, requests a fetch.
    pub(crate) fn key(&self, id: u64, now: Timestamp) -> Result<TokenKey, TokenError> {
        if let Some(key) = self.keys().in_use.get(&id) {
            return Ok(key.clone());
        }

        let Some(jwks_refresh) = self.jwks_refresh.get() else { return Err(TokenError::UnknownKey) };
        let will_fetch = jwks_refresh.request_fetch(Fingerprint::of(&id.to_string()), now);
        Err(if will_fetch { TokenError::NewKey } else { TokenError::UnknownKey })
    }

    /// A keyed hash of each current key, with which nodes check that they have the same keys. Only nodes of this
    /// cluster may see the hashes. `None` if keys are fetched from a URL, since nodes fetch them at different times.
    pub(crate) fn key_check_values(&self, cluster: Uuid) -> Option<BTreeSet<u64>> {
        if self.jwks_refresh.get().is_some() { None } else { Some(self.keys().keys.check_values(cluster)) }
    }

    /// The credential of clients without a token.
    pub(crate) fn anonymous(&self) -> Arc<Credential> {
        Arc::clone(&self.anonymous)
    }

    /// The maximum time until a token's `exp`.
    pub(crate) fn life_max(&self) -> Duration {
        self.rules.life_max
    }

    /// Verifies a token.
    pub(crate) fn verify(&self, token: &str, now: Timestamp) -> Result<Arc<Credential>, TokenError> {
        let cached_keys = self.keys_for(token)?;
        let fingerprint = Fingerprint::of(token);
        if let Some(cached) = cached_keys.verified.get(fingerprint) {
            let expired = cached.expires_at.is_some_and(|expires_at| expires_at <= now);
            return if expired { Err(ClaimError::Expired.into()) } else { Ok(cached) };
        }

        let (credential, _) = self.verify_uncached(&cached_keys, token, now)?;
        let credential = Arc::new(credential);
        cached_keys.verified.insert_with_size(fingerprint, &credential, credential.patterns_bytes());
        Ok(credential)
    }

    /// Like [`Self::verify`], but also returns why templates yield no pattern for the token.
    pub(crate) fn explain(&self, token: &str, now: Timestamp) -> Result<(Credential, Vec<Omission>), TokenError> {
        let cached_keys = self.keys_for(token)?;
        self.verify_uncached(&cached_keys, token, now)
    }

    fn verify_uncached(
        &self,
        cached_keys: &CachedKeys,
        token: &str,
        now: Timestamp,
    ) -> Result<(Credential, Vec<Omission>), TokenError> {
        let (raw, key) = self.verify_signature::<RawClaims>(cached_keys, &header(token)?, token, now)?;
        let claims =
            Claims::read(&raw, &self.rules.subject_claim).map_err(|bad| TokenError::UnreadableClaims(bad.to_string()));
        let accepted =
            claims.and_then(|claims| claims.accept(&self.rules, now).map_err(|error| self.refusal(error, &raw)));

        // A rejected claim takes precedence over the errors after which a request may try other credentials.
        if accepted.as_ref().err().is_none_or(TokenError::may_be_for_another_service)
            && let Some(rejected) = self.rules.rejected_claim(&raw)
        {
            return Err(rejected.into());
        }
        let mut credential = accepted?;

        let omissions = match credential.identity.subject.as_deref() {
            _ if raw.contains("repl") => self.rules.user_templates.omit_all(&OmissionReason::OwnRights),
            None => self.rules.user_templates.omit_all(&OmissionReason::NoUser),
            Some(user) => {
                let Expansion { subscribe, publish, omissions } = self.rules.user_templates.expand(user, &raw)?;
                credential.add_template_rights(subscribe, publish);
                let unusable = omissions.iter().find(|omission| omission.reason.is_unusable_value());
                credential.unusable_claim = unusable.map(|omission| omission.reason.to_string().into());
                omissions
            }
        };

        credential.add_guest_rights(&self.anonymous.rights);
        Ok((credential.signed_with(key), omissions))
    }

    /// Adds the claim's value to an error, if that helps to correct the node's settings.
    fn refusal(&self, error: ClaimError, raw: &RawClaims) -> TokenError {
        let claim = match error.claim() {
            "sub" if self.rules.subject_claim != "sub" => {
                return TokenError::UnreadableClaims(raw.bad_claim(&self.rules.subject_claim, &error).to_string());
            }
            "aud" if !raw.contains("aud") && raw.contains("client_id") => "client_id",
            claim @ ("aud" | "iss") => claim,
            _ => return error.into(),
        };
        TokenError::Mismatch { error, claim, quoted: raw.quote(claim) }
    }

    /// The subject of a token with a valid signature, even if the token is expired or otherwise unusable. Returns
    /// `None` for another issuer or audience: an identity provider may sign for all of its tenants with the same keys,
    /// so another tenant could obtain a token with any subject.
    pub(crate) fn signed_subject(&self, token: &str) -> Option<String> {
        let cached_keys = self.keys_for(token).ok()?;
        if let Some(cached) = cached_keys.verified.get(Fingerprint::of(token)) {
            return cached.identity.subject.clone();
        }

        let claims = self.signed_claims(&cached_keys.keys, token)?;
        claims.check_audience_and_issuer(&self.rules).ok()?;
        claims.into_subject()
    }

    /// Like [`Self::signed_subject`], for a token that the caller knows to be meant for the Mercure hub.
    pub(crate) fn signed_hub_subject(&self, token: &str) -> Option<String> {
        self.signed_claims(&self.keys_for(token).ok()?.keys, token)?.into_subject()
    }

    fn signed_claims(&self, keys: &KeySet, token: &str) -> Option<Claims> {
        let (mut raw, _) = claims::<RawClaims>(keys, &header(token).ok()?, token).ok()?;
        // Ignore the rights, since a malformed `repl` claim may be the reason why the token was refused.
        raw.remove("repl");
        Claims::read(&raw, &self.rules.subject_claim).ok()
    }

    /// Accepts the claims in the application's forward-auth response. Returns `None` if nobody is signed in.
    pub(crate) fn accept_session(
        &self,
        json: &[u8],
        requested_at: Timestamp,
        now: Timestamp,
    ) -> Result<Option<Credential>, SessionError> {
        session::accept(json, &self.rules, &self.anonymous.rights, requested_at, now)
    }

    /// Verifies a token that was sent to the Mercure hub at this URL.
    pub(crate) fn verify_for_hub(
        &self,
        token: &str,
        role: HubRole,
        policy: &HubPolicy,
        hub: &HubUrl,
        now: Timestamp,
    ) -> Result<Arc<Grants>, HubTokenError> {
        let cached_keys = self.keys_for(token)?;
        let fingerprint = Fingerprint::of(&format!("{role:?} {}\n{token}", hub.as_str()));
        if let Some(cached) = cached_keys.verified_for_hub.get(fingerprint)
            && cached.expires_at.is_none_or(|expires_at| now < expires_at)
        {
            return Ok(cached);
        }

        let header = header(token)?;
        let signed = self.verify_signature::<HubClaims>(&cached_keys, &header, token, now);
        // For the hub's claims, the parser's message names our types instead of the claim.
        let (claims, key) = signed.map_err(|error| {
            if matches!(error, TokenError::UnreadableClaims(_)) { TokenError::Malformed } else { error }
        })?;
        let mut grants = claims.accept(&header, policy, self.rules.life_max, hub, now)?;
        if role == HubRole::Subscriber {
            grants.expire_before_revocations(self.rules.life_max, now)?;
        }
        grants.key = key;

        let grants = Arc::new(grants);
        cached_keys.verified_for_hub.insert(fingerprint, &grants);
        Ok(grants)
    }

    /// Checks the token's size, and returns the current keys.
    fn keys_for(&self, token: &str) -> Result<Arc<CachedKeys>, TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::TooLarge);
        }
        Ok(self.keys())
    }

    fn keys(&self) -> Arc<CachedKeys> {
        Arc::clone(&self.cached_keys.read())
    }

    /// Verifies a token's signature. Returns its claims and the key that verified it.
    fn verify_signature<C: DeserializeOwned>(
        &self,
        CachedKeys { keys, in_use, .. }: &CachedKeys,
        header: &Header,
        token: &str,
        now: Timestamp,
    ) -> Result<(C, Option<TokenKey>), TokenError> {
        match claims(keys, header, token) {
            Ok((claims, key)) => Ok((claims, in_use.get(&key.hash()).cloned())),
            Err(error @ (TokenError::UnknownKey | TokenError::Signature)) => {
                let will_fetch = self.request_key_fetch(keys, header, token, now);
                Err(if will_fetch { TokenError::NewKey } else { error })
            }
            Err(error) => Err(error),
        }
    }

    /// Requests a JWKS fetch for a token that none of `keys` verifies. Returns false if a fetch can't help.
    fn request_key_fetch(&self, keys: &KeySet, header: &Header, token: &str, now: Timestamp) -> bool {
        let Some(jwks_refresh) = self.jwks_refresh.get() else { return false };
        let id = header.kid.as_deref();
        let is_known_key = id.is_some_and(|id| keys.contains_id(id));
        // HMAC secrets are never fetched.
        if header.alg == Algorithm::HS256 || is_known_key {
            return false;
        }

        // If the token has no `kid`, a hash of the whole token stands in for the id of the missing key.
        jwks_refresh.request_fetch(Fingerprint::of(id.unwrap_or(token)), now)
    }
}

impl CachedKeys {
    /// Builds the state for a new key set. Keys that remain keep their handles. The caches start empty, since their
    /// tokens may have been verified with removed keys.
    fn replaced_by(&self, keys: KeySet) -> Self {
        let in_use = |hash| (hash, self.in_use.get(&hash).cloned().unwrap_or_else(|| TokenKey::new(hash)));
        Self { in_use: keys.hashes().map(in_use).collect(), keys, ..Self::default() }
    }
}

/// The header of a token, if its algorithm is supported.
fn header(token: &str) -> Result<Header, TokenError> {
    let header = jsonwebtoken::decode_header(token).map_err(|error| match error.kind() {
        // An unknown algorithm, such as `none`, shows up as a JSON error. Any other JSON error in the header is
        // therefore reported as an unsupported algorithm too.
        ErrorKind::Json(_) => TokenError::Algorithm,
        _ => TokenError::Malformed,
    })?;

    if matches!(header.alg, Algorithm::HS384 | Algorithm::HS512) {
        return Err(TokenError::LongerHmac);
    }
    if !matches!(header.alg, Algorithm::EdDSA | Algorithm::ES256 | Algorithm::RS256 | Algorithm::HS256) {
        return Err(TokenError::Algorithm);
    }
    if header.crit.is_some() {
        return Err(TokenError::Critical);
    }
    Ok(header)
}

/// The claims of a token, if it is signed with one of the keys.
fn claims<'a, C: DeserializeOwned>(
    keys: &'a KeySet,
    header: &'a Header,
    token: &str,
) -> Result<(C, &'a Key), TokenError> {
    let mut outcome = TokenError::UnknownKey;
    for key in keys.candidates(header.alg, header.kid.as_deref()) {
        match jsonwebtoken::decode::<C>(token, &key.key, &signature_only(key.algorithm)) {
            Ok(token) => return Ok((token.claims, key)),
            Err(error) => match error.kind() {
                // The claims are only parsed after the signature was verified, so no other key needs to be tried.
                ErrorKind::Json(error) => return Err(TokenError::UnreadableClaims(json_error(error))),
                ErrorKind::InvalidSignature => outcome = TokenError::Signature,
                _ => outcome = TokenError::Malformed,
            },
        }
    }
    Err(outcome)
}

/// The library only verifies the signature. [`Claims::accept`] checks the claims.
fn signature_only(algorithm: Algorithm) -> Validation {
    let mut validation = Validation::new(algorithm);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_aud = false;
    validation
}
