//! Requests that carry a session of the application, which [forward auth](crate::forward_auth) checks.
//!
//! A cached response of the application may lack a permission that the user has just been given. So if a route denies a request
//! on such a response, the application is asked again, and the request is routed a second time. That is safe because every route
//! checks permissions before any write that isn't idempotent.
//!
//! If a session check gets no answer, a stream of public topics is served anonymously, and the check is
//! [deferred](DeferredSessionCheck): the node asks the stream to reconnect once the application has a call to spare.

mod redirect;
mod series;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::SET_COOKIE;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Redirect, Response};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;
use tower::Service;

use self::series::{Cookies, Series};
use super::access::Caller;
use super::limits::Remote;
use super::metrics::StreamResult;
use super::refusal::{RefusalAttribution, lacks_permission};
use super::replayable_body::ReplayableBody;
use super::request_kind::RequestKind;
use super::retry_later::RetryLater;
use super::server::ConnectionAdmission;
use super::{App, ErrorCode, Problem, origin};
use crate::auth::Credential;
use crate::forward_auth::{Arrival, AuthResult, FAILURE_TTL, ForwardAuth, Identity, Session, Unavailable};
use crate::node::HandoverAddress;
use crate::node::stream::DeferredSessionCheck;

/// How long a stream whose call was late or has failed waits before it joins the queue of deferred checks.
const DELAY_AFTER_FAILED_CALL: Duration = Duration::from_secs(30);

// The queue must still remember the failure when the stream joins it.
const _: () = assert!(DELAY_AFTER_FAILED_CALL.as_secs() < FAILURE_TTL.as_secs());

/// Per-request state that authentication fills in, so that [`route`] can forward the application's cookies and retry a
/// denied request.
struct SessionContext {
    body: ReplayableBody,
    /// The application's `Set-Cookie`, which is added even to an error response.
    cookies: Mutex<Vec<HeaderValue>>,
    series: OnceLock<Series>,
    /// Where the next poll finds the result of the check.
    poll_handover: OnceLock<HandoverAddress>,
    /// The response that sets the cookies in place of a stream.
    redirect: OnceLock<Redirect>,
    /// The session and its user, set only if they came from a cached forward-auth response. Their permissions may be
    /// stale, so a denial triggers a fresh check.
    cached_identity: OnceLock<(Session, Arc<Credential>)>,
    /// Why the session check of a stream got no answer, and the check that replaces it.
    unanswered_check: OnceLock<(Unavailable, DeferredSessionCheck)>,
}

/// A request extension for a denied request that is retried after a fresh forward-auth check. It holds the user, or
/// `None` if they have signed out.
#[derive(Clone)]
struct RefreshedUser(Option<Arc<Credential>>);

/// Routes a request that may carry a session.
pub(super) async fn route(
    app: Arc<App>,
    forward_auth: Arc<ForwardAuth>,
    mut router: Router,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    let body = ReplayableBody::new(body);
    let context = Arc::new(SessionContext {
        body: body.clone(),
        cookies: Mutex::default(),
        series: OnceLock::new(),
        poll_handover: OnceLock::new(),
        redirect: OnceLock::new(),
        cached_identity: OnceLock::new(),
        unanswered_check: OnceLock::new(),
    });
    let mut request = Request::from_parts(parts.clone(), Body::new(body));
    request.extensions_mut().insert(Arc::clone(&context));
    let mut response = router.call(request).await.into_response();

    if lacks_permission(&parts, &response) {
        match context.refresh(&app, &forward_auth, parts).await {
            Ok(Some(request)) => response = router.call(request).await.into_response(),
            Ok(None) => {}
            Err(problem) => response = problem.into_response(),
        }
    }

    // A stream that is served anonymously doesn't retry, so it delays neither the retries of others nor their leaves.
    if response.extensions().get::<RetryLater>().is_some() {
        match context.unanswered_check.get() {
            Some((Unavailable::Overloaded, _)) => app.node.overload().record_shed_stream(),
            Some((Unavailable::Unreachable, _)) => app.node.overload().expect_retry(),
            Some((Unavailable::Failed, _)) | None => {}
        }
    }

    for cookie in context.cookies.lock().drain(..) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    response
}

impl SessionContext {
    /// Repeats the forward-auth check if the request was denied on the basis of cached permissions. Returns the request
    /// to route again, or `None` if the denial stands.
    async fn refresh(
        self: &Arc<Self>,
        app: &App,
        forward_auth: &Arc<ForwardAuth>,
        mut parts: Parts,
    ) -> Result<Option<Request>, Problem> {
        let Some((session, cached_identity)) = self.cached_identity.get() else { return Ok(None) };
        let _permit = if RequestKind::of(&parts).is_stream() { admit_pending_stream(app, &parts)? } else { None };
        let Identity { user, cookies, .. } = forward_auth.refresh(session).await;
        self.pass_on_cookies(app, session, &user, cookies);

        let Ok(user) = user else { return Ok(None) };
        if user.as_ref().is_some_and(|user| user.has_same_permissions(cached_identity)) {
            return Ok(None);
        }
        RefusalAttribution::set(&parts, None, None);
        parts.extensions.insert(RefreshedUser(user));
        parts.extensions.insert(Arc::clone(self));
        Ok(Some(Request::from_parts(parts, self.body.replay())))
    }

    /// Adds the application's cookies to the response. In a [`Series`], the next request takes the `user` over.
    fn pass_on_cookies(&self, app: &App, session: &Session, user: &AuthResult, mut cookies: Vec<HeaderValue>) {
        if cookies.is_empty() {
            return;
        }
        match self.series.get().map(|series| series.hand_over(&app.node, session, user, &mut cookies)) {
            Some(Cookies::Dropped) => return,
            Some(Cookies::SetByRedirect(redirect)) => _ = self.redirect.set(redirect),
            Some(Cookies::SetByPoll(handover)) => _ = self.poll_handover.set(handover),
            None => {}
        }
        self.cookies.lock().extend(cookies);
    }
}

/// Asks the application which user the request's session belongs to, if forward auth is configured.
pub(super) async fn user(app: &App, parts: &Parts) -> Result<Option<Arc<Credential>>, Problem> {
    let Some(forward_auth) = &app.options.forward_auth else { return Ok(None) };
    if let Some(RefreshedUser(user)) = parts.extensions.get() {
        return Ok(user.clone());
    }
    let credentials = forward_auth.credentials(&parts.headers);
    if credentials.is_empty() {
        return Ok(None);
    }
    origin::check_session_origin(&app.options, parts)?;

    let remote = parts.extensions.get::<Remote>();
    let arrival = Arrival {
        headers: &parts.headers,
        host: origin::host(&parts.uri, &parts.headers),
        client: remote.map(|remote| remote.address.ip().to_canonical()),
        is_from_trusted_proxy: remote.is_some_and(|remote| remote.is_proxied),
    };
    let is_revoked = |user: &Credential| app.node.is_revoked(&user.identity);

    let kind = RequestKind::of(parts);
    let overload = kind.is_stream().then(|| app.node.overload());
    let _permit = if kind.is_stream() { admit_pending_stream(app, parts)? } else { None };
    let _pending = overload.map(|overload| overload.track_pending_users());

    let will_retry = kind.is_stream() && kind != RequestKind::RawStream;
    let mut series = Series::of(parts);
    let session = forward_auth.session(credentials, arrival, series.as_ref().and_then(Series::poll_series));
    if let Some(series) = &mut series
        && let Some(user) = series.take_over(&app.node, &session).await
        && !user.as_deref().is_some_and(is_revoked)
    {
        return Ok(user);
    }

    // The call is boxed, so that it doesn't make the future of every request larger.
    let check = Box::pin(forward_auth.identify(&session, will_retry, is_revoked));
    let Identity { user, cookies, is_fresh } = match overload {
        Some(overload) => overload.await_session_check(check).await,
        None => check.await,
    };

    if let Some(overload) = overload
        && is_fresh
        && user.is_ok()
    {
        overload.unchecked_streams.record_progress();
    }

    if let Some(context) = parts.extensions.get::<Arc<SessionContext>>() {
        if let Some(series) = series {
            context.series.get_or_init(|| series);
        }
        context.pass_on_cookies(app, &session, &user, cookies);
        if !is_fresh && let Ok(Some(user)) = &user {
            context.cached_identity.get_or_init(|| (session, Arc::clone(user)));
            context.body.record();
        }

        if kind.is_stream()
            && let Err(cause) = user
        {
            context.unanswered_check.get_or_init(|| (cause, defer_check(app, forward_auth, cause)));
        }
    }

    user.map_err(|cause| {
        let wait = match overload {
            Some(overload) if cause == Unavailable::Overloaded => overload.retry_delay(),
            _ => Duration::ZERO,
        };
        let detail = "The application can't check your session now. Try again in a moment.";
        Problem::new(ErrorCode::NotReady, detail).with("session", true).retry_after(wait)
    })
}

/// Queues the session check of a stream: at once if the node has skipped it, and otherwise after a delay.
fn defer_check(app: &App, forward_auth: &Arc<ForwardAuth>, cause: Unavailable) -> DeferredSessionCheck {
    let node = app.node.clone();
    let forward_auth = Arc::clone(forward_auth);
    let is_skipped = cause == Unavailable::Overloaded;
    DeferredSessionCheck::due_after(is_skipped, async move {
        if !is_skipped {
            sleep(DELAY_AFTER_FAILED_CALL).await;
        }
        forward_auth.wait_for_spare_call(|| node.overload().is_overloaded()).await;

        // The client may reconnect to another node, in which case this one never sees its check. A slot alone is no
        // progress, because failed calls free their permits too.
        if forward_auth.is_responding() {
            node.overload().unchecked_streams.record_progress();
        }
    })
}

/// Whether the response will pass on cookies of the application.
pub(super) fn sets_cookies(parts: &Parts) -> bool {
    parts.extensions.get::<Arc<SessionContext>>().is_some_and(|context| !context.cookies.lock().is_empty())
}

/// The handover that a poll must name in its token, because it sets cookies.
pub(super) fn poll_handover(parts: &Parts) -> Option<HandoverAddress> {
    parts.extensions.get::<Arc<SessionContext>>()?.poll_handover.get().copied()
}

/// The redirect with which a stream must be answered, because it sets cookies.
pub(super) fn cookie_redirect(parts: &Parts) -> Option<Redirect> {
    parts.extensions.get::<Arc<SessionContext>>()?.redirect.get().cloned()
}

/// Returns the deferred session check, if that is why the caller is treated as anonymous. A raw stream gets none, since it
/// can't be asked to reconnect.
pub(super) fn deferred_session_check(caller: &Caller, parts: &Parts) -> Option<DeferredSessionCheck> {
    if !matches!(caller, Caller::UnusableCookies(..)) || RequestKind::of(parts) == RequestKind::RawStream {
        return None;
    }
    parts.extensions.get::<Arc<SessionContext>>()?.unanswered_check.get().map(|(_, check)| check.clone())
}

/// Reserves a stream connection before the forward-auth call, so that a full node doesn't call the application for a
/// stream that it would reject anyway.
fn admit_pending_stream(app: &App, parts: &Parts) -> Result<Option<OwnedSemaphorePermit>, Problem> {
    let Some((connection, remote)) =
        parts.extensions.get::<ConnectionAdmission>().zip(parts.extensions.get::<Remote>())
    else {
        return Ok(None);
    };
    connection.admit_pending_stream().map_err(|limit| {
        app.metrics.record_limit_refusal(limit, remote);
        app.metrics.stream_requested(StreamResult::ConnectionLimit);
        app.node.overload().expect_retry();
        Problem::retry_later(RequestKind::of(parts))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{KeySet, Rights, TokenRules, TokenVerifier};

    /// A skipped check delays presence leaves until its stream closes, which nothing asks a raw stream to do.
    #[tokio::test]
    async fn a_guest_whose_session_check_was_skipped_gets_a_deferred_one_unless_their_stream_is_raw() {
        let verifier = TokenVerifier::new(KeySet::default(), TokenRules::default(), Rights::default());
        let problem = Arc::new(Problem::new(ErrorCode::NotReady, "The session can't be checked."));
        let guest = Caller::UnusableCookies(verifier.anonymous(), problem);
        let (mut parts, body) = Request::new(Body::empty()).into_parts();
        parts.extensions.insert(Arc::new(SessionContext {
            body: ReplayableBody::new(body),
            cookies: Mutex::default(),
            series: OnceLock::new(),
            poll_handover: OnceLock::new(),
            redirect: OnceLock::new(),
            cached_identity: OnceLock::new(),
            unanswered_check: (Unavailable::Overloaded, DeferredSessionCheck::due_after(true, async {})).into(),
        }));

        for (kind, is_deferred) in [(RequestKind::Stream, true), (RequestKind::RawStream, false)] {
            parts.extensions.insert(kind);
            assert_eq!(deferred_session_check(&guest, &parts).is_some(), is_deferred, "{kind:?}");
        }
    }
}
