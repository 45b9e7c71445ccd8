//! Lets a client's consecutive polls (a *series*) reuse an authentication result that otherwise must not be cached. The
//! series stands in for one stream, which would also be authenticated only when it opens.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Cached, Session};
use crate::auth::{Cache, Credential, Fingerprint};
use crate::domain::Timestamp;

/// How long a result is reused, and so how late a page that polls notices a sign-in or a sign-out.
const REUSE_MAX: Duration = Duration::from_secs(10);

/// The last authentication result of each series of polls. This cache is separate from the session cache, so that
/// guests can't evict the sessions of users.
#[derive(Debug, Default)]
pub(super) struct PollResults(Cache<PollResult>);

#[derive(Debug)]
pub(super) struct PollResult {
    /// `None` if nobody is signed in.
    pub(super) user: Option<Arc<Credential>>,
    /// The arrival time of the poll that caused the call.
    asked: Instant,
}

impl PollResults {
    /// Stores the result of a request's own call to the application, if the request is a poll that follows another.
    pub(super) fn insert(&self, session: &Session, user: Option<Arc<Credential>>) {
        if let Some(key) = session.poll_key {
            self.0.insert(key, &Arc::new(PollResult { user, asked: session.arrived }));
        }
    }

    /// The result that a poll may reuse. `latest` is the application's latest known response for the same session.
    pub(super) fn get(
        &self,
        key: Fingerprint,
        latest: Option<&Cached>,
        is_revoked: impl Fn(&Credential) -> bool,
    ) -> Option<Arc<PollResult>> {
        let result = self.0.get(key)?;
        if result.asked.elapsed() >= REUSE_MAX || latest.is_some_and(|latest| result.is_contradicted_by(latest)) {
            return None;
        }

        let is_expired = |user: &Credential| user.expires_at.is_some_and(|at| at <= Timestamp::now());
        if result.user.as_ref().is_some_and(|user| is_expired(user) || is_revoked(user)) {
            return None;
        }
        Some(result)
    }
}

impl PollResult {
    /// Whether `response` shows that somebody has signed in or out since this result was requested.
    fn is_contradicted_by(&self, response: &Cached) -> bool {
        let [before, now] = [&self.user, &response.user].map(|user| user.as_ref().map(|user| &user.identity.subject));
        response.began >= self.asked && before != now
    }
}

#[cfg(test)]
mod tests {
    use reqwest::header::HeaderMap;
    use tokio::time::advance;

    use super::*;
    use crate::auth::Rights;
    use crate::domain::TokenIdentity;

    #[tokio::test(start_paused = true)]
    async fn a_poll_result_is_reused_for_at_most_ten_seconds_and_not_after_it_expires() {
        let key = Fingerprint::of("a series");
        let session = Session { key, poll_key: Some(key), headers: HeaderMap::new(), arrived: Instant::now() };
        let is_reused = |expires_at: Timestamp| {
            let user = Credential::new(TokenIdentity::default(), expires_at, Rights::default(), None);
            let results = PollResults::default();
            results.insert(&session, Some(Arc::new(user)));
            results.get(key, None, |_| false).is_some()
        };

        advance(Duration::from_millis(9_999)).await;
        assert!(is_reused(Timestamp::MAX));
        assert!(!is_reused(Timestamp::now()));

        advance(Duration::from_millis(1)).await;
        assert!(!is_reused(Timestamp::MAX));
    }
}
