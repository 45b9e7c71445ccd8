//! Extracts a request's JWT or stream ticket.
//!
//! Browsers also send credentials that are meant for others: cookies of other applications, the password of a staging
//! site, a token that a gateway has added. The page can't remove them, so they are ignored. Cookies are bytes: only the
//! broker's own names and values have to be text.

use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, COOKIE};
use axum::http::request::Parts;

use super::Problem;
use super::request_kind::RequestKind;

/// The name of the cookie that holds the token for a native `EventSource`, which can't send headers. Because of the
/// `__Secure-` prefix, browsers accept and send it only over TLS.
pub(super) const COOKIE_NAME: &str = "__Secure-repl_token";

/// Limit on token cookies per request, since each costs a signature check. Several hosts and paths of a site may have
/// set one.
const COOKIES_MAX: usize = 8;

/// The query parameter for tickets.
pub(super) const TICKET_PARAMETER: &str = "ticket";

/// Returns the `ticket` query parameter of a stream request. Other requests can't authenticate with a ticket.
pub(super) fn ticket(parts: &Parts) -> Option<String> {
    if !RequestKind::of(parts).is_stream() {
        return None;
    }
    let query = parts.uri.query()?;
    let mut tickets = form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == TICKET_PARAMETER);
    tickets.next().map(|(_, ticket)| ticket.into_owned())
}

/// The token in `Authorization`. Schemes other than `Bearer` are ignored, since they are meant for others.
pub(super) fn bearer_token(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let credentials =
        headers.get_all(AUTHORIZATION).into_iter().filter_map(|value| value.to_str().ok()?.split_once(' '));
    let mut tokens =
        credentials.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token.trim());
    match (tokens.next(), tokens.next()) {
        (token, None) => Ok(token),
        (_, Some(_)) => Err(Problem::invalid_token("ambiguous", "Send one header `Authorization: Bearer …`.")),
    }
}

/// The tokens in cookies.
pub(super) fn cookie_tokens(headers: &HeaderMap) -> Vec<&str> {
    tokens_in_cookies_named(headers, COOKIE_NAME)
}

pub(super) fn tokens_in_cookies_named<'a>(headers: &'a HeaderMap, name: &str) -> Vec<&'a str> {
    let cookies = headers.get_all(COOKIE).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    cookies.filter_map(|cookie| token_in_cookie(cookie, name)).take(COOKIES_MAX).collect()
}

/// The token in a cookie, if it has this name.
fn token_in_cookie<'a>(cookie: &'a [u8], name: &str) -> Option<&'a str> {
    let value = cookie.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"=")?;
    let token = std::str::from_utf8(value).ok()?;
    // Some frameworks write values in quotes (RFC 6265, section 4.1.1).
    Some(token.strip_prefix('"').and_then(|token| token.strip_suffix('"')).unwrap_or(token))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use axum::http::header::HeaderName;

    use super::*;

    fn headers(name: &HeaderName, values: &[&str]) -> HeaderMap {
        let value = |text: &&str| HeaderValue::from_bytes(text.as_bytes()).expect("a value");
        values.iter().map(|text| (name.clone(), value(text))).collect()
    }

    #[test]
    fn only_bearer_tokens_are_used() {
        let token =
            |values: &[&str]| bearer_token(&headers(&AUTHORIZATION, values)).map(|token| token.map(str::to_owned)).ok();
        let of = |text: &str| Some(Some(text.to_owned()));
        assert_eq!(token(&["Bearer a.b.c"]), of("a.b.c"));
        assert_eq!(token(&["bearer  a "]), of("a"));
        assert_eq!(token(&["Basic YTpi", "Bearer a"]), of("a"));
        for others in [&[][..], &["Basic YTpi"], &["Digest username=\"é\""], &["a.b.c"], &[""], &["Basic a", "Basic b"]]
        {
            assert_eq!(token(others), Some(None), "{others:?}");
        }
        assert_eq!(token(&["Bearer a", "Bearer b"]), None);
    }

    #[test]
    fn token_cookies_are_found_among_any_others() {
        let tokens = |values: &[&str]| cookie_tokens(&headers(&COOKIE, values)).join(" ");
        assert_eq!(tokens(&["a=b; __Secure-repl_token=x.y=; c", "d=e"]), "x.y=");
        assert_eq!(
            tokens(&["city=Orléans; q=\"a;b\"; =; __Secure-repl_token=\"x\"", "é", "__Secure-repl_token=y"]),
            "x y"
        );
        assert_eq!(
            tokens(&["a=__Secure-repl_token=x", "repl_token=y", "__secure-repl_token=z", "__Secure-repl_token2=w"]),
            ""
        );
        assert_eq!(tokens(&["__Secure-repl_token=é"]), "é", "the value is returned even if it isn't a valid token");
        assert_eq!(cookie_tokens(&headers(&COOKIE, &["__Secure-repl_token=x; "].repeat(100))).len(), COOKIES_MAX);
    }
}
