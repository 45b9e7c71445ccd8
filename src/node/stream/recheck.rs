//! Rechecking presence: a member's stream ends now and then, and only a client that is still there opens the next one.
//!
//! A proxy keeps acknowledging the node's data after a client has vanished, until the proxy's kernel gives up, which
//! takes a quarter of an hour on Linux. A recheck never ends a stream whose client couldn't reconnect.
//!
//! A subscriber who is served anonymously because the node deferred their session check is rechecked too, so that their
//! next request identifies them.

use std::future::pending;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::{EndState, Stream};
use crate::broker::frame::{self, Control};
use crate::domain::TopicName;
use crate::node::overload::UncheckedStreamGuard;

/// The most time that a client gets at a recheck to open its next stream before the current one is closed.
const RECONNECT_WINDOW_MAX: Duration = Duration::from_secs(10);

/// The SSE `retry` delay that is sent at a recheck. It can be short, since rechecked clients don't all reconnect at
/// once.
const SSE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// How often a stream whose session check is due tries to ask its client, if the client couldn't reconnect at first.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A session check that got no answer, and is to be repeated. The subscriber is served anonymously, although they may be
/// signed in.
#[derive(Clone, Debug)]
pub(crate) struct DeferredSessionCheck {
    /// Whether the node never called the auth URL, because too many calls were waiting. The subscriber may be a presence
    /// member who is reconnecting, so members don't leave while such a check is pending. A call that failed or was too
    /// slow doesn't keep members from leaving.
    pub(super) is_skipped: bool,
    is_due: watch::Receiver<bool>,
}

impl DeferredSessionCheck {
    /// Creates a check that is due when `slot` completes. `slot` runs in a task of its own, so that a stalled stream can't
    /// hold up the checks behind it. The task ends early if the check is dropped.
    pub(crate) fn due_after(is_skipped: bool, slot: impl Future<Output = ()> + Send + 'static) -> Self {
        let (sender, is_due) = watch::channel(false);
        tokio::spawn(async move {
            tokio::select! {
                () = slot => sender.send_modify(|is_due| *is_due = true),
                () = sender.closed() => {}
            }
        });
        Self { is_skipped, is_due }
    }
}

/// When a stream is rechecked.
#[derive(Debug)]
pub(super) struct Recheck {
    interval: Duration,
    /// When the client is asked to reconnect. `None` while a deferred session check waits for its slot.
    pub(super) due: Option<Instant>,
    deferred_session_check: Option<DeferredSessionCheck>,
    /// Delays presence leaves, if the user of an unchecked stream may be a member.
    _unchecked_stream: Option<UncheckedStreamGuard>,
}

impl Recheck {
    pub(super) fn after(interval: Duration) -> Self {
        let due = Instant::now() + interval.saturating_sub(reconnect_window(interval));
        Self { interval, due: Some(due), deferred_session_check: None, _unchecked_stream: None }
    }

    pub(super) fn for_deferred_session_check(check: DeferredSessionCheck, guard: Option<UncheckedStreamGuard>) -> Self {
        Self {
            interval: SESSION_CHECK_INTERVAL,
            due: None,
            deferred_session_check: Some(check),
            _unchecked_stream: guard,
        }
    }

    fn is_due(&self) -> bool {
        self.due.is_some_and(|due| due <= Instant::now())
    }
}

/// Waits for the slot of a deferred session check, and makes its recheck due. Never completes if no check is waiting.
pub(super) async fn wait_for_session_check(recheck: &mut Option<Box<Recheck>>) {
    let Some(Recheck { due: due @ None, deferred_session_check: Some(check), .. }) = recheck.as_deref_mut() else {
        return pending().await;
    };

    // The wait is boxed to keep all other streams small. It fails only when the runtime shuts down.
    let _ = Box::pin(check.is_due.wait_for(|is_due| *is_due)).await;
    *due = Some(Instant::now());
}

impl Stream {
    /// Asks the client to reconnect, if that is due. Returns whether it did.
    pub(super) fn announce_recheck(&mut self) -> bool {
        let Some(recheck) = self.recheck.as_deref_mut().filter(|recheck| recheck.is_due()) else {
            return false;
        };

        let window = reconnect_window(recheck.interval);
        let is_for_deferred_session_check = recheck.deferred_session_check.is_some();
        // Schedule the next recheck even if this one isn't needed, since the stream's topics may have presence by then.
        recheck.due = Recheck::after(recheck.interval).due;

        let is_asked = self.end_state.deadline().is_none() && self.needs_recheck(is_for_deferred_session_check);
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

    fn needs_recheck(&self, is_for_deferred_session_check: bool) -> bool {
        if is_for_deferred_session_check {
            // Overload doesn't postpone this reconnect, because its time was already chosen with the overload in mind.
            return self.is_resumable();
        }

        // Don't make a member reconnect while other clients are waiting to get in, since the member might not be
        // admitted again.
        self.is_presence_member() && self.can_be_reopened() && !self.node.inner.overload.report().expects_clients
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

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_deferred_session_check_waits_in_the_queue_and_is_cancelled_with_its_stream() {
        let hour = Duration::from_secs(3_600);
        let (mut queue_entry, slot) = oneshot::channel::<()>();
        let check = DeferredSessionCheck::due_after(true, async { slot.await.expect("a slot") });
        let mut recheck = Some(Box::new(Recheck::for_deferred_session_check(check, None)));
        timeout(hour, wait_for_session_check(&mut recheck)).await.expect_err("it has no slot");
        assert!(recheck.as_ref().is_some_and(|recheck| !recheck.is_due()));

        drop(recheck);
        timeout(hour, queue_entry.closed()).await.expect("the check leaves the queue");
    }

    #[tokio::test]
    async fn a_deferred_session_check_is_due_in_its_slot() {
        let check = DeferredSessionCheck::due_after(true, async {});
        let mut recheck = Some(Box::new(Recheck::for_deferred_session_check(check, None)));
        wait_for_session_check(&mut recheck).await;
        assert!(recheck.is_some_and(|recheck| recheck.is_due()));
    }
}
