//! What `/sse` offers to clients behind a proxy that buffers: long polling, and a check for whether they need it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use tokio::time::sleep;
use utoipa::IntoParams;

use super::subscribe;
use crate::broker::frame;
use crate::http::query::{self, FromParameters, Parameters};
use crate::http::request_kind::RequestKind;
use crate::http::requester::Requester;
use crate::http::retry_later::{RetryLater, STREAM_HEADERS};
use crate::http::server::ConnectionAdmission;
use crate::http::{App, Problem};
use crate::node::stream::{PollRequest, PollToken};

/// A longer wait is shortened to this, since many proxies give up on a response after a minute.
const WAIT_MAX: Duration = Duration::from_secs(50);

const BUFFERING_CHECK_EVENT: &str = "event: repl.check\ndata: {}\n\n";

/// The response with which a client tests for a buffering proxy, as pairs of a pause and a chunk. The first event is in
/// the second chunk, since some buffering proxies let the first chunk through. A long pause follows, to expose proxies
/// that hold back only the newest chunk.
const BUFFERING_CHECK_CHUNKS: [(Duration, &str); 3] = [
    (Duration::ZERO, frame::COMMENT),
    (Duration::from_millis(500), BUFFERING_CHECK_EVENT),
    (Duration::from_secs(2), BUFFERING_CHECK_EVENT),
];

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PollQuery {
    /// Long polling: end the response once it has delivered something, or after this time, such as `25s`. The node waits
    /// for at most 50 seconds.
    #[param(value_type = Option<String>)]
    #[expect(dead_code, reason = "documentation: `RequestKind` has the value")]
    wait: Option<()>,
    /// For long polling with `wait`: the `next` field of the `repl.poll` event that ended the previous response.
    #[param(value_type = Option<String>, rename = "poll")]
    token: Option<PollToken>,
}

impl FromParameters for PollQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        let token = match parameters.take_matching(|name| name == "wait").len() {
            0 => None,
            1 => parameters.take_one("poll")?,
            _ => return Err(query::invalid("wait", "give it once")),
        };
        // An invalid `poll` token is ignored. The only consequence is that the client gets the full presence member
        // lists again.
        Ok(Self { wait: None, token: token.and_then(|token| token.parse().ok()) })
    }
}

impl PollQuery {
    /// A poll that sets cookies doesn't wait, since a proxy would hold them back meanwhile.
    pub(super) fn to_poll_request(&self, requester: &Requester) -> Option<PollRequest> {
        let RequestKind::Poll { wait } = requester.kind else { return None };
        let wait = if requester.sets_cookies { Duration::ZERO } else { wait.min(WAIT_MAX) };
        Some(PollRequest { wait, token: self.token, handover: requester.handover })
    }
}

/// Handles `GET /sse`: either a stream, or the test for a buffering proxy (`?check=buffering`). They share a path so
/// that proxies treat them alike. The test reveals nothing, and needs no token.
pub(super) async fn stream_or_buffering_check(State(app): State<Arc<App>>, request: Request) -> Response {
    if RequestKind::from_extensions(request.extensions()) != RequestKind::BufferingCheck {
        return subscribe::stream_many_topics.call(request, app).await;
    }

    // A buffering test counts as a stream. One delayed message can make all clients run the test at once, and they must
    // not use up the connections reserved for publishes.
    let connection = request.extensions().get::<ConnectionAdmission>();
    let permit = match connection.map(ConnectionAdmission::admit_pending_stream).transpose() {
        Ok(permit) => permit,
        Err(limit) => return RetryLater::new(RequestKind::BufferingCheck).at_limit(limit).into_response(),
    };

    let chunks = stream::unfold((BUFFERING_CHECK_CHUNKS.into_iter(), permit), |(mut chunks, permit)| async move {
        let (pause, chunk) = chunks.next()?;
        sleep(pause).await;
        Some((Ok::<_, Infallible>(chunk), (chunks, permit)))
    });
    (STREAM_HEADERS, Body::from_stream(chunks.take_until(app.stop.clone().cancelled_owned()))).into_response()
}
