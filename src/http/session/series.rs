//! Keeps a proxy from holding the application's cookies back.
//!
//! A proxy may pass a response on only when it is complete, and a cookie that arrives late could undo a sign-out. So a
//! response that sets cookies ends at once, and the next request of its series stays open in its place:
//!
//! - The next poll follows anyway, and its token says where the handover is kept.
//! - A browser's stream is [redirected](super::redirect) to itself. Other clients of streams get the cookies with their
//!   events, since they may not follow redirects, and their cookies are no browser's.

use std::sync::Arc;

use axum::http::HeaderValue;
use axum::http::request::Parts;
use axum::response::Redirect;
use serde::{Deserialize, Serialize};

use super::redirect::BrowserStream;
use crate::auth::Credential;
use crate::domain::lookup_hash;
use crate::forward_auth::{AuthResult, HandoverScope, Session};
use crate::http::console;
use crate::http::query::Parameters;
use crate::http::request_kind::RequestKind;
use crate::node::stream::PollToken;
use crate::node::{HandoverAddress, Node};

/// Limit on the requests in a row that set cookies. A second one is needed if a handover is of no use, as when another
/// request of the page has changed the cookies meanwhile. The limit keeps that from going on for ever.
const RENEWALS_MAX: u8 = 4;

/// A request's place in a series of requests that a client makes for one subscription.
#[derive(Debug)]
pub(super) struct Series {
    /// Where a handover for this request is kept, according to the request.
    previous: Option<HandoverAddress>,
    /// How many requests in a row have set cookies just before this one.
    renewals: u8,
    /// `None` for a poll.
    stream: Option<BrowserStream>,
    scope: HandoverScope,
}

/// What a node keeps for the next request of a series. The count isn't in the URL, because Chromium's `EventSource`
/// reconnects to the URL of its last redirect.
#[derive(Serialize, Deserialize)]
struct Kept {
    renewals: u8,
    /// `None` if the session check has failed.
    handover: Option<String>,
}

/// What becomes of the cookies that a request's session check has returned.
#[derive(Debug)]
pub(super) enum Cookies {
    /// The poll sets them, and names this handover.
    SetByPoll(HandoverAddress),
    /// A redirect sets them, in place of the stream.
    SetByRedirect(Redirect),
    /// The series has reached [`RENEWALS_MAX`].
    Dropped,
}

impl Series {
    /// Returns `None` unless the request is a poll that follows an earlier one, or a browser's stream.
    pub(super) fn of(parts: &Parts) -> Option<Self> {
        let query = parts.uri.query().unwrap_or_default();
        match RequestKind::of(parts) {
            RequestKind::Poll { .. } => Self::of_poll(query),
            RequestKind::Other if parts.uri.path() != console::FEED_PATH => None,
            RequestKind::Stream | RequestKind::RawStream | RequestKind::Other => {
                Some(Self::of_stream(BrowserStream::of(parts)?, query))
            }
            RequestKind::BufferingCheck | RequestKind::HubStream => None,
        }
    }

    fn of_poll(query: &str) -> Option<Self> {
        let mut parameters = Parameters::parse(query);
        let PollToken { series, handover, .. } = parameters.take_one("poll").ok()??.parse().ok()?;
        let selection = ["topic", "match", "presence", "user"].map(|name| parameters.take_all(name).ok());
        let scope = HandoverScope { series: format!("{series} {selection:?}"), query: query.to_owned() };
        Some(Self { previous: handover, renewals: 0, stream: None, scope })
    }

    fn of_stream(stream: BrowserStream, query: &str) -> Self {
        let scope = HandoverScope { series: stream.query.clone(), query: query.to_owned() };
        Self { previous: stream.previous, renewals: 0, stream: Some(stream), scope }
    }

    /// The cache key that the polls of one series have in common. `None` for a stream.
    pub(super) fn poll_series(&self) -> Option<&str> {
        self.stream.is_none().then_some(&self.scope.series)
    }

    /// Returns the result of the previous request's session check, if it was handed over to this `session`.
    pub(super) async fn take_over(&mut self, node: &Node, session: &Session) -> Option<Option<Arc<Credential>>> {
        let kept = Box::pin(node.take_handover(self.previous?)).await?;
        let Kept { renewals, handover } = serde_json::from_str(&kept).ok()?;
        self.renewals = renewals;
        session.take_over(&self.scope, &handover?)
    }

    /// Hands `user` over to the next request, if this one is to end at once to set the `cookies`.
    pub(super) fn hand_over(
        &self,
        node: &Node,
        session: &Session,
        user: &AuthResult,
        cookies: &mut Vec<HeaderValue>,
    ) -> Cookies {
        let label =
            self.stream.as_ref().filter(|stream| stream.lacks_cookie(cookies)).map(|stream| label(stream, user));
        let renewals = label.map_or(self.renewals, |label| renewals_of_abandoned_handover(node, label));
        if renewals >= RENEWALS_MAX {
            return Cookies::Dropped;
        }

        let handover = user.as_ref().ok().and_then(|user| session.hand_over(&self.scope, user.as_deref(), cookies));
        // An application that fails gets only the one further call that the next request needs.
        let renewals = if handover.is_some() { renewals + 1 } else { RENEWALS_MAX };
        let kept = serde_json::to_string(&Kept { renewals, handover }).expect("plain fields");
        let address = node.keep_handover(kept, label);
        match &self.stream {
            Some(stream) => Cookies::SetByRedirect(stream.redirect(address, cookies)),
            None => Cookies::SetByPoll(address),
        }
    }
}

/// Recognises a series that only a cookie can continue. A client that never returns that cookie looks new in each
/// request, but has the same stream and user. Others can have those too, so a label never selects a result.
fn label(stream: &BrowserStream, user: &AuthResult) -> u64 {
    let subject = user.as_ref().ok().and_then(|user| user.as_ref()?.identity.subject.as_deref());
    lookup_hash((&stream.query, subject))
}

fn renewals_of_abandoned_handover(node: &Node, label: u64) -> u8 {
    let kept = node.withdraw_handover(label).and_then(|kept| serde_json::from_str::<Kept>(&kept).ok());
    kept.map_or(0, |kept| kept.renewals)
}
