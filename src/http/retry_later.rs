//! The beginning of a stream, and the response if a stream can't be served now.
//!
//! A native `EventSource` gives up permanently on any status but 200. So a stream is refused with a status only if a retry
//! can't help; otherwise the response is a 200 that only says when to reconnect. Not so for a raw stream, whose
//! reader would take that for an empty answer.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::Extension;
use axum::http::Uri;
use axum::http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, HeaderName};
use axum::response::{IntoResponse, Response};

use super::limits::Limit;
use super::{Code, Problem};
use crate::broker::frame;

/// The SSE `retry` delay. Random, so that the clients of a node that stopped don't reconnect at
/// the same moment.
const RETRY_MS: RangeInclusive<u64> = 1_000..=3_000;

/// The same for a poll. It can be short, since the clients of a node that stopped would have polled soon anyway.
const POLL_RETRY_MS: RangeInclusive<u64> = 100..=250;

/// Keep proxies from holding events back: nginx buffers without the last one, some compress without `no-transform`.
pub(super) const STREAM_HEADERS: [(HeaderName, &str); 3] = [
    (CONTENT_TYPE, "text/event-stream; charset=utf-8"),
    (CACHE_CONTROL, "no-store, no-transform"),
    (HeaderName::from_static("x-accel-buffering"), "no"),
];

/// Marks a response that only says when to reconnect.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryLater {
    pub(super) limit: Option<Limit>,
    /// On top of the usual delay.
    wait: Duration,
}

/// Tells an `EventSource` to reconnect after a moment.
pub(super) fn retry_later() -> Response {
    retry_after(Duration::ZERO)
}

/// The same, but so much later.
pub(super) fn retry_after(wait: Duration) -> Response {
    let body = with_retry(frame::COMMENT.to_owned(), wait);
    (STREAM_HEADERS, Extension(RetryLater { limit: None, wait }), body).into_response()
}

/// As [`retry_later`], with a comment that names the limit which has refused the stream.
pub(super) fn refused_by(limit: Limit) -> Response {
    let comment = format!(": refused for now, at the limit --{}\n", limit.setting());
    let wait = Duration::ZERO;
    (STREAM_HEADERS, Extension(RetryLater { limit: Some(limit), wait }), with_retry(comment, wait)).into_response()
}

/// Makes such a response a 503 if the request is for a raw stream, and shortens its delay for a poll. It keeps its CORS headers.
pub(super) fn adapt_to_reader(uri: &Uri, response: &mut Response) {
    let Some(RetryLater { limit, wait }) = response.extensions().get().copied() else { return };
    if is_raw_stream(uri) {
        let cause = limit.map(|limit| format!(" (`--{}`)", limit.setting())).unwrap_or_default();
        let detail =
            format!("This node can't serve the stream now{cause}. Try again in a moment, or use another node.");
        let mut refusal = Problem::new(Code::NotReady, detail).retry_after(wait).into_response();
        let mut headers = std::mem::take(response.headers_mut());
        headers.remove(CONTENT_LENGTH);
        headers.extend(std::mem::take(refusal.headers_mut()));
        *refusal.headers_mut() = headers;
        *response = refusal;
    } else if limit.is_none() && wait.is_zero() && uri.path() == "/sse" && query(uri).any(|(name, _)| name == "wait") {
        // Behind a balancer, every client that polls soon meets a node that is starting or stopping.
        response.headers_mut().remove(CONTENT_LENGTH);
        *response.body_mut() = poll_preamble().into();
    }
}

pub(super) fn is_raw_stream(uri: &Uri) -> bool {
    uri.path().ends_with("/sse") && query(uri).any(|(name, value)| name == "format" && value == "raw")
}

/// The first bytes of a stream: a comment, so that proxies forward the headers, and when to reconnect after the end. No
/// blank line follows: several clients take one for an event.
pub(super) fn preamble() -> String {
    with_retry(frame::COMMENT.to_owned(), Duration::ZERO)
}

/// As [`preamble`], for a poll.
pub(super) fn poll_preamble() -> String {
    let mut preamble = frame::COMMENT.to_owned();
    frame::retry(Duration::from_millis(fastrand::u64(POLL_RETRY_MS)), &mut preamble);
    preamble
}

fn query(uri: &Uri) -> form_urlencoded::Parse<'_> {
    form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
}

fn with_retry(mut comment: String, wait: Duration) -> String {
    frame::retry(wait + Duration::from_millis(fastrand::u64(RETRY_MS)), &mut comment);
    comment
}
