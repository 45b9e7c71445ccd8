//! What the status and the headers of the application's response mean.

use std::time::Duration;

use reqwest::StatusCode;
use reqwest::header::{CACHE_CONTROL, HeaderMap, LOCATION};
use thiserror::Error;
use url::Url;

use crate::text::SecretUrl;

/// A response that says nothing about the user.
#[derive(Debug, Error)]
pub(super) enum StatusError {
    #[error("the response is {0}")]
    Failing(StatusCode),
    #[error("the response is {0}, instead of 200, 401 or 403")]
    Unexpected(StatusCode),
    #[error("the response is 400 Bad Request; if the application only serves its public host, set --auth-site")]
    BadRequest,
    #[error(
        "the response is {status} to {to}; correct --auth-url, or set --auth-site if the application demands https"
    )]
    Moved { status: StatusCode, to: SecretUrl<String> },
}

/// Whether the response's status says that its body holds a user's claims. `false` means that nobody is signed in.
pub(super) fn has_claims(status: StatusCode, headers: &HeaderMap, url: &Url) -> Result<bool, StatusError> {
    match status {
        StatusCode::OK => Ok(true),
        StatusCode::NO_CONTENT | StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Ok(false),
        StatusCode::BAD_REQUEST => Err(StatusError::BadRequest),
        _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => Err(StatusError::Failing(status)),
        _ if status.is_redirection() => {
            let to = headers.get(LOCATION).and_then(|to| url.join(to.to_str().ok()?).ok());
            let to = to.ok_or(StatusError::Unexpected(status))?;

            let is_permanent = matches!(status, StatusCode::MOVED_PERMANENTLY | StatusCode::PERMANENT_REDIRECT);
            let has_same_path = to.path().trim_end_matches('/') == url.path().trim_end_matches('/');
            if is_permanent || has_same_path {
                return Err(StatusError::Moved { status, to: SecretUrl::new(to.into()) });
            }

            // A temporary redirect to another path is taken to lead to the login page.
            Ok(false)
        }
        _ => Err(StatusError::Unexpected(status)),
    }
}

/// How long `Cache-Control` allows a response to be reused, or `None` if it sets no limit (RFC 9111, section 5.2.2).
pub(super) fn max_age(headers: &HeaderMap) -> Option<Duration> {
    let lines = headers.get_all(CACHE_CONTROL).iter().filter_map(|line| line.to_str().ok());
    let limit = |directive: &str| {
        let (name, seconds) = directive.split_once('=').unwrap_or((directive, ""));
        match name.trim().to_ascii_lowercase().as_str() {
            "no-store" => Some(0),
            // If `no-cache` has a value, it only applies to the headers that the value lists.
            "no-cache" if seconds.is_empty() => Some(0),
            "max-age" | "s-maxage" => Some(seconds.trim().trim_matches('"').parse().unwrap_or(0)),
            _ => None,
        }
    };
    lines.flat_map(|line| line.split(',')).filter_map(limit).min().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_temporary_redirect_to_another_page_means_not_signed_in() {
        let url = Url::parse("http://10.0.0.1:8000/repl/auth").expect("a URL");
        let is_nobody = |status: u16, to: &str| {
            let headers = HeaderMap::from_iter([(LOCATION, to.parse().expect("a value"))]);
            matches!(has_claims(StatusCode::from_u16(status).expect("a status"), &headers, &url), Ok(false))
        };
        assert!(is_nobody(302, "/accounts/login/?next=/repl/auth") && is_nobody(303, "https://id.example/authorize"));
        assert!(
            !is_nobody(301, "/login") && !is_nobody(302, "https://app.example/repl/auth") && !is_nobody(307, "auth/")
        );
    }

    #[test]
    fn the_strictest_cache_control_directive_sets_the_max_age() {
        for (line, seconds) in [
            ("private", None),
            ("no-cache=\"set-cookie\"", None),
            ("private, Max-Age=60", Some(60)),
            ("max-age=60, s-maxage=\"5\"", Some(5)),
            ("no-cache, private", Some(0)),
            ("max-age=60, no-store", Some(0)),
            ("max-age=-1", Some(0)),
        ] {
            let headers = HeaderMap::from_iter([(CACHE_CONTROL, line.parse().expect("a value"))]);
            assert_eq!(max_age(&headers), seconds.map(Duration::from_secs), "{line}");
        }
    }
}
