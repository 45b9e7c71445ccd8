//! Read-your-writes on every node: a read waits until this node has applied what the leader had committed when it
//! began.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OnceCell};
use tokio::time::{Instant, timeout_at};

use super::Node;
use super::write::WriteError;
use crate::consensus::{Pacing, Progress, SendWindow};

impl Node {
    /// Waits until this node has every write that was acknowledged before the call. Unlike [`Self::read_barrier`], it
    /// shares its requests with other reads.
    ///
    /// A permanent learner that hears from a leader doesn't wait, since it may be far away. The time that a node has
    /// already been without a leader counts towards the `deadline`, so that a cut-off node fails at once.
    ///
    /// # Errors
    /// [`WriteError::NoLeader`] at the deadline, or [`WriteError::Stopping`] if this node applies no more entries.
    pub(crate) async fn catch_up_for_read(&self, mut deadline: Instant) -> Result<(), WriteError> {
        let consensus = &self.inner.consensus;
        if !consensus.can_store() && self.is_only_voter() && self.has_started_serving() {
            return Ok(());
        }
        if !consensus.has_leader_contact() {
            deadline =
                deadline.checked_sub(self.inner.observer.state().local.leaderless_for).unwrap_or_else(Instant::now);
        } else if self.is_permanent_learner(consensus.node()) {
            return Ok(());
        }

        let caught_up = async {
            loop {
                match self.commit_progress_since(Instant::now()).await {
                    Some(committed) => return self.writer().wait_until_applied(committed.index).await,
                    None => self.writer().wait_for_leader().await,
                }
            }
        };
        tokio::select! {
            biased;
            () = self.inner.drain.applying_stopped.cancelled() => Err(WriteError::Stopping),
            result = Box::pin(timeout_at(deadline, caught_up)) => result.map_err(|_| WriteError::NoLeader),
        }
    }

    /// Whether nothing can be committed without this node.
    fn is_only_voter(&self) -> bool {
        let cluster = self.inner.observer.state();
        cluster.voters().all(|voter| voter.id == cluster.node)
    }

    /// Whether this node has been without a leader for longer than an election takes. Time in which its process was
    /// paused doesn't count, since the leader may be there as soon as the node runs again.
    pub(super) fn is_leaderless(&self) -> bool {
        // Leader contact is checked first because it is cheap, so most reads never compute the cluster state.
        !self.inner.consensus.has_leader_contact() && self.inner.observer.state().local.is_leaderless
    }

    /// How far the log was committed at some time after `since`. Concurrent callers share one request to the leader.
    pub(super) async fn commit_progress_since(&self, since: Instant) -> Option<Progress> {
        let latency = self.inner.consensus.confirmation_latency();
        self.inner.read_index_requests.share(since, latency, || self.writer().fetch_commit_progress()).await
    }
}

/// Lets readers share their requests for the leader's commit index.
#[derive(Debug)]
pub(super) struct ReadIndexRequests(Mutex<Requests>);

#[derive(Debug)]
struct Requests {
    window: SendWindow,
    /// The newest request was not sent before this time.
    newest_began_at: Option<Instant>,
    newest_response: Arc<OnceCell<Option<Progress>>>,
}

impl Default for ReadIndexRequests {
    fn default() -> Self {
        let window = SendWindow::new(1, Pacing::Even);
        Self(Mutex::new(Requests { window, newest_began_at: None, newest_response: Arc::default() }))
    }
}

impl ReadIndexRequests {
    /// Returns the response to a request that began after `since`, and calls `fetch` if there is no such request. An
    /// earlier one might miss a write that was acknowledged before the read began.
    async fn share<F>(&self, since: Instant, latency: Duration, fetch: impl FnOnce() -> F) -> Option<Progress>
    where
        F: Future<Output = Option<Progress>>,
    {
        let mut requests = self.0.lock().await;
        let _in_flight = if requests.newest_began_at > Some(since) {
            None
        } else {
            // The readers that queue for the lock during this wait will share the new request.
            requests.window.ready(latency).await;
            requests.newest_began_at = Some(Instant::now());
            requests.newest_response = Arc::default();
            Some(requests.window.record_send(0))
        };
        let response = Arc::clone(&requests.newest_response);
        drop(requests);

        // If the reader that sends the request is cancelled, another one sends it again.
        *response.get_or_init(fetch).await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;
    use crate::domain::LogIndex;

    const RESPONSE_TIME: Duration = Duration::from_millis(128);

    /// Starts reads at these times in milliseconds. Returns for each when the request that answered it was sent.
    async fn request_times(latency: Duration, reads: [u64; 4]) -> Vec<u64> {
        let requests = ReadIndexRequests::default();
        let start = Instant::now();
        let fetch = async || {
            let sent_at = LogIndex::new(start.elapsed().as_millis().try_into().expect("a short time"));
            sleep(RESPONSE_TIME).await;
            Some(Progress { index: Some(sent_at), ..Progress::default() })
        };
        let read = async |at| {
            sleep(Duration::from_millis(at)).await;
            let progress = requests.share(Instant::now(), latency, fetch).await;
            progress.and_then(|progress| progress.index).expect("a response").get()
        };
        join_all(reads.map(read)).await
    }

    #[tokio::test(start_paused = true)]
    async fn reads_that_arrive_during_a_read_index_request_to_a_busy_leader_share_the_next_request() {
        assert_eq!(request_times(Duration::ZERO, [0, 1, 2, 50]).await, [0, 128, 128, 128]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_sends_its_own_request_to_a_distant_leader_instead_of_waiting_for_an_earlier_one() {
        assert_eq!(request_times(RESPONSE_TIME, [0, 1, 2, 50]).await, [0, 4, 4, 50]);
    }
}
