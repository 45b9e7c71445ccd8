//! Path parameters: topic names and user ids.

use axum::extract::{FromRequestParts as _, RawPathParams};
use axum::http::Uri;
use axum::http::request::Parts;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use utoipa::IntoParams;

use super::{ErrorCode, Problem};
use crate::api::topics::TopicNameSchema;
use crate::domain::TopicName;

/// The path of a topic's routes.
#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "documentation of `parameter`")]
pub(super) struct TopicPath {
    /// The topic's name, percent-encoded once.
    topic: TopicNameSchema,
}

/// The path of a user's routes.
#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "documentation of `parameter`")]
pub(super) struct UserPath {
    /// The user's id: the `sub` of their tokens, percent-encoded once.
    #[param(min_length = 1, max_length = 255)]
    user: String,
}

/// The parameter of a path, percent-decoded exactly once: `%2F` is part of the name, `%252F` is the name `%2F`.
pub(super) async fn parameter<T, E>(
    parts: &mut Parts,
    parse: fn(&str) -> Result<T, E>,
    invalid_utf8_code: ErrorCode,
) -> Result<T, Problem>
where
    Problem: From<E>,
{
    // The router has decoded the parameter. This fails only if the result isn't UTF-8.
    let parameters = RawPathParams::from_request_parts(parts, &())
        .await
        .map_err(|_| Problem::new(invalid_utf8_code, "Percent-encode the path as UTF-8."))?;
    let (_, text) = parameters.iter().next().expect("only used in routes with a parameter");
    Ok(parse(text)?)
}

/// Marks a request whose path matched a route only after its extra slashes were treated as part of a name. Such a path
/// may really be a misspelt route.
#[derive(Clone, Copy, Debug)]
pub(super) struct HadUnescapedSlashes;

/// Re-encodes slashes that a proxy has decoded in a topic name or user id: nginx passes `/hub/topics/a%2Fb/sse` on
/// as `/topics/a/b/sse`, if it strips `/hub`. Returns `None` if no route with a path parameter matches.
pub(super) fn with_encoded_slashes(uri: &Uri, routes: &[&str]) -> Option<Uri> {
    let path = uri.path();
    let named = routes.iter().filter_map(|route| {
        let (before, after) = ["{topic}", "{user}", "{pattern}"].iter().find_map(|name| route.split_once(name))?;
        let name = path.strip_prefix(before)?.strip_suffix(after)?;
        (!name.split('/').any(str::is_empty)).then_some((before, name, after))
    });
    // `/topics/a/b/sse` is the stream of `a/b`, and not the topic `a/b/sse`.
    let (before, name, after) = named.max_by_key(|(.., after)| after.len())?;

    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(format!("{before}{}{after}{query}", name.replace('/', "%2F")).parse().ok()?);
    Uri::from_parts(parts).ok()
}

pub(super) fn topic_path(name: &TopicName) -> String {
    /// All but the unreserved characters of RFC 3986.
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    format!("/topics/{}", utf8_percent_encode(name.as_str(), RESERVED))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::routes::routes;

    #[test]
    fn slashes_that_a_proxy_has_decoded_in_a_path_parameter_are_encoded_again() {
        let paths = routes().map(|(path, _)| path);
        let encoded =
            |uri: &'static str| with_encoded_slashes(&Uri::from_static(uri), &paths).map(|uri| uri.to_string());
        for (decoded, path) in [
            ("/topics/a/b", "/topics/a%2Fb"),
            ("/topics/a/b/sse?after=now", "/topics/a%2Fb/sse?after=now"),
            ("/topics/a/sse/b/messages", "/topics/a%2Fsse%2Fb/messages"),
            ("/users/github/7/presence", "/users/github%2F7/presence"),
            ("/users/github/7", "/users/github%2F7"),
            ("/policies/a/b:*", "/policies/a%2Fb:*"),
            ("http://localhost/topics/a/%25/c", "http://localhost/topics/a%2F%25%2Fc"),
        ] {
            assert_eq!(encoded(decoded).as_deref(), Some(path));
        }
        for other in ["/", "/topic/a/b", "/topics//sse", "/topics/a//b", "/topics/a/b/", "/users//b"] {
            assert_eq!(encoded(other), None, "{other}");
        }
    }
}
