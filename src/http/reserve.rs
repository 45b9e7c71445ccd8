//! Keeps a part of the cluster's bytes, topics and disk space for backends, so that no user can stop them.
//!
//! The check is approximate. It knows the users' writes that are in flight on this node, but not those on others.

use std::sync::atomic::{AtomicU64, Ordering};

use super::limits::Limit;
use super::requester::Requester;
use super::{App, ErrorCode, Problem};
use crate::node::WriteGrowth;
use crate::state::TopicMessages;

/// What the users' writes in flight may add to the cluster.
#[derive(Debug, Default)]
pub(crate) struct PendingGrowth {
    bytes: AtomicU64,
    topics: AtomicU64,
}

/// One write's part of the [`PendingGrowth`], until it is dropped.
#[derive(Debug)]
pub(super) struct Reservation<'a> {
    pending: &'a PendingGrowth,
    bytes: u64,
    topics: u64,
}

impl App {
    /// Admits a user's write, unless it would grow the cluster into the backends' reserve.
    pub(super) fn admit_outside_reserve(
        &self,
        requester: &Requester,
        messages_by_topic: &[TopicMessages<'_>],
        growth: &WriteGrowth,
    ) -> Result<Reservation<'_>, Problem> {
        let pending = &*self.options.pending_user_growth;
        let reservation = Reservation { pending, bytes: growth.bytes() as u64, topics: growth.topics() as u64 };
        let other_bytes = pending.bytes.fetch_add(reservation.bytes, Ordering::Relaxed);
        let other_topics = pending.topics.fetch_add(reservation.topics, Ordering::Relaxed);

        if reservation.topics > 0 && !self.node.has_unreserved_topics(other_topics + reservation.topics) {
            self.metrics.record_limit_refusal(Limit::Topics, requester);
            return Err(refusal(ErrorCode::TopicsFull, "its limit of topics (`--max-topics`)"));
        }
        if reservation.bytes > 0 && !self.node.disk_capacity().has_unreserved_space(messages_by_topic, other_bytes) {
            return Err(refusal(ErrorCode::StorageFull, "the end of its disk space or `--max-total-bytes`"));
        }
        Ok(reservation)
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.pending.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.pending.topics.fetch_sub(self.topics, Ordering::Relaxed);
    }
}

fn refusal(code: ErrorCode, limit: &str) -> Problem {
    let detail = format!(
        "Nothing was written: the cluster is close to {limit}, and keeps the rest for backends. Delete topics, or add \
         capacity. A backend needs a token with `repl.service`."
    );
    Problem::new(code, detail)
}
