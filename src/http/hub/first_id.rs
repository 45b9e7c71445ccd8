//! The id that a stream gets before its first update, so that its client misses no update while it reconnects.
//!
//! No one form suits all clients: some take an id only from an event with data, and others hand the application every
//! block, even an empty one. The headers of the request tell them apart.

use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CACHE_CONTROL, PRAGMA, USER_AGENT};

use crate::broker::frame::{self, Control};
use crate::domain::Cursor;
use crate::mercure::event_id;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InitialEventIdFormat {
    /// Sends the id in a `repl.ready` event, which `onmessage` doesn't receive. This suits every `EventSource`,
    /// including polyfills. Such clients are recognized by their `Pragma` header.
    ReadyEvent,
    /// An `id` line without a blank line after it. This form suits other users of `fetch`, such as
    /// `@microsoft/fetch-event-source`, which applies the id at once. Libraries that set `Cache-Control` themselves
    /// (Symfony's, `httpx-sse` and `r3labs/sse`) also get it: they ignore the line, but would turn a block into an
    /// empty event.
    UnterminatedIdLine,
    /// Sends an `id` line and a blank line. According to the SSE standard, this sets the last event id without firing
    /// an event.
    IdOnlyBlock,
}

impl InitialEventIdFormat {
    pub(super) fn for_request(headers: &HeaderMap) -> Self {
        let begins =
            |name, text: &str| headers.get(name).is_some_and(|value| value.as_bytes().starts_with(text.as_bytes()));
        // Browsers send `Sec-Fetch-Mode` only over HTTPS and to the local machine.
        let is_fetch = headers.contains_key("sec-fetch-mode") || begins(USER_AGENT, "Mozilla/");
        let asks_for_events = begins(ACCEPT, "text/event-stream");

        if asks_for_events && headers.contains_key(PRAGMA) {
            Self::ReadyEvent
        } else if asks_for_events && is_fetch && begins(CACHE_CONTROL, "no-cache") {
            // These headers indicate the native `EventSource` of a browser that sends no `Pragma`.
            Self::IdOnlyBlock
        } else if is_fetch || headers.contains_key(CACHE_CONTROL) {
            Self::UnterminatedIdLine
        } else {
            Self::IdOnlyBlock
        }
    }

    pub(super) fn encode(self, cursor: Cursor, out: &mut String) {
        match self {
            Self::ReadyEvent => frame::control(&Control::Ready { cursor: &cursor.into() }, cursor, out),
            Self::UnterminatedIdLine => out.extend(["id: ", &event_id::format(cursor), "\n"]),
            Self::IdOnlyBlock => out.extend(["id: ", &event_id::format(cursor), "\n\n"]),
        }
    }
}
