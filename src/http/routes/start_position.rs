//! Where a stream starts: `Last-Event-ID`, or `?after=`.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::HeaderValue;
use axum::http::request::Parts;
use jiff::{Span, SpanRelativeTo};

use crate::domain::{Cursor, EventId, Timestamp};
use crate::http::{ErrorCode, LAST_EVENT_ID, Problem};
use crate::node::Start;

/// The `Last-Event-ID` header.
#[derive(Debug)]
pub(crate) struct LastEventId(pub(crate) Option<EventId>);

impl<S: Sync> FromRequestParts<S> for LastEventId {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let id = parts.headers.get(LAST_EVENT_ID).map(HeaderValue::as_bytes).unwrap_or_default();
        Ok(Self(parse_last_event_id(id)))
    }
}

/// Parses the id of the event after which a stream resumes. An empty id counts as none: some clients send one
/// before their first event.
///
/// Any id is accepted. An `EventSource` sends the last one that it received from this URL, even from another server,
/// and the page can't reset it.
pub(crate) fn parse_last_event_id(id: &[u8]) -> Option<EventId> {
    let parsed = std::str::from_utf8(id).ok().and_then(|id| EventId::parse(id).ok());
    (!id.is_empty()).then(|| parsed.unwrap_or_else(|| Cursor::UNKNOWN.into()))
}

/// The value of `?after=`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum After {
    Absolute(Start),
    /// This long before the stream opens, in cluster time.
    Ago(Duration),
}

impl After {
    pub(super) fn resolve(self, now: impl FnOnce() -> Timestamp) -> Start {
        match self {
            Self::Absolute(start) => start,
            Self::Ago(ago) => Start::Since(now().minus(ago)),
        }
    }
}

/// Parses `?after=`: a cursor, `earliest`, `now`, how long ago (`10m`, `7d`, `PT10M`), or an RFC 3339 time.
pub(crate) fn parse(text: &str) -> Result<After, Problem> {
    match text {
        "now" => return Ok(After::Absolute(Start::Now)),
        "earliest" => return Ok(After::Absolute(Start::Earliest)),
        _ => {}
    }
    if let Ok(cursor) = Cursor::parse(text) {
        return Ok(After::Absolute(Start::Cursor(cursor)));
    }

    // The `+` of an offset becomes a space if it isn't encoded.
    let with_plus = || text.rsplit_once(' ').map(|(time, offset)| format!("{time}+{offset}")).unwrap_or_default();
    if let Ok(time) = Timestamp::parse_rfc3339(text).or_else(|_| Timestamp::parse_rfc3339(&with_plus())) {
        return Ok(After::Absolute(Start::Since(time)));
    }

    // This refuses negative durations: `-10m`, and also `10m ago`.
    let ago = text.parse::<Span>().and_then(|ago| ago.to_duration(SpanRelativeTo::days_are_24_hours()));
    let ago = ago.ok().and_then(|ago| ago.try_into().ok());
    ago.map(After::Ago).ok_or_else(|| {
        Problem::new(
            ErrorCode::InvalidCursor,
            "Send a cursor (an `id` exactly as it was received), `earliest`, `now`, how long ago (`10m`), or an RFC 3339 time.",
        )
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_start_position_is_a_cursor_a_keyword_a_duration_or_a_time() {
        let cursor = Cursor::parse("00000000-7").expect("a cursor");
        assert_eq!(parse("00000000-7"), Ok(After::Absolute(Start::Cursor(cursor))));
        assert_eq!(parse("now"), Ok(After::Absolute(Start::Now)));
        assert_eq!(parse("earliest"), Ok(After::Absolute(Start::Earliest)));
        for text in ["1970-01-01T00:00:01Z", "1970-01-01T02:00:01 02:00", "1970-01-01 00:00:01 00:00"] {
            assert_eq!(parse(text), Ok(After::Absolute(Start::Since(Timestamp::from_millis(1_000)))), "{text}");
        }
        for (text, ago_ms) in [
            ("10m", 600_000),
            ("1h 30m", 5_400_000),
            ("PT90S", 90_000),
            ("0s", 0),
            ("7d", 604_800_000),
            ("P1W", 604_800_000),
        ] {
            assert_eq!(parse(text), Ok(After::Ago(Duration::from_millis(ago_ms))), "{text}");
        }
        for text in ["", "00000000-", "latest", "-10m", "10m ago", "10", "1mo", "1970-01-01", "00000000-07"] {
            assert_eq!(parse(text).map_err(|problem| problem.error_code()), Err(ErrorCode::InvalidCursor), "{text:?}");
        }
    }

    #[test]
    fn any_non_empty_last_event_id_yields_a_cursor() {
        assert_eq!(parse_last_event_id(b""), None);
        assert_eq!(parse_last_event_id(b"00000000-7"), EventId::parse("00000000-7").ok());
        for id in [&b"-1"[..], b"7", b"urn:uuid:5e94c686", b"1526919030474-55", b"\xff", "é".as_bytes()] {
            assert_eq!(parse_last_event_id(id), Some(Cursor::UNKNOWN.into()), "{}", id.escape_ascii());
        }
    }

    proptest! {
        #[test]
        fn parse_never_panics(text in "\\PC{0,40}|[0-9]{1,30}[a-zµ ]{1,9}|P[0-9TYMDHS.]{0,30}") {
            let _ = parse(&text);
        }
    }
}
