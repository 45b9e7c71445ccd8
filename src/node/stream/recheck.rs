//! Rechecking presence: a member's stream ends now and then, and only a client that is still there opens the next one.
//!
//! A proxy keeps acknowledging the node's data after a client has vanished, until the proxy's kernel gives up, which
//! takes a quarter of an hour on Linux. A recheck never ends a stream whose client couldn't reconnect.
//!
//! A guest whose cookies couldn't be checked is rechecked too, so that their next request identifies them.

use std::time::Duration;

use tokio::time::Instant;

use super::{Ending, Stream};
use crate::broker::frame::{self, Control};
use crate::domain::TopicName;

/// The longest window in which a client can open its next stream before the current one ends. The window is otherwise
/// the last fifth of the interval.
const WINDOW_MAX: Duration = Duration::from_secs(10);

/// The reconnect delay for clients that wait until the stream ends. It can be short, since they don't all reconnect at
/// once.
const RETRY: Duration = Duration::from_millis(250);

/// Why a subscriber is served as a guest, although they may be signed in.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MissingCheck {
    /// The node has shed the check, and expects to have room for it after this time.
    Skipped { retry_after: Duration },
    /// The check has failed, and may fail again each time. So it is only repeated if it would make the user a member.
    Failed,
}

impl MissingCheck {
    /// The shortest time until a skipped check is repeated.
    pub(crate) const BACKOFF_MIN: Duration = Duration::from_secs(1);

    /// The time until a check is repeated while the application is down.
    pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(10);
}

/// When a stream is rechecked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recheck {
    interval: Duration,
    /// When the client is asked to reconnect.
    pub(super) due: Instant,
    /// `None` for the stream of an identified user.
    missing_check: Option<MissingCheck>,
}

impl Recheck {
    pub(super) fn after(interval: Duration) -> Self {
        Self { interval, due: Instant::now() + interval.saturating_sub(window(interval)), missing_check: None }
    }

    pub(super) fn of_guest(missing_check: MissingCheck) -> Self {
        let backoff = match missing_check {
            MissingCheck::Skipped { retry_after } => retry_after,
            MissingCheck::Failed => MissingCheck::BACKOFF_MAX,
        };
        let jitter = backoff.min(MissingCheck::BACKOFF_MAX).mul_f64(fastrand::f64());
        Self { missing_check: Some(missing_check), ..Self::after(backoff + jitter) }
    }
}

impl Stream {
    /// Asks the client to reconnect, if that is due. Returns whether it did.
    pub(super) fn announce_recheck(&mut self) -> bool {
        let Some(recheck) = self.recheck.as_deref_mut().filter(|recheck| recheck.due <= Instant::now()) else {
            return false;
        };

        let window = window(recheck.interval);
        let missing_check = recheck.missing_check;
        // Schedule the next recheck even if this one isn't needed, since the stream's topics may have presence by then.
        recheck.due = Recheck::after(recheck.interval).due;

        let is_asked = self.ending.deadline().is_none() && self.needs_recheck(missing_check);
        if is_asked {
            let mut retry = String::new();
            frame::retry(RETRY, &mut retry);
            self.queue(retry.as_bytes().into());
            let within_ms = u64::try_from(window.as_millis()).unwrap_or(u64::MAX);
            self.push_control(&Control::Move { nodes: &[], within_ms });

            // The end is random, so that streams which were opened together drift apart.
            let end = Instant::now() + window.mul_f64(0.5 + 0.5 * fastrand::f64());
            self.ending = Ending::Moving { deadline: Some(end) };
            if let Some(presence) = &mut self.presence {
                presence.await_return_from(end);
            }
        }

        self.reset_timer();
        is_asked
    }

    fn needs_recheck(&self, missing_check: Option<MissingCheck>) -> bool {
        match missing_check {
            // A client that is waiting for this node would take the member's place.
            None => self.is_member() && self.can_be_reopened() && !self.node.inner.overload.report().expects_clients,
            // This client is one of those that an overloaded node has told when to return.
            Some(MissingCheck::Skipped { .. }) => self.is_resumable(),
            Some(MissingCheck::Failed) => self.has_presence_topic() && self.can_be_reopened(),
        }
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

fn window(interval: Duration) -> Duration {
    (interval / 5).min(WINDOW_MAX)
}
