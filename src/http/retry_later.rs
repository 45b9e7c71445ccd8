//! The beginning of a stream, and the response if a stream can't be served now.
//!
//! A native `EventSource` gives up permanently on any status but 200. So a stream is refused with a status only if a
//! retry can't help; otherwise the response is a 200 that only says when to reconnect. A raw stream gets a 503 instead,
//! because its reader would mistake a 200 for an empty answer.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::Extension;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderName};
use axum::response::{IntoResponse, Response};

use super::limits::Limit;
use super::request_kind::RequestKind;
use super::{ErrorCode, Problem};
use crate::broker::frame;

/// The SSE `retry` delay. It is random, so that the clients of a node that stopped don't reconnect at
/// the same moment.
const RECONNECT_DELAY_MS: RangeInclusive<u64> = 1_000..=3_000;

/// The `retry` delay of a poll. It can be short, since the clients of a node that stopped would have polled soon
/// anyway.
const POLL_RECONNECT_DELAY_MS: RangeInclusive<u64> = 100..=250;

/// These headers keep proxies from delaying events: nginx buffers without `X-Accel-Buffering`, and some proxies
/// compress without `no-transform`.
pub(super) const STREAM_HEADERS: [(HeaderName, &str); 3] = [
    (CONTENT_TYPE, "text/event-stream; charset=utf-8"),
    (CACHE_CONTROL, "no-store, no-transform"),
    (HeaderName::from_static("x-accel-buffering"), "no"),
];

/// A response that tells a stream's client when to reconnect. It also attaches itself as a response extension, so that
/// the refusal can be logged.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryLater {
    kind: RequestKind,
    /// The limit that has rejected the stream, if any.
    pub(super) limit: Option<Limit>,
    /// How long the client has to wait in addition to the usual delay.
    wait: Duration,
}

impl RetryLater {
    pub(super) fn new(kind: RequestKind) -> Self {
        Self { kind, limit: None, wait: Duration::ZERO }
    }

    pub(super) fn after(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    pub(super) fn at_limit(self, limit: Limit) -> Self {
        Self { limit: Some(limit), ..self }
    }

    fn delay(self) -> Duration {
        // Mercure streams never get a longer delay: an `EventSource` would keep it for all later reconnects, because a
        // successful Mercure stream sends no initial `retry` to reset it.
        if self.kind == RequestKind::HubStream || self.limit.is_none() && self.wait.is_zero() {
            return default_reconnect_delay(self.kind);
        }
        // The node is full or overloaded, so polls also get a stream's retry delay instead of their usual short one.
        self.wait + default_reconnect_delay(RequestKind::Stream)
    }

    fn to_event_stream(self) -> String {
        let mut text = match self.limit {
            Some(limit) => format!(": refused for now, at the limit --{}\n", limit.setting()),
            None => frame::COMMENT.to_owned(),
        };
        frame::retry(self.delay(), &mut text);
        text
    }

    fn to_problem(self) -> Problem {
        let cause = self.limit.map(|limit| format!(" (`--{}`)", limit.setting())).unwrap_or_default();
        let detail =
            format!("This node can't serve the stream now{cause}. Try again in a moment, or use another node.");
        Problem::new(ErrorCode::NotReady, detail).retry_after(self.wait)
    }
}

impl IntoResponse for RetryLater {
    fn into_response(self) -> Response {
        if self.kind == RequestKind::RawStream {
            let [_content_type, proxy_headers @ ..] = STREAM_HEADERS;
            (proxy_headers, Extension(self), self.to_problem()).into_response()
        } else {
            (STREAM_HEADERS, Extension(self), self.to_event_stream()).into_response()
        }
    }
}

/// The first bytes of a stream: an SSE comment, so that proxies forward the headers, and the `retry` delay. No blank
/// line follows, because several clients would mistake it for an event.
pub(super) fn preamble(kind: RequestKind) -> String {
    let mut text = frame::COMMENT.to_owned();
    frame::retry(default_reconnect_delay(kind), &mut text);
    text
}

fn default_reconnect_delay(kind: RequestKind) -> Duration {
    let range = if matches!(kind, RequestKind::Poll { .. }) { POLL_RECONNECT_DELAY_MS } else { RECONNECT_DELAY_MS };
    Duration::from_millis(fastrand::u64(range))
}
