//! Rechecking presence: a member's stream ends now and then, and only a client that is still there opens the next one.
//!
//! A proxy keeps acknowledging the node's data after a client has vanished, until the proxy's kernel gives up, which
//! takes a quarter of an hour on Linux. A recheck never ends a stream whose client couldn't reconnect.
//!
//! A subscriber who is served anonymously because their session couldn't be verified keeps their stream while the node
//! probes that session. They are asked to reconnect only once their next request is likely to sign them in.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::Instant;

use super::{EndState, Stream};
use crate::broker::frame::{self, Control};
use crate::domain::TopicName;

/// The most time that a client gets at a recheck to open its next stream before the current one is closed.
const RECONNECT_WINDOW_MAX: Duration = Duration::from_secs(10);

/// The SSE `retry` delay that is sent at a recheck. It can be short, since rechecked clients don't all reconnect at
/// once.
const SSE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// How often a stream looks for the result of a running probe.
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Checks a subscriber's session in the background. The HTTP layer implements it, since the node knows no sessions.
pub(crate) trait SessionProbe: Debug + Send + Sync {
    /// Starts a check of whether the client should reconnect to be signed in. If the application can't tell, the
    /// channel closes without a result.
    fn start(self: Arc<Self>) -> oneshot::Receiver<bool>;
}

/// A session that the application hasn't verified. The subscriber is served anonymously, although they may be signed
/// in.
#[derive(Clone, Debug)]
pub(crate) struct UnverifiedSession {
    /// Whether the check was skipped because of overload. Otherwise it has failed and may keep failing, so it is
    /// repeated only if one of the stream's topics has presence.
    pub(crate) was_skipped: bool,
    /// The delay before the first probe, without jitter.
    pub(crate) backoff: Duration,
    pub(crate) probe: Arc<dyn SessionProbe>,
}

impl UnverifiedSession {
    /// The shortest time until a subscriber's session is checked again after the check was skipped.
    pub(crate) const BACKOFF_MIN: Duration = Duration::from_secs(1);

    /// The time until a subscriber's session is checked again while the application that verifies sessions is down.
    pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(10);
}

/// When a stream is rechecked.
#[derive(Debug)]
pub(super) struct Recheck {
    interval: Duration,
    /// When the stream next decides whether to ask its client to reconnect.
    pub(super) due: Instant,
    /// The session that is the reason for the recheck. `None` for an identified user.
    unverified_session: Option<UnverifiedSession>,
    running_probe: Option<oneshot::Receiver<bool>>,
}

impl Recheck {
    pub(super) fn after(interval: Duration) -> Self {
        Self {
            interval,
            due: Instant::now() + interval.saturating_sub(reconnect_window(interval)),
            unverified_session: None,
            running_probe: None,
        }
    }

    pub(super) fn for_unverified_session(unverified_session: UnverifiedSession) -> Self {
        let backoff = unverified_session.backoff;
        let jitter = backoff.min(UnverifiedSession::BACKOFF_MAX).mul_f64(fastrand::f64());
        Self { unverified_session: Some(unverified_session), ..Self::after(backoff + jitter) }
    }
}

impl Stream {
    /// Asks the client to reconnect, if that is due. Returns whether it did.
    pub(super) fn announce_recheck(&mut self) -> bool {
        let Some(recheck) = self.recheck.as_deref_mut().filter(|recheck| recheck.due <= Instant::now()) else {
            return false;
        };

        let window = reconnect_window(recheck.interval);
        // Schedule the next recheck even if this one isn't needed, since the stream's topics may have presence by then.
        recheck.due = Recheck::after(recheck.interval).due;

        let is_asked = self.end_state.deadline().is_none() && self.needs_recheck() && self.confirm_recheck();
        if is_asked {
            let mut retry = String::new();
            frame::retry(SSE_RETRY_DELAY, &mut retry);
            self.queue(retry.as_bytes().into());
            let within_ms = u64::try_from(window.as_millis()).unwrap_or(u64::MAX);
            self.push_control(&Control::Move { nodes: &[], within_ms });

            // The end is random, so that streams which were opened together drift apart.
            let end = Instant::now() + window.mul_f64(0.5 + 0.5 * fastrand::f64());
            self.end_state = EndState::Moving { deadline: Some(end) };
            if let Some(presence) = &mut self.presence {
                presence.expect_reconnect_after_close(end);
            }
        }

        self.reset_timer();
        is_asked
    }

    fn needs_recheck(&self) -> bool {
        match self.recheck.as_ref().and_then(|recheck| recheck.unverified_session.as_ref()) {
            // Don't make a member reconnect while other clients are waiting to get in, since the member might not be
            // admitted again.
            None => {
                self.is_presence_member()
                    && self.can_be_reopened()
                    && !self.node.inner.overload.report().expects_clients
            }
            // Overload doesn't postpone this reconnect, because its time was already chosen with the overload in mind.
            Some(UnverifiedSession { was_skipped: true, .. }) => self.is_resumable(),
            Some(UnverifiedSession { was_skipped: false, .. }) => self.has_presence_topic() && self.can_be_reopened(),
        }
    }

    /// Returns whether the client should reconnect now. For an unverified session, this starts a probe or takes its
    /// result.
    fn confirm_recheck(&mut self) -> bool {
        let Some(recheck) = self.recheck.as_deref_mut() else { return false };
        let Some(session) = &recheck.unverified_session else { return true };

        let result = recheck.running_probe.get_or_insert_with(|| Arc::clone(&session.probe).start()).try_recv();
        match result {
            Ok(_) => self.recheck = None,
            Err(TryRecvError::Empty) => recheck.due = Instant::now() + PROBE_POLL_INTERVAL,
            Err(TryRecvError::Closed) => {
                recheck.running_probe = None;
                if recheck.interval < UnverifiedSession::BACKOFF_MAX {
                    recheck.interval *= 2;
                }
            }
        }
        result == Ok(true)
    }

    pub(super) fn can_be_reopened(&self) -> bool {
        self.is_resumable() && !self.node.inner.overload.is_overloaded()
    }

    /// Whether the client could resume this stream. The reader of a raw stream may not know how, and the single-topic
    /// route answers 404 once its topic has expired.
    fn is_resumable(&self) -> bool {
        let is_found = |topic: &TopicName| self.node.knows_topic(topic) || self.node.creates_topic(topic);
        !self.is_raw()
            && self.node.check_serving().is_ok()
            && (!self.ends_with_topic || self.selection.topics.iter().all(is_found))
    }
}

fn reconnect_window(interval: Duration) -> Duration {
    (interval / 5).min(RECONNECT_WINDOW_MAX)
}
