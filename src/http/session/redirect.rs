//! Redirects a browser's stream to itself, so that the next request knows where its handover is kept.
//!
//! The redirect says that in a parameter, which passes proxies that filter cookies. A URL that is too long to repeat
//! stays as it is, and a short-lived cookie says it instead.

use axum::http::header::USER_AGENT;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Redirect;

use crate::forward_auth::HANDOVER_COOKIE_PREFIX;
use crate::http::credentials::tokens_in_cookies_named;
use crate::node::HandoverAddress;

const HANDOVER_PARAMETER: &str = "handover=";

/// Limit on the query and the cookies of a redirect together. By default, nginx answers 502 instead of a response whose
/// headers exceed 4 KiB (`proxy_buffer_size`).
const REDIRECT_BYTES_MAX: usize = 3_500;

/// A query this short is repeated with cookies of any size, since a further cookie would take about as much room.
const SHORT_QUERY_BYTES_MAX: usize = 64;

/// A browser follows a redirect at once. A page that keeps changing its topics would otherwise collect many cookies.
const COOKIE_SECONDS: u8 = 3;

/// A stream that a browser has requested.
#[derive(Debug)]
pub(super) struct BrowserStream {
    /// The query, without its `handover`.
    pub(super) query: String,
    /// The address that an earlier redirect has given.
    pub(super) previous: Option<HandoverAddress>,
    /// Whether that redirect has set a cookie. The next one must then replace it.
    has_cookie: bool,
}

impl BrowserStream {
    /// Returns `None` for other clients, which may not follow redirects.
    pub(super) fn of(parts: &Parts) -> Option<Self> {
        if !is_browser(&parts.headers) {
            return None;
        }

        let pairs = parts.uri.query().unwrap_or_default().split('&');
        let (handovers, others): (Vec<_>, Vec<_>) = pairs.partition(|pair| pair.starts_with(HANDOVER_PARAMETER));
        let query = others.join("&");

        let in_cookie = tokens_in_cookies_named(&parts.headers, &cookie_name(&query)).pop();
        let in_url = handovers.last().and_then(|pair| pair.strip_prefix(HANDOVER_PARAMETER));
        Some(Self {
            query,
            previous: in_cookie.or(in_url).and_then(HandoverAddress::parse),
            has_cookie: in_cookie.is_some(),
        })
    }

    /// Whether the redirect that sets these `cookies` needs one of its own, which this request didn't have.
    pub(super) fn lacks_cookie(&self, cookies: &[HeaderValue]) -> bool {
        !self.has_cookie && !fits_in_redirect(&self.query, cookies)
    }

    /// Builds the redirect that sets the application's `cookies`, and adds its own to them if it needs one.
    pub(super) fn redirect(&self, address: HandoverAddress, cookies: &mut Vec<HeaderValue>) -> Redirect {
        let Self { query, has_cookie, .. } = self;
        if !has_cookie && fits_in_redirect(query, cookies) {
            // The location has no path, since a proxy may have removed a prefix from it.
            let separator = if query.is_empty() { "" } else { "&" };
            return Redirect::temporary(&format!("?{query}{separator}{HANDOVER_PARAMETER}{address}"));
        }

        let name = cookie_name(query);
        let scope = if cookies.iter().any(is_cross_site) { "; SameSite=None; Secure; Partitioned" } else { "" };
        let cookie = format!("{name}={address}; Max-Age={COOKIE_SECONDS}; HttpOnly{scope}");
        cookies.push(cookie.try_into().expect("letters and digits"));
        // A location that is only a fragment keeps the path and the query (RFC 3986, section 5.2.2).
        Redirect::temporary("#")
    }
}

/// A proxy may replace `User-Agent`, and a browser sends `Sec-Fetch-Dest` only to secure URLs.
fn is_browser(headers: &HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|name| name.as_bytes().starts_with(b"Mozilla/"))
        || headers.contains_key("sec-fetch-dest")
}

/// Each query has its own cookie, since a page may open several streams at once.
fn cookie_name(query: &str) -> String {
    format!("{HANDOVER_COOKIE_PREFIX}{:08x}", crc32c::crc32c(query.as_bytes()))
}

fn fits_in_redirect(query: &str, cookies: &[HeaderValue]) -> bool {
    let cookie_bytes: usize = cookies.iter().map(HeaderValue::len).sum();
    query.len() <= SHORT_QUERY_BYTES_MAX || query.len() + cookie_bytes <= REDIRECT_BYTES_MAX
}

fn is_cross_site(cookie: &HeaderValue) -> bool {
    let mut attributes = cookie.as_bytes().split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
    attributes.any(|attribute| attribute.eq_ignore_ascii_case(b"SameSite=None"))
}
