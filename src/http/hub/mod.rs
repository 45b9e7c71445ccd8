//! The Mercure hub: its routes, for both versions of the protocol at once.
//!
//! The protocol decides what requests and responses look like, so these routes are not part of `/openapi.json`, and
//! ignore unknown parameters. Errors follow RFC 9457, with the `WWW-Authenticate` challenges of Mercure 1.x.

mod access;
mod first_id;
mod publish;
mod subscribe;
mod subscriptions;

use std::sync::Arc;

use axum::http::StatusCode;
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ALLOW,
};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use serde::Serialize;

use self::access::HubContext;
use super::body::Json;
use super::{App, ErrorCode, Problem};
use crate::auth::{AUTHORIZATION_DETAILS_TYPE, HubPolicy, TokenVerifier};
use crate::domain::DefaultSettings;
use crate::mercure::PATH;

/// The path of the hub's protected resource metadata (RFC 9728, section 3).
const METADATA_PATH: &str = "/.well-known/oauth-protected-resource/.well-known/mercure";

/// The cookie names of Mercure 1.x and 0.x.
const DEFAULT_COOKIE_NAMES: [&str; 2] = ["__Secure-mercure_access_token", "mercureAuthorization"];

/// Keys and settings of the Mercure hub.
#[derive(Debug)]
pub(crate) struct Hub {
    pub(crate) publishers: Arc<TokenVerifier>,
    pub(crate) subscribers: Arc<TokenVerifier>,
    /// Which tokens are accepted.
    pub(crate) policy: HubPolicy,
    pub(crate) serves_tls: bool,
    /// Whether clients without a token get public updates.
    pub(crate) anonymous: bool,
    /// A configured cookie name, which replaces [`DEFAULT_COOKIE_NAMES`].
    pub(crate) cookie: Option<String>,
    /// Settings of the internal topic that stores updates. With presence on, active subscriptions are listed.
    pub(crate) storage_settings: DefaultSettings,
}

impl Hub {
    fn cookie_names(&self) -> Vec<&str> {
        self.cookie.as_deref().map_or_else(|| DEFAULT_COOKIE_NAMES.to_vec(), |name| vec![name])
    }
}

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<App>>); 6] {
    [
        (PATH, get(subscribe::subscribe).post(publish::publish)),
        ("/.well-known/mercure/subscriptions", get(subscriptions::get)),
        ("/.well-known/mercure/subscriptions/{first}", get(subscriptions::get)),
        ("/.well-known/mercure/subscriptions/{first}/{second}", get(subscriptions::get)),
        ("/.well-known/mercure/subscriptions/{first}/{second}/{third}", get(subscriptions::get)),
        (METADATA_PATH, get(metadata)),
    ]
}

/// Adapts CORS responses to match Mercure's reference hub: 204 to a preflight, 405 to other `OPTIONS`, and no
/// headers unless the origin is allowed.
pub(super) fn adapt_cors(method: &str, is_preflight: bool, response: &mut Response) {
    match (method, is_preflight) {
        ("OPTIONS", true) => *response.status_mut() = StatusCode::NO_CONTENT,
        ("OPTIONS", false) => {
            let problem = Problem::new(ErrorCode::MethodNotAllowed, "See the Allow header.");
            *response = ([(ALLOW, "GET,HEAD,POST")], problem).into_response();
        }
        _ => {}
    }
    if !response.headers().contains_key(ACCESS_CONTROL_ALLOW_ORIGIN) {
        for name in [ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_EXPOSE_HEADERS] {
            response.headers_mut().remove(name);
        }
    }
}

#[derive(Serialize)]
struct ProtectedResourceMetadata<'a> {
    resource: &'a str,
    bearer_methods_supported: [&'a str; 1],
    authorization_details_types_supported: [&'a str; 1],
    mercure_cookie: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    mercure_subscriptions: bool,
}

async fn metadata(HubContext { hub, url }: HubContext) -> Response {
    Json(ProtectedResourceMetadata {
        resource: url.as_str(),
        bearer_methods_supported: ["header"],
        authorization_details_types_supported: [AUTHORIZATION_DETAILS_TYPE],
        mercure_cookie: hub.cookie_names().first().copied(),
        mercure_subscriptions: hub.storage_settings.presence,
    })
    .into_response()
}
