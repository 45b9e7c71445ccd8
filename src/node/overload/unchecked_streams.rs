//! Streams that name a presence topic, and are served anonymously because the node has skipped their [session
//! check](crate::forward_auth). Their users may be members who have reconnected, so leaves wait for those checks.
//!
//! The wait counts from when the queue of these streams began, and not from its oldest stream: a check can be deferred
//! again, and its stream then returns to the end of the queue.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::control::timing::RETURN_SHORT;

/// The longest that unchecked streams delay a leave. Any guest with a cookie can open one.
const LEAVE_DELAY_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(crate) struct UncheckedStreams(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    open_count: usize,
    queue_began: Option<Instant>,
    last_closed: Option<Instant>,
    last_progress: Option<Instant>,
}

/// Counts one stream as open and unchecked, until it is dropped.
#[derive(Debug)]
pub(crate) struct UncheckedStreamGuard(Arc<Mutex<State>>);

impl UncheckedStreams {
    pub(crate) fn track(&self) -> UncheckedStreamGuard {
        let mut state = self.0.lock();
        if !state.has_queue() {
            state.queue_began = Some(Instant::now());
        }
        state.open_count += 1;
        UncheckedStreamGuard(Arc::clone(&self.0))
    }

    /// Records that the queue can advance: the application has checked a stream's session, or responds and has a call to
    /// spare.
    pub(crate) fn record_progress(&self) {
        self.0.lock().last_progress = Some(Instant::now());
    }

    /// How long the users of these streams count as having waited. It is `None` while the application hangs.
    pub(super) fn longest_wait(&self) -> Option<Duration> {
        let state = self.0.lock();
        if !state.has_queue() || !is_within_return_time(state.last_progress) {
            return None;
        }
        Some(state.queue_began?.elapsed().min(LEAVE_DELAY_MAX))
    }
}

impl State {
    /// A stream closes before its session is checked, so it stays in the queue until its client can be back.
    fn has_queue(&self) -> bool {
        self.open_count > 0 || is_within_return_time(self.last_closed)
    }
}

impl Drop for UncheckedStreamGuard {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.open_count -= 1;
        state.last_closed = Some(Instant::now());
    }
}

fn is_within_return_time(time: Option<Instant>) -> bool {
    time.is_some_and(|time| time.elapsed() < RETURN_SHORT)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Lets the application check a session in each of these seconds. Returns the wait afterwards, in seconds.
    async fn check_sessions_for(streams: &UncheckedStreams, duration: Duration) -> Option<u64> {
        for _ in 0..duration.as_secs() {
            advance(SECOND).await;
            streams.record_progress();
        }
        streams.longest_wait().map(|wait| wait.as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn deferred_session_checks_delay_presence_leaves_by_at_most_two_minutes() {
        let streams = UncheckedStreams::default();
        assert_eq!(check_sessions_for(&streams, SECOND).await, None);

        let _stream = streams.track();
        assert_eq!(check_sessions_for(&streams, 100 * SECOND).await, Some(100));
        assert_eq!(check_sessions_for(&streams, 100 * SECOND).await, Some(120));
    }

    #[tokio::test(start_paused = true)]
    async fn presence_leaves_stay_delayed_after_an_unchecked_stream_closes_until_it_had_time_to_reconnect() {
        let streams = UncheckedStreams::default();
        drop(streams.track());
        assert_eq!(check_sessions_for(&streams, 5 * SECOND).await, Some(5));

        let deferred_again = streams.track();
        assert_eq!(check_sessions_for(&streams, 30 * SECOND).await, Some(35));

        drop(deferred_again);
        assert_eq!(check_sessions_for(&streams, RETURN_SHORT).await, None);

        let _later_stream = streams.track();
        assert_eq!(check_sessions_for(&streams, SECOND).await, Some(1));
    }

    #[tokio::test(start_paused = true)]
    async fn deferred_session_checks_do_not_delay_presence_leaves_while_the_auth_backend_hangs() {
        let streams = UncheckedStreams::default();
        let _stream = streams.track();
        assert_eq!(streams.longest_wait(), None);

        assert_eq!(check_sessions_for(&streams, SECOND).await, Some(1));
        advance(RETURN_SHORT).await;
        assert_eq!(streams.longest_wait(), None);
    }
}
