//! Proposals on the leader: the group commit in front of the log.
//!
//! Commands of this node's clients and those forwarded by followers are batched into entries. While entries are being
//! flushed, the next batch grows: an entry costs far more than a command in it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::time::Instant;

use super::batcher::Batcher;
use super::types::{Proposal, ProposeError, Proposed, Raft};
use crate::domain::Timestamp;
use crate::histogram::DurationHistogram;
use crate::state::{DedupWindow, EncodedCommand, Entry, Quotas};

/// The number of entries that may be proposed but not yet applied on a local network. With two, the disk flushes one
/// while the other is applied. More would only make the batches smaller.
const ENTRIES_IN_FLIGHT: usize = 2;

/// Proposes commands in batches. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Proposer {
    /// Combines concurrent requests into one entry. Each request may name the only Raft term in which it can be
    /// appended.
    batcher: Batcher<Option<u64>>,
    commit_latency: DurationHistogram,
    /// Lets a leadership transfer pause proposals. Each proposal holds a read lock until it is applied, and
    /// [`Self::pause`] takes the write lock.
    pause_lock: Arc<RwLock<()>>,
    /// The last term in which this node has handed over its leadership.
    resigned_term: Arc<AtomicU64>,
}

impl Proposer {
    /// Creates the proposer and its batching task, which the caller must spawn. The task ends when all clones of the
    /// proposer are dropped. `latency` returns the time that the network adds to a commit.
    pub(super) fn new(
        raft: Raft,
        latency: impl Fn() -> Duration + Send,
        clock: impl Fn() -> Timestamp + Send + 'static,
        dedup_window: DedupWindow,
        quotas: Quotas,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let pause_lock = Arc::<RwLock<()>>::default();
        let resigned_term = Arc::<AtomicU64>::default();
        let shared = (raft, pause_lock.clone(), resigned_term.clone());

        let propose = move |commands: Vec<EncodedCommand>, terms: Vec<Option<u64>>| {
            // Requests may be restricted to a Raft term, and the batch uses the oldest of these terms. One outdated
            // request thus fails the whole batch, but that is rare, and the other callers retry.
            let term = terms.into_iter().flatten().min();
            let encoded_entry = Entry::join(clock(), dedup_window, quotas, &commands);
            let (raft, pause_lock, resigned_term) = shared.clone();
            async move {
                let _guard = pause_lock.read().await;
                // Fail at once if this node no longer leads. openraft would reject the proposal too, but only after
                // flushing its vote, and by then the caller may have timed out.
                if !is_leader_after_term(&raft, resigned_term.load(Ordering::Relaxed)) {
                    return Err(ProposeError::NotLeader);
                }
                append_and_apply(&raft, Proposal(encoded_entry), term).await
            }
        };

        let (batcher, batching) = Batcher::new(ENTRIES_IN_FLIGHT, latency, propose);
        (Self { batcher, commit_latency: DurationHistogram::default(), pause_lock, resigned_term }, batching)
    }

    /// Waits until all pending proposals are applied here. Further proposals wait until the guard is dropped.
    pub(super) async fn pause(&self) -> OwnedRwLockWriteGuard<()> {
        self.pause_lock.clone().write_owned().await
    }

    /// Refuses all further proposals of this term.
    pub(super) fn resign(&self, term: u64) {
        self.resigned_term.store(term, Ordering::Relaxed);
    }

    /// Proposes commands, in one entry and in this order, and waits until they are applied here. If there is a `term`,
    /// they are rejected in any other term.
    pub(super) async fn propose(
        &self,
        commands: Vec<EncodedCommand>,
        term: Option<u64>,
    ) -> Result<Proposed, ProposeError> {
        let started = Instant::now();
        let proposed = self.batcher.propose(commands, term).await;
        if proposed.is_ok() {
            self.commit_latency.record(started.elapsed());
        }
        proposed
    }

    /// Time from [`Self::propose`] until commands were applied.
    pub(super) fn commit_latency(&self) -> &DurationHistogram {
        &self.commit_latency
    }
}

/// Whether this node is the leader, and its current Raft term is greater than `term`.
fn is_leader_after_term(raft: &Raft, term: u64) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.current_leader == Some(metrics.id) && metrics.current_term > term
}

/// Appends an entry, and waits until it is applied. Raft itself checks the `term`, since it may change while the entry
/// is queued.
async fn append_and_apply(raft: &Raft, proposal: Proposal, term: Option<u64>) -> Result<Proposed, ProposeError> {
    let (responder, response) = ProgressResponder::complete_only();
    let mut request = raft.write(proposal).responder(responder);
    if let Some(term) = term {
        request = request.with_leader(term);
    }
    request.await.map_err(|_| ProposeError::Unknown)?;

    match response.await.map_err(|_| ProposeError::Unknown)? {
        Ok(written) => Ok(written.data),
        Err(ClientWriteError::ForwardToLeader(_)) => Err(ProposeError::NotLeader),
        Err(
            ClientWriteError::LogEntryDiscarded(_)
            | ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_),
        ) => Err(ProposeError::Unknown),
    }
}
