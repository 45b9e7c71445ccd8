//! Forward authentication (`--auth-url`): asks the web application's backend who has sent a request.
//!
//! The application gets the headers that carry its session, and responds with the claims of a token. It says *who* the
//! user is, not whether one request may pass, so its response holds for all requests with the same headers until `exp`,
//! or as long as its `Cache-Control` allows.
//!
//! - The cache key covers the credentials and the site: users never share a response.
//! - Requests with the same key share one call. Only the request that caused the call gets its `Set-Cookie`, because
//!   different visitors may send identical cookies.
//! - "Not signed in" isn't cached, since a user may sign in and keep their cookie.
//! - A response that isn't cached serves no later request, except for the next [polls] of the same series.
//! - A poll or stream that sets cookies [hands its result over](handover) to the client's next request.
//! - Before a request is rejected because of a cached or shared response, that response is [refreshed](refresh).
//! - A call outlives the requests that wait for it, and keeps its permit: the application goes on working on an abandoned call.
//! - A stream whose session check got no answer reconnects for another only when a call is spare (`deferred`).

mod call_thread;
mod concurrency;
mod deferred;
mod handover;
mod lookup;
mod permits;
mod polls;
mod pool;
mod refresh;
mod response;
mod site;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::header::{ACCEPT, AUTHORIZATION, COOKIE, HeaderMap, HeaderName, HeaderValue, SET_COOKIE};
use reqwest::{Client, redirect};
use thiserror::Error;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use self::call_thread::CallThread;
use self::concurrency::Outcome;
use self::deferred::DeferredChecks;
pub(crate) use self::deferred::FAILURE_TTL;
pub(crate) use self::handover::{HANDOVER_COOKIE_PREFIX, HandoverScope};
use self::lookup::{Answer, Attempt, Lookup, RESPONSE_TIMEOUT};
use self::permits::Permits;
use self::polls::PollResults;
use self::refresh::Refresh;
use self::response::StatusError;
pub(crate) use self::site::Arrival;
use crate::auth::{Cache, Credential, Fingerprint, SessionError, TOKEN_BYTES_MAX, TokenVerifier};
use crate::domain::{OriginPattern, Timestamp};
use crate::proxy::{self, RequestError};
use crate::text::{self, SecretUrl, TextError};

/// A call is abandoned after this long. The value matches Gunicorn's default worker timeout.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Bounds the memory of running and queued calls, since anyone can send made-up cookies. Load is shed by the [`permits`].
const PENDING_MAX: usize = 4_096;

/// How long `ForwardAuth::errors` keeps reporting the error of a failed call.
const ERROR_TTL: Duration = Duration::from_secs(60);

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The user, or `None` if they are not signed in.
pub(crate) type AuthResult = Result<Option<Arc<Credential>>, Unavailable>;

type CallResult = Result<Arc<Cached>, CallError>;

/// The application can't say who the user is now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unavailable {
    /// The application was not asked, because too many other sessions are waiting.
    Overloaded,
    /// The application accepts no connections, so calls fail for all sessions.
    Unreachable,
    Failed,
}

#[derive(Debug, Error)]
enum CallError {
    #[error("no response")]
    Http(#[from] RequestError),
    #[error("more sessions are waiting than the application can check")]
    Overloaded,
    #[error(transparent)]
    Status(#[from] StatusError),
    #[error("the response has more than {TOKEN_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the response can't be read")]
    Text(#[from] TextError),
    #[error(transparent)]
    Claims(#[from] SessionError),
}

impl CallError {
    fn for_request(&self) -> Unavailable {
        match self {
            Self::Overloaded => Unavailable::Overloaded,
            Self::Http(error) if error.is_connect() => Unavailable::Unreachable,
            Self::Http(_) | Self::Status(_) | Self::TooLarge | Self::Text(_) | Self::Claims(_) => Unavailable::Failed,
        }
    }

    fn is_outage(&self) -> bool {
        matches!(self, Self::Http(_) | Self::Overloaded | Self::Status(StatusError::Failing(_)))
    }
}

/// The client of the auth URL, with its cache.
#[derive(Debug)]
pub(crate) struct ForwardAuth {
    url: SecretUrl,
    /// The origins at which users reach the application (`--auth-site`).
    sites: Vec<OriginPattern>,
    /// The headers that are forwarded.
    names: Vec<HeaderName>,
    verifier: Arc<TokenVerifier>,
    call_thread: CallThread,
    client: OnceCell<Client>,
    permits: Permits,
    deferred_checks: DeferredChecks,
    cache: Cache<Cached>,
    poll_results: PollResults,
    state: Mutex<State>,
}

/// The headers with which the application is asked to identify the sender of a request, and their cache keys.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    key: Fingerprint,
    /// The key under which one client's consecutive polls share a result: a hash of the session, the id of the series
    /// of polls, and the topics. `None` unless the request continues such a series.
    poll_key: Option<Fingerprint>,
    headers: HeaderMap,
    /// When the request arrived.
    arrived: Instant,
}

/// What the application says about a [`Session`].
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) user: AuthResult,
    /// The cookies to set in the user's browser.
    pub(crate) cookies: Vec<HeaderValue>,
    /// Whether this request caused the call, rather than using a cached or shared response.
    pub(crate) is_fresh: bool,
}

impl Identity {
    fn without_call(user: AuthResult) -> Self {
        Self { user, cookies: Vec::new(), is_fresh: false }
    }
}

/// A response of the application.
#[derive(Debug)]
struct Cached {
    /// The user, or `None` if nobody is signed in. `None` is cached only to overwrite the session's earlier response,
    /// and is never used to answer a request.
    user: Option<Arc<Credential>>,
    /// The response may be reused until this time.
    until: Timestamp,
    /// When the call that returned this response began.
    began: Instant,
}

impl Cached {
    fn valid_user(&self) -> Option<Arc<Credential>> {
        let user = self.user.as_ref()?;
        if self.until > Timestamp::now() { Some(Arc::clone(user)) } else { None }
    }
}

#[derive(Debug, Default)]
struct State {
    pending: HashMap<Fingerprint, Lookup>,
    refreshes: HashMap<Fingerprint, Refresh>,
    /// The time and error of the last call that failed, timed out or was shed. Cleared when a call identifies a user in
    /// time.
    outage: Option<(Instant, String)>,
    /// The time and error of the last invalid response. Successful calls don't clear it, since it may affect only some
    /// users.
    invalid: Option<(Instant, String)>,
}

/// Why calls have failed lately.
#[derive(Debug, Default)]
pub(crate) struct Errors {
    pub(crate) outage: Option<String>,
    pub(crate) invalid: Option<String>,
}

impl ForwardAuth {
    /// Starts the thread for the calls, which forward `Cookie`, `Authorization`, and the headers named in `extra`.
    pub(crate) fn new<'a>(
        url: SecretUrl,
        sites: Vec<OriginPattern>,
        extra: impl Iterator<Item = &'a str>,
        verifier: Arc<TokenVerifier>,
    ) -> io::Result<Self> {
        Ok(Self {
            url,
            sites,
            names: [COOKIE, AUTHORIZATION].into_iter().chain(extra.filter_map(|name| name.parse().ok())).collect(),
            verifier,
            call_thread: CallThread::start()?,
            client: OnceCell::new(),
            permits: Permits::new(),
            deferred_checks: DeferredChecks::new(),
            cache: Cache::default(),
            poll_results: PollResults::default(),
            state: Mutex::default(),
        })
    }

    /// The headers of a request that the application gets. Each has one value: HTTP/2 splits `Cookie`, which must be joined
    /// for HTTP/1.1 (RFC 9113, section 8.2.3).
    pub(crate) fn credentials(&self, headers: &HeaderMap) -> HeaderMap {
        let mut credentials = HeaderMap::new();
        for name in self.names.iter().filter(|name| headers.contains_key(*name)) {
            let values: Vec<&[u8]> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
            let joined = if name == COOKIE {
                handover::application_cookies(&values.join(b"; ".as_slice()))
            } else {
                Some(values.join(b", ".as_slice()))
            };
            if let Some(joined) = joined {
                credentials.insert(name, HeaderValue::from_bytes(&joined).expect("made of header values"));
            }
        }
        credentials
    }

    /// The session of a request with these [credentials](Self::credentials).
    pub(crate) fn session(&self, mut headers: HeaderMap, arrival: Arrival<'_>, poll_series: Option<&str>) -> Session {
        let site = site::headers(&self.sites, self.url.expose(), arrival);
        let client = if site.is_empty() { None } else { arrival.client.and_then(|ip| ip.to_string().parse().ok()) };
        headers.extend(site);

        let lines = headers.iter().map(|(name, value)| format!("{name}:{}\n", value.as_bytes().escape_ascii()));
        let text: String = lines.collect();
        let key = Fingerprint::of(&text);
        let poll_key = poll_series.map(|series| Fingerprint::of(&format!("{text}\n{series}")));

        // The client's address is added last, so that it isn't part of the cache keys.
        headers.extend(client.map(|client: HeaderValue| (X_FORWARDED_FOR, client)));
        Session { key, poll_key, headers, arrived: Instant::now() }
    }

    /// Identifies a session, if possible from a cached response that wasn't revoked. `will_retry` says whether the
    /// client retries automatically if its call is shed.
    pub(crate) async fn identify(
        self: &Arc<Self>,
        session: &Session,
        will_retry: bool,
        is_revoked: impl Fn(&Credential) -> bool,
    ) -> Identity {
        let key = session.key;
        let (lookup, own_attempt) = {
            // Read the cache under the lock. Otherwise, a call could finish between the checks of the cache and of
            // `pending`, and would be repeated.
            let mut state = self.state.lock();
            let latest = self.cache.get(key);
            let cached = latest.as_deref().and_then(Cached::valid_user);
            if let Some(user) = cached
                && !is_revoked(&user)
            {
                return Identity::without_call(Ok(Some(user)));
            }
            if let Some(poll_key) = session.poll_key
                && let Some(result) = self.poll_results.get(poll_key, latest.as_deref(), is_revoked)
            {
                return Identity::without_call(Ok(result.user.clone()));
            }

            match state.pending.get(&key) {
                Some(lookup) if self.permits.has_spare() => (lookup.clone(), lookup.try_hedge()),
                Some(lookup) => (lookup.clone(), None),
                None if state.pending.len() >= PENDING_MAX => {
                    return Identity::without_call(Err(Unavailable::Overloaded));
                }
                None => (state.pending.entry(key).or_default().clone(), Some(Attempt::First)),
            }
        };

        if let Some(attempt) = own_attempt {
            // The call runs in its own task, so that it continues if this request is dropped.
            self.call_thread.spawn(Arc::clone(self).look_up(session.clone(), lookup.clone(), attempt, will_retry));
        }
        self.wait_for(session, &lookup, own_attempt).await
    }

    /// Waits until a stream whose session check was deferred may [reconnect](deferred) to be checked.
    /// Clients that are still waiting for a stream have priority.
    pub(crate) async fn wait_for_spare_call(&self, are_clients_waiting: impl Fn() -> bool) {
        self.deferred_checks.wait_for_slot(|| !are_clients_waiting() && self.permits.has_spare()).await;
    }

    /// Whether the application has answered the last call in time.
    pub(crate) fn is_responding(&self) -> bool {
        !self.permits.has_last_call_failed()
    }

    pub(crate) fn errors(&self) -> Errors {
        let recent = |error: &Option<(Instant, String)>| {
            error.as_ref().filter(|(at, _)| at.elapsed() < ERROR_TTL).map(|(_, error)| error.clone())
        };
        let state = self.state.lock();
        Errors { outage: recent(&state.outage), invalid: recent(&state.invalid) }
    }

    /// Waits for the result of a lookup. `own_attempt` is the call that the waiting request has caused, if any.
    async fn wait_for(&self, session: &Session, lookup: &Lookup, own_attempt: Option<Attempt>) -> Identity {
        match lookup.answer().await {
            Some(Answer { attempt, user, cookies }) if own_attempt == Some(attempt) => {
                if let Ok(user) = &user {
                    self.poll_results.insert(session, user.clone());
                }
                Identity { user, cookies, is_fresh: true }
            }
            Some(Answer { user, .. }) => Identity::without_call(user),
            None => {
                self.state.lock().outage =
                    Some((Instant::now(), format!("no response within {RESPONSE_TIMEOUT:?}: timed out")));
                Identity::without_call(Err(Unavailable::Failed))
            }
        }
    }

    /// Makes one call, and ends the lookup with its result unless another call was faster.
    async fn look_up(
        self: Arc<Self>,
        Session { key, headers, .. }: Session,
        lookup: Lookup,
        attempt: Attempt,
        will_retry: bool,
    ) {
        let mut cookies = Vec::new();
        let result = match self.permits.acquire_or_shed(will_retry).await {
            Some(permit) => {
                lookup.start();
                let (result, permit) = permit.hold_during(Box::pin(self.call(headers, &mut cookies))).await;
                self.deferred_checks.record_call(result.is_ok() && !lookup.is_overdue());
                if let Some(permit) = permit {
                    permit.record(outcome(&result), self.state.lock().pending.len());
                }
                result
            }
            None => Err(CallError::Overloaded),
        };

        let mut state = self.state.lock();
        // The failure of an extra (hedged) call doesn't end the lookup, because the first call may still succeed.
        let is_failed_hedge = matches!(attempt, Attempt::Hedged(_)) && outcome(&result) == Outcome::Failed;
        if lookup.is_finished() || is_failed_hedge {
            return;
        }

        if attempt != Attempt::Refresh {
            state.pending.remove(&key);
        }
        match &result {
            Ok(response) => {
                self.store(key, response);
                // Only a timely response with a user ends an outage. Calls may succeed for guests while they still fail
                // for signed-in users.
                if response.user.is_some() && !lookup.is_overdue() {
                    state.outage = None;
                }
            }
            Err(error) => {
                let kind = if error.is_outage() { &mut state.outage } else { &mut state.invalid };
                *kind = Some((Instant::now(), text::with_causes(error)));
            }
        }

        let user = result.map(|response| response.user.clone()).map_err(|error| error.for_request());
        lookup.finish(Answer { attempt, user, cookies });
    }

    /// Caches a response, unless that of a later call is already cached: calls for one session may overlap, and a slow
    /// response must not undo a later sign-out. The caller must hold the state's lock.
    fn store(&self, key: Fingerprint, response: &Arc<Cached>) {
        let should_store = match self.cache.get(key) {
            Some(cached) => cached.began <= response.began,
            None => response.user.is_some(),
        };
        if should_store {
            self.cache.insert(key, response);
        }
    }

    /// Calls the auth URL. The response's cookies are added to `cookies` even if the result is an error, because the
    /// application may have replaced the session before it failed.
    async fn call(&self, headers: HeaderMap, cookies: &mut Vec<HeaderValue>) -> CallResult {
        let client = self.client.get_or_try_init(async || self.build_client()).await?;
        // Take the time before the call, so that a revocation during the call applies to its response.
        let asked_at = Timestamp::now();
        let began = Instant::now();

        // These headers mark the call as an API request. Web frameworks then respond with 401 instead of a redirect,
        // and don't remember the auth URL as the last page that the user visited.
        let request = client
            .get(self.url.expose().clone())
            .header(ACCEPT, "application/json")
            .header("x-requested-with", "XMLHttpRequest");
        let response = proxy::send(request.headers(headers)).await.map_err(RequestError::from)?;

        cookies.extend(response.headers().get_all(SET_COOKIE).iter().cloned());
        if !response::has_claims(response.status(), response.headers(), self.url.expose())? {
            return Ok(Arc::new(Cached { user: None, until: asked_at, began }));
        }

        let fresh_until = response::max_age(response.headers()).map_or(Timestamp::MAX, |age| asked_at.plus(age));
        let body = proxy::body(response, TOKEN_BYTES_MAX).await?.ok_or(CallError::TooLarge)?;
        let user = self.verifier.accept_session(text::strip_bom(&body)?, asked_at, Timestamp::now())?;
        let expires_at = user.as_ref().and_then(|user| user.expires_at).unwrap_or(asked_at);
        Ok(Arc::new(Cached { user: user.map(Arc::new), until: fresh_until.min(expires_at), began }))
    }

    /// Builds a client that reveals session cookies neither to the target of a redirect nor to a proxy.
    fn build_client(&self) -> Result<Client, RequestError> {
        let builder = proxy::confidential_client(self.url.expose()).redirect(redirect::Policy::none());
        Ok(builder.connect_timeout(RESPONSE_TIMEOUT).timeout(CALL_TIMEOUT).build()?)
    }
}

fn outcome(result: &CallResult) -> Outcome {
    match result {
        Ok(response) if response.user.is_some() => Outcome::Identified,
        Err(error) if error.is_outage() => Outcome::Failed,
        Ok(_) | Err(_) => Outcome::Answered,
    }
}
