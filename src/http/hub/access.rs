//! Finds and verifies the token of a request to the Mercure hub.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::HeaderValue;
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};

use super::{Hub, METADATA_PATH};
use crate::auth::{Grants, HubRole, HubTokenError, TokenError};
use crate::diagnosis::RefusalReason;
use crate::domain::Timestamp;
use crate::http::access::check_revocation;
use crate::http::refusal::RefusalAttribution;
use crate::http::request_kind::RequestKind;
use crate::http::{App, ErrorCode, Problem, credentials, echo, origin};
use crate::mercure::{HubUrl, PATH};

/// For this long after its cookie has expired, a stream is told to reconnect, since another page or request may renew
/// the cookie. Later it gets 401, which closes an `EventSource`. Pages written for Mercure's reference hub renew their
/// cookie when that happens.
const COOKIE_RENEWAL_WINDOW: Duration = Duration::from_secs(60);

/// The hub, and the URL at which a request has reached it.
#[derive(Debug)]
pub(super) struct HubContext {
    pub(super) hub: Arc<Hub>,
    pub(super) url: HubUrl,
}

impl FromRequestParts<Arc<App>> for HubContext {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Problem> {
        let off =
            || Problem::new(ErrorCode::RouteNotFound, "The Mercure hub is off. Set --mercure-publisher-key-file.");
        let hub = app.options.hub.clone().ok_or_else(off)?;

        let host = origin::host(&parts.uri, &parts.headers).unwrap_or("localhost");
        let urls = &hub.policy.urls;
        let url = urls.iter().find(|url| url.is_at(host)).or(urls.first()).cloned().or_else(|| {
            // The hub's URL is built from `Host` and echoed in responses, so an oversized host is rejected.
            if host.len() > echo::ORIGIN_BYTES_MAX {
                return None;
            }
            let forwarded = parts.headers.get("x-forwarded-proto");
            let is_secure = hub.serves_tls || forwarded.is_some_and(|scheme| scheme.as_bytes().starts_with(b"https"));
            HubUrl::parse(&format!("{}://{host}{PATH}", if is_secure { "https" } else { "http" }))
        });
        Ok(Self { hub, url: url.ok_or_else(|| Problem::new(ErrorCode::HostNotAllowed, "Send one valid `Host`."))? })
    }
}

impl HubContext {
    /// The rights in a request's token, if it has one: in the header, else in the URL, else in a cookie.
    pub(super) fn grants(&self, app: &App, role: HubRole, parts: &Parts) -> Result<Option<Arc<Grants>>, Problem> {
        let now = Timestamp::now();
        let verifier = match role {
            HubRole::Publisher => &self.hub.publishers,
            HubRole::Subscriber => &self.hub.subscribers,
        };
        let verify = |token: &str| {
            verifier.verify_for_hub(token, role, &self.hub.policy, &self.url, now).inspect_err(|error| {
                if error.is_for_this_hub() {
                    let reason = error.expired_at().map(|_| RefusalReason::Expired);
                    RefusalAttribution::set(parts, verifier.signed_hub_subject(token).as_deref(), reason);
                }
            })
        };

        let kind = RequestKind::of(parts);
        let accept = |verified: Result<Arc<Grants>, HubTokenError>, is_cookie: bool| {
            let grants = verified.map_err(|error| {
                app.metrics.token_refused(error.reason());
                let is_temporary = match error.expired_at() {
                    Some(at) => is_cookie && now < at.plus(COOKIE_RENEWAL_WINDOW),
                    None => error == HubTokenError::Token(TokenError::NewKey),
                };
                if is_temporary && kind.is_stream() { Problem::retry_later(kind) } else { error.into() }
            })?;
            check_revocation(app, parts, &grants.identity).map_err(|revoked| revoked.reject(app))?;
            Ok(Some(grants))
        };

        if let Some(token) = credentials::bearer_token(&parts.headers)? {
            return accept(verify(token), false);
        }

        let mut query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
        if let Some((_, token)) = query.find(|(name, _)| name == "authorization") {
            if !self.hub.policy.legacy_tokens {
                let detail = "Send the token in a header or a cookie. In the URL it needs --mercure-legacy-tokens.";
                return Err(Problem::invalid_token("in_url", detail));
            }
            return accept(verify(&token), false);
        }

        // A request can carry several token cookies, set by other hosts of the site or by earlier visits. They are
        // ranked from best to worst: valid, expired or awaiting its key, revoked, and invalid.
        let names = self.hub.cookie_names();
        let cookies: Vec<_> =
            names.iter().flat_map(|name| credentials::tokens_in_cookies_named(&parts.headers, name)).collect();
        // `max_by_key` returns the last maximum, so reversing makes the first of equally good cookies win.
        let best = cookies.into_iter().rev().map(verify).max_by_key(|verified| match verified {
            Ok(grants) if app.node.is_revoked(&grants.identity) => (1, None),
            Ok(_) => (3, None),
            Err(HubTokenError::Token(TokenError::NewKey)) => (2, Some(now)),
            Err(error) => error.expired_at().map_or((0, None), |at| (2, Some(at))),
        });
        let Some(verified) = best else { return Ok(None) };
        origin::check_cookie_origin(&app.options, parts)
            .map_err(|problem| problem.with_code(ErrorCode::InvalidRequest))?;
        accept(verified, true)
    }

    /// Returns the rights in the request's token, and fails if the request has no token.
    pub(super) fn required_grants(&self, app: &App, role: HubRole, parts: &Parts) -> Result<Arc<Grants>, Problem> {
        let grants = self.grants(app, role, parts)?.inspect(|_| RefusalAttribution::record_permissions(parts));
        grants.ok_or_else(|| {
            let code = if parts.headers.contains_key(AUTHORIZATION) {
                ErrorCode::InvalidRequest
            } else {
                ErrorCode::Unauthenticated
            };
            Problem::new(code, "Send a token of the hub, as `Authorization: Bearer …` or in its cookie.")
        })
    }

    /// Builds the response. If the request's token was refused, `WWW-Authenticate` points to the hub's metadata (RFC
    /// 9728).
    pub(super) fn respond(&self, outcome: Result<Response, Problem>) -> Response {
        let mut response = outcome.into_response();
        if let Some(challenge) =
            response.extensions().get::<Problem>().and_then(|problem| problem.error_code().challenge())
        {
            let challenge = format!("{challenge}, resource_metadata=\"{}{METADATA_PATH}\"", self.url.origin());
            response
                .headers_mut()
                .extend(HeaderValue::try_from(challenge).map(|value| (Some(WWW_AUTHENTICATE), value)));
        }
        response
    }
}
