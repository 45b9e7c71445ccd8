//! Recognizes the requests of browsers that may hold back the end of a burst until more bytes arrive.
//!
//! The `fetch` of Safari 26.4 does that: <https://bugs.webkit.org/show_bug.cgi?id=322545>. No version is exempt here,
//! since most browsers and apps on iOS don't name the version of their engine.

use axum::http::HeaderMap;
use axum::http::header::{CONTENT_LANGUAGE, HeaderName, USER_AGENT};

/// Whether a request may come from WebKit's `fetch`. That includes WebKit's `EventSource`, which sends the same headers
/// as a `fetch` with `cache: 'no-store'`.
pub(super) fn may_be_webkit_fetch(headers: &HeaderMap) -> bool {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();

    // Browsers that are based on Chromium name this version of WebKit forever.
    let engine = text(USER_AGENT).split_once("AppleWebKit/");
    let is_webkit = engine.is_some_and(|(_, version)| !version.starts_with("537.36"));

    // The TypeScript client numbers its `XMLHttpRequest`s in this header.
    let is_own_xhr = text(CONTENT_LANGUAGE).starts_with("x-");
    is_webkit && !is_own_xhr
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAFARI: &str = "Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/605.1.15 (KHTML, like Gecko) Version/26.4 Safari/605.1.15";

    fn check(headers: &[(HeaderName, &str)]) -> bool {
        may_be_webkit_fetch(
            &headers.iter().map(|(name, value)| (name.clone(), value.parse().expect("ASCII"))).collect(),
        )
    }

    #[test]
    fn every_browser_with_webkit_is_recognized_and_no_other_client() {
        for (user_agent, is_webkit) in [
            (SAFARI, true),
            (
                "Mozilla/5.0 (iPhone) AppleWebKit/605.1.15 (KHTML, like Gecko) CriOS/140.0 Mobile/15E148 Safari/604.1",
                true,
            ),
            ("Mozilla/5.0 (iPhone) AppleWebKit/605.1.15 (KHTML, like Gecko) Mobile/15E148", true),
            (
                "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0 Safari/537.36",
                false,
            ),
            ("Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0", false),
            ("curl/8.5.0", false),
        ] {
            assert_eq!(check(&[(USER_AGENT, user_agent)]), is_webkit, "{user_agent}");
        }
        assert!(!check(&[]));
    }

    #[test]
    fn our_own_xml_http_requests_are_told_from_fetch() {
        assert!(!check(&[(USER_AGENT, SAFARI), (CONTENT_LANGUAGE, "x-7")]));
        assert!(check(&[(USER_AGENT, SAFARI), (CONTENT_LANGUAGE, "de")]));
    }
}
