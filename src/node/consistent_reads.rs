//! Read-your-writes on every node: a read waits until this node has applied what the leader had committed when it
//! began.

use tokio::time::{Instant, sleep, timeout_at};

use super::Node;
use super::stream::LEADER_TIMEOUT;
use crate::consensus::Progress;

impl Node {
    /// Waits until this node has every write that was acknowledged before the call, or until `deadline`.
    ///
    /// Unlike [`Self::read_barrier`] it never fails, so that reads stay available: after [`LEADER_TIMEOUT`] it waits
    /// only while this node hears from a leader. A permanent learner doesn't wait, since it may be far from the leader.
    /// Neither does a node that can't write to its disk, or that [has no leader](Self::is_leaderless).
    pub(crate) async fn catch_up_for_read(&self, deadline: Instant) {
        let consensus = &self.inner.consensus;
        if self.is_permanent_learner(consensus.node()) || !consensus.can_store() || self.is_leaderless() {
            return;
        }

        let caught_up = async {
            loop {
                match self.commit_progress_since(Instant::now()).await {
                    Some(committed) => return self.writer().wait_until_applied(committed.index).await,
                    None => self.writer().wait_for_leader().await,
                }
            }
        };
        let leader_lost = async {
            sleep(LEADER_TIMEOUT).await;
            while consensus.has_leader_contact() {
                self.writer().wait_for_leader().await;
            }
        };
        tokio::select! {
            _ = Box::pin(timeout_at(deadline, caught_up)) => {}
            () = leader_lost => {}
            () = self.inner.drain.applying_stopped.cancelled() => {}
        }
    }

    /// Whether this node has been without a leader for longer than an election takes. Time in which its process was
    /// paused doesn't count, since the leader may be there as soon as the node runs again.
    pub(super) fn is_leaderless(&self) -> bool {
        // Leader contact is checked first because it is cheap, so most reads never compute the cluster state.
        !self.inner.consensus.has_leader_contact() && self.inner.observer.state().local.is_leaderless
    }

    /// How far the log was committed at some time after `since`. Concurrent callers share one request to the leader.
    pub(super) async fn commit_progress_since(&self, since: Instant) -> Option<Progress> {
        let mut last = self.inner.last_commit_progress.lock().await;
        if last.is_none_or(|(asked, _)| asked <= since) {
            *last = Some((Instant::now(), self.writer().fetch_commit_progress().await));
        }
        last.and_then(|(_, progress)| progress)
    }
}
