//! Limits the number of a request's headers.
//!
//! `h2` limits only their total size, which allows 1,800 tiny headers. Each takes one byte to send, but about 80 bytes
//! of memory for as long as the request waits.

use axum::http::header::COOKIE;
use axum::http::{HeaderMap, HeaderValue};

/// The limit that hyper applies to HTTP/1.
const HEADERS_MAX: usize = 100;

/// Returns the headers, or `None` if there are too many. All cookies count as one header, and are joined if necessary,
/// because browsers send each cookie separately (RFC 9113, section 8.2.3).
pub(super) fn limit_count(headers: HeaderMap) -> Option<HeaderMap> {
    if headers.len() <= HEADERS_MAX {
        return Some(headers);
    }

    let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if headers.len() - cookies.len() >= HEADERS_MAX {
        return None;
    }

    // Removing the cookies from the original map wouldn't free its memory.
    let others = headers.iter().filter(|(name, _)| **name != COOKIE);
    let mut joined: HeaderMap = others.map(|(name, value)| (name.clone(), value.clone())).collect();
    joined.insert(COOKIE, HeaderValue::from_bytes(&cookies.join(b"; ".as_slice())).ok()?);
    Some(joined)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_cookies_are_joined_in_order() {
        let cookies: Vec<String> = (0..180).map(|number| format!("c{number}=1")).collect();
        let headers = cookies.iter().map(|cookie| (COOKIE, cookie.parse().expect("ASCII"))).collect();
        let joined = limit_count(headers).expect("cookies count as one header");
        assert_eq!(joined.len(), 1);
        assert_eq!(joined[COOKIE], cookies.join("; "));
    }
}
