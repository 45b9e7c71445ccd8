//! The lookup of one session, for which any number of requests wait.

use std::time::Duration;

use reqwest::header::HeaderValue;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::AuthResult;

/// How long a request waits for a running call.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// One of the calls of a lookup. The first response ends the lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    First,
    /// An extra call, made in case the earlier ones are stuck. The time of its creation tells it from other such calls.
    Hedged(Instant),
    /// The only call of a [refresh](super::refresh).
    Refresh,
}

/// A handle to a lookup. Clones refer to the same lookup.
#[derive(Clone, Debug, Default)]
pub(super) struct Lookup(watch::Sender<Progress>);

#[derive(Debug, Default)]
struct Progress {
    /// When the first call got its permit.
    started: Option<Instant>,
    last_hedged: Option<Instant>,
    answer: Option<Answer>,
}

#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) attempt: Attempt,
    pub(super) user: AuthResult,
    /// The values of `Set-Cookie`.
    pub(super) cookies: Vec<HeaderValue>,
}

impl Lookup {
    pub(super) fn start(&self) {
        self.0.send_modify(|progress| _ = progress.started.get_or_insert_with(Instant::now));
    }

    /// Whether the first call began so long ago that the request which caused it has timed out.
    pub(super) fn is_overdue(&self) -> bool {
        self.0.borrow().started.is_some_and(|started| started.elapsed() >= RESPONSE_TIMEOUT)
    }

    /// Allows an extra call for this lookup if the latest one has gone unanswered for `RESPONSE_TIMEOUT`.
    pub(super) fn try_hedge(&self) -> Option<Attempt> {
        let now = Instant::now();
        let is_allowed = self.0.send_if_modified(|progress| {
            let is_due = progress.last_hedged.or(progress.started).is_some_and(|last| now - last >= RESPONSE_TIMEOUT);
            if is_due {
                progress.last_hedged = Some(now);
            }
            is_due
        });
        is_allowed.then_some(Attempt::Hedged(now))
    }

    pub(super) fn is_finished(&self) -> bool {
        self.0.borrow().answer.is_some()
    }

    pub(super) fn finish(&self, answer: Answer) {
        self.0.send_modify(|progress| progress.answer = Some(answer));
    }

    /// Waits for the lookup's answer: for as long as its call is queued, and then for at most [`RESPONSE_TIMEOUT`].
    pub(super) async fn answer(&self) -> Option<Answer> {
        let mut changes = self.0.subscribe();
        changes.wait_for(|progress| progress.started.is_some() || progress.answer.is_some()).await.ok()?;

        let finished = changes.wait_for(|progress| progress.answer.is_some());
        let progress = timeout(RESPONSE_TIMEOUT, finished).await.ok()?.ok()?;
        progress.answer.clone()
    }
}
