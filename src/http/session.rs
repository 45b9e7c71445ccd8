//! Requests that carry a session of the application, which [forward auth](crate::forward_auth) checks.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::HeaderValue;
use axum::http::header::SET_COOKIE;
use axum::http::request::Parts;
use axum::response::Response;
use tokio::sync::OwnedSemaphorePermit;

use super::limits::Remote;
use super::metrics::StreamResult;
use super::retry_later::is_raw_stream;
use super::server::ConnectionAdmission;
use super::{App, Code, Problem, credentials, origin};
use crate::auth::{Credential, Principal};
use crate::forward_auth::{Arrival, Unavailable};

/// A request extension that takes the application's `Set-Cookie` to the response, whatever that is.
#[derive(Clone, Debug, Default)]
pub(super) struct NewCookies(Arc<OnceLock<Vec<HeaderValue>>>);

impl NewCookies {
    pub(super) fn add_to(&self, response: &mut Response) {
        for cookie in self.0.get().into_iter().flatten() {
            response.headers_mut().append(SET_COOKIE, cookie.clone());
        }
    }
}

/// Asks the application which user the request's session belongs to, if forward auth is configured.
pub(super) async fn user(app: &App, parts: &Parts) -> Result<Option<Arc<Credential>>, Problem> {
    let Some(forward_auth) = &app.options.forward_auth else { return Ok(None) };
    let credentials = forward_auth.credentials(&parts.headers);
    if credentials.is_empty() {
        return Ok(None);
    }
    origin::check_session(&app.options, parts)?;
    let remote = parts.extensions.get::<Remote>();
    let arrival = Arrival {
        headers: &parts.headers,
        host: origin::host(&parts.uri, &parts.headers),
        client: remote.map(|remote| remote.address.ip().to_canonical()),
        is_from_trusted_proxy: remote.is_some_and(|remote| remote.is_proxied),
    };
    let is_revoked = |user: &Principal| app.node.is_revoked(&user.bearer);
    let overload = credentials::is_for_stream(parts).then(|| app.node.overload());
    let _permit = overload.map(|_| admit_pending_stream(app, parts)).transpose()?;
    let _pending = overload.map(|overload| overload.pending_users());
    let will_retry = overload.is_some() && !is_raw_stream(&parts.uri);
    // Boxed, so that it doesn't make the future of every request larger.
    let (user, cookies) = Box::pin(forward_auth.identify(credentials, arrival, will_retry, is_revoked)).await;
    if let Some(NewCookies(slot)) = parts.extensions.get() {
        slot.get_or_init(|| cookies);
    }
    user.map_err(|unavailable| {
        let mut wait = Duration::ZERO;
        match (overload, unavailable) {
            (Some(overload), Unavailable::Overloaded) => wait = overload.turn_away(),
            (Some(overload), Unavailable::Unreachable) => overload.expect_retry(),
            (None, _) | (_, Unavailable::Failed) => {}
        }
        let detail = "The application can't check your session now. Try again in a moment.";
        Problem::new(Code::NotReady, detail).with("session", true).retry_after(wait)
    })
}

/// A full node doesn't call the application for a stream that it would reject anyway.
fn admit_pending_stream(app: &App, parts: &Parts) -> Result<Option<OwnedSemaphorePermit>, Problem> {
    let Some((connection, remote)) =
        parts.extensions.get::<ConnectionAdmission>().zip(parts.extensions.get::<Remote>())
    else {
        return Ok(None);
    };
    connection.admit_pending_stream().map_err(|limit| {
        app.metrics.refused(limit, remote);
        app.metrics.stream_requested(StreamResult::Full);
        app.node.overload().expect_retry();
        Problem::retry_later()
    })
}
