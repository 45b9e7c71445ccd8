//! Which web pages may use this node.
//!
//! Any page that a user visits can send requests to a server on their machine. Three rules protect it:
//!
//! - *CORS*: pages from this machine may read responses, others only if the operator has configured their origin. `*`
//!   allows all pages, but without cookies.
//! - *Cookies*: browsers also send them with cross-origin requests. So a token cookie is valid only for pages of
//!   this origin and of configured ones.
//! - *Host*: a node that listens only on loopback accepts only loopback names and its own as `Host`. Otherwise a
//!   page whose domain resolves to 127.0.0.1 (DNS rebinding) would have the same origin as the node, and CORS wouldn't
//!   apply.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_ORIGIN, COOKIE, DATE, HOST, HeaderName, LINK, LOCATION,
    ORIGIN, RETRY_AFTER, VARY, WWW_AUTHENTICATE,
};
use axum::http::request::Parts;
use axum::http::uri::Uri;
use axum::http::{HeaderMap, HeaderValue, Method};
use axum::response::Response;
use thiserror::Error;
use tower_http::cors::{AllowCredentials, AllowHeaders, AllowOrigin, CorsLayer};
use url::Url;

use super::{ErrorCode, LAST_EVENT_ID, MERCURE_LAST_EVENT_ID, Options, Problem, REPL_TIME};
use crate::domain::OriginPattern;

/// How long browsers may cache a preflight. Chromium caps it at two hours.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(3600);

/// An origin such as `https://app.example.com` or `capacitor://localhost`, the subdomains `https://*.example.com`,
/// `null` (local files, sandboxed frames), or `*` for all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The pattern is `None` for `*`, which allows all origins.
    pattern: Option<OriginPattern>,
    /// Whether this is the node's own advertised origin.
    is_own: bool,
}

/// The text is not an origin.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("an origin is `https://host[:port]`, `null`, or `*`")]
pub struct OriginError;

impl Origin {
    /// # Errors
    /// Browsers don't send origins in this form, so it would never match.
    pub(crate) fn parse(text: &str) -> Result<Self, OriginError> {
        let pattern = OriginPattern::parse(text);
        if matches!(text, "*" | "null") {
            return Ok(Self { pattern, is_own: false });
        }

        let uri: Uri = text.parse().map_err(|_| OriginError)?;
        let (Some(scheme), Some(authority)) = (uri.scheme_str(), uri.authority()) else { return Err(OriginError) };
        if text != format!("{scheme}://{authority}").to_ascii_lowercase() || authority.as_str().contains('@') {
            return Err(OriginError);
        }
        Ok(Self { pattern: Some(pattern.ok_or(OriginError)?), is_own: false })
    }

    /// The origin of the URL at which clients reach this node, if it is one. Requests for its host are served, too.
    pub(crate) fn own(url: &str) -> Option<Self> {
        let origin = Url::parse(url).ok()?.origin().ascii_serialization();
        Some(Self { is_own: true, ..Self::parse(&origin).ok()? })
    }

    fn is_any(&self) -> bool {
        self.pattern.is_none()
    }

    fn as_str(&self) -> &str {
        self.pattern.as_ref().map_or("*", OriginPattern::as_str)
    }

    /// Whether this is the node's own origin and matches `host`. The port makes no difference to DNS rebinding.
    fn is_own_origin_with_host(&self, host: &str) -> bool {
        let own = self.as_str().split_once("://");
        self.is_own && own.is_some_and(|(_, own)| without_port(own).eq_ignore_ascii_case(without_port(host)))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The header in which a browser says whether a request is same-origin, same-site or cross-site. Browsers have sent it
/// since 2023.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Builds the CORS layer. Pages of an allowed origin may send any header, since tools such as tracing libraries add
/// their own.
pub(super) fn cors(options: &Options) -> CorsLayer {
    let configured = &options.cors_origins;
    let is_open = configured.iter().any(Origin::is_any);
    let with_credentials = configured.clone();
    let credentials =
        AllowCredentials::predicate(move |origin, _| !is_open && may_send_credentials(&with_credentials, origin));
    let (origins, vary) = if is_open {
        (AllowOrigin::any(), vec![])
    } else {
        let configured = configured.clone();
        (
            AllowOrigin::predicate(move |origin, _| is_local(origin) || matches_any_origin(&configured, origin)),
            vec![ORIGIN],
        )
    };

    let mut exposed = vec![DATE, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE, REPL_TIME];
    // The response headers of the Mercure hub.
    if options.hub.is_some() {
        exposed.extend([LINK, LAST_EVENT_ID, MERCURE_LAST_EVENT_ID]);
    }

    CorsLayer::new()
        .allow_origin(origins)
        .allow_credentials(credentials)
        .allow_methods([Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::PATCH, Method::DELETE])
        .allow_headers(AllowHeaders::mirror_request())
        // `Vary` can omit the `Access-Control-Request-*` headers: they affect only preflight responses, which HTTP
        // caches don't store.
        .vary(vary)
        .expose_headers(exposed)
        .max_age(PREFLIGHT_MAX_AGE)
}

/// Whether a page may read responses to requests with credentials, which some libraries always send.
/// [`check_cookie_origin`] decides separately whether the page's cookies are accepted.
fn may_send_credentials(configured: &[Origin], origin: &HeaderValue) -> bool {
    is_local(origin) || origin != "null" && matches_any_origin(configured, origin)
}

/// The origin to send in place of `*`, if all origins are allowed and the page [may send
/// credentials](may_send_credentials).
pub(super) fn credentialed_origin(configured: &[Origin], headers: &HeaderMap) -> Option<HeaderValue> {
    headers
        .get(ORIGIN)
        .filter(|origin| configured.iter().any(Origin::is_any) && may_send_credentials(configured, origin))
        .cloned()
}

/// Replaces `Access-Control-Allow-Origin: *` with the page's origin, since browsers reject `*` for a request with
/// credentials.
pub(super) fn allow_credentials(page: Option<HeaderValue>, response: &mut Response) {
    let Some(page) = page else { return };
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, page);
    headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    headers.append(VARY, ORIGIN.into());
}

fn matches_any_origin(origins: &[Origin], origin: &HeaderValue) -> bool {
    let mut patterns = origins.iter().filter_map(|origin| origin.pattern.as_ref());
    origin.to_str().is_ok_and(|origin| patterns.any(|pattern| pattern.matches(origin)))
}

/// Configured origins whose pages may use cookies. This excludes `null`, which many pages share. The list is empty if
/// `*` is configured.
fn cookie_origins(options: &Options) -> Vec<Origin> {
    let is_open = options.cors_origins.iter().any(Origin::is_any);
    let specific = options.cors_origins.iter().filter(|origin| !is_open && origin.as_str() != "null");
    specific.cloned().collect()
}

/// Refuses the cookie if a foreign page may have sent the request. Browsers send `Origin` with everything but GET and
/// HEAD, and with those if the page could read the response.
pub(super) fn check_cookie_origin(options: &Options, parts: &Parts) -> Result<(), Problem> {
    let is_allowed = match (parts.headers.get(SEC_FETCH_SITE), parts.headers.get(ORIGIN)) {
        // Trust `Sec-Fetch-Site: same-origin`. Unlike comparing `Origin` with `Host`, it works even if a proxy has
        // rewritten `Host`.
        (Some(site), _) if site == "same-origin" => true,
        (site, Some(origin)) => {
            matches_any_origin(&cookie_origins(options), origin)
                || site.is_none() && is_same_origin(origin, &parts.uri, &parts.headers)
        }
        (site, None) => site.is_none_or(|site| site == "none") && parts.method.is_safe(),
    };
    if is_allowed {
        return Ok(());
    }
    Err(Problem::new(
        ErrorCode::OriginNotAllowed,
        "Allow the page's origin with --cors-origin, or send the token as `Authorization: Bearer …`.",
    ))
}

/// Applies [`check_cookie_origin`] to the credentials for forward auth, if a browser sent them. Browsers add cookies
/// and passwords automatically, and proxies derive further headers from those.
pub(super) fn check_session_origin(options: &Options, parts: &Parts) -> Result<(), Problem> {
    let is_from_browser = [COOKIE, ORIGIN, SEC_FETCH_SITE].iter().any(|name| parts.headers.contains_key(name));
    if is_from_browser { check_cookie_origin(options, parts) } else { Ok(()) }
}

/// The page's origin, if the request is cross-origin.
pub(super) fn foreign_origin(uri: &Uri, headers: &HeaderMap) -> Option<HeaderValue> {
    let is_own = |origin| {
        headers.get(SEC_FETCH_SITE).map_or_else(|| is_same_origin(origin, uri, headers), |site| site == "same-origin")
    };
    headers.get(ORIGIN).filter(|origin| !is_own(*origin)).cloned()
}

/// Whether the page has the origin that the request goes to.
fn is_same_origin(origin: &HeaderValue, uri: &Uri, headers: &HeaderMap) -> bool {
    let page = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    page.is_some_and(|(_, page)| host(uri, headers) == Some(page))
}

/// Refuses a request for a host that this node doesn't serve.
pub(super) fn check_host(options: &Options, request: &Request) -> Result<(), Problem> {
    let is_served = |host: &str| is_loopback_host(host) || is_advertised_host(options, host);
    if options.loopback_only && !host(request.uri(), request.headers()).is_none_or(is_served) {
        return Err(Problem::new(
            ErrorCode::HostNotAllowed,
            "This node listens only on loopback. Use localhost, 127.0.0.1, [::1] or the host in --advertise, which \
             also needs a key for tokens or --insecure. A proxy must send one of these names in the `Host` header.",
        ));
    }
    Ok(())
}

/// Whether `host` is that of the URL at which clients reach this node.
pub(super) fn is_advertised_host(options: &Options, host: &str) -> bool {
    options.cors_origins.iter().any(|origin| origin.is_own_origin_with_host(host))
}

/// `host` without `:port`.
pub(super) fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

/// The host and port that a request is for. Returns `?`, which is no host's name, if they are invalid. Returns `None`
/// if the request names no host, which HTTP/1.0 health checks may do, but browsers never do.
pub(super) fn host<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> Option<&'a str> {
    let mut named = headers.get_all(HOST).iter();
    match (uri.authority(), named.next(), named.next()) {
        (Some(authority), ..) => Some(authority.as_str()),
        (None, None, _) => None,
        (None, Some(host), None) => Some(host.to_str().unwrap_or("?")),
        // With two `Host` headers, a proxy may have checked a different one than the node would use.
        (None, Some(_), Some(_)) => Some("?"),
    }
}

/// Whether a page of this origin was served from this machine.
fn is_local(origin: &HeaderValue) -> bool {
    let Ok(origin) = origin.to_str() else { return false };
    let host = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
    host.is_some_and(is_loopback_host)
}

/// Whether `host` or `host:port` is loopback without asking a resolver.
pub(super) fn is_loopback_host(host: &str) -> bool {
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    if let Some((address, rest)) = host.strip_prefix('[').and_then(|host| host.split_once(']')) {
        let is_address = address.parse().is_ok_and(|address: Ipv6Addr| address.to_canonical().is_loopback());
        return is_address && (rest.is_empty() || rest.strip_prefix(':').is_some_and(is_port));
    }

    let (name, port) = host.split_once(':').unwrap_or((host, ""));
    let is_name =
        name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|address: Ipv4Addr| address.is_loopback());
    is_name && is_port(port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_and_localhost_are_loopback() {
        for host in [
            "localhost",
            "localhost:7375",
            "LocalHost",
            "127.0.0.1",
            "127.0.0.1:1",
            "127.8.9.1",
            "[::ffff:127.0.0.1]:1",
            "[::1]:7375",
        ] {
            assert!(is_loopback_host(host), "{host}");
        }
        for host in [
            "",
            "evil.com",
            "localhost.evil.com",
            "127.0.0.1.evil.com",
            "a@localhost",
            "[::2]",
            "0.0.0.0",
            "::1",
            "localhost:1@evil.com",
            "[::1]evil.com",
            "[::1",
            "localhost:a",
        ] {
            assert!(!is_loopback_host(host), "{host}");
        }
    }

    #[test]
    fn an_origin_that_no_browser_sends_is_refused() {
        for text in [
            "https://app.example.com",
            "http://10.0.0.1:3000",
            "http://[::1]:80",
            "capacitor://localhost",
            "chrome-extension://abcdefghijklmnopabcdefghijklmnop",
            "https://*.example.com",
            "null",
            "*",
        ] {
            assert_eq!(Origin::parse(text).expect(text).to_string(), text);
        }
        for text in
            ["", "example.com", "https://example.com/", "https://Example.com", "https://*.a", "https://u@a", "a\n"]
        {
            assert_eq!(Origin::parse(text), Err(OriginError), "{text:?}");
        }
    }
}
