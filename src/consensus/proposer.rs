//! Proposals on the leader: the group commit in front of the log.
//!
//! Commands of this node's clients and those forwarded by followers are batched into entries. While entries are being
//! flushed, the next batch grows: an entry costs far more than a command in it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::time::Instant;

use super::batcher::Batcher;
use super::types::{Proposal, ProposeError, Proposed, Raft};
use crate::domain::Timestamp;
use crate::histogram::DurationHistogram;
use crate::state::log::Entry;
use crate::state::{DedupWindow, EncodedCommand, Quotas};

/// Entries proposed and not yet applied. Two keep the disk busy while the last one is applied and answered; more only
/// split batches into smaller ones.
const ENTRIES_IN_FLIGHT: usize = 2;

/// Proposes commands in batches. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Proposer {
    /// The context of a request is the only term in which it may be appended, if it has one.
    batcher: Batcher<Option<u64>>,
    commit_latency: DurationHistogram,
    /// Each proposal holds a read lock until it is applied; [`Self::pause`] takes the write lock.
    gate: Arc<RwLock<()>>,
    /// The last term in which this node has handed over its leadership.
    resigned_term: Arc<AtomicU64>,
}

impl Proposer {
    /// The proposer, and its task, which ends when every handle is gone.
    pub(super) fn new(
        raft: Raft,
        clock: impl Fn() -> Timestamp + Send + 'static,
        dedup_window: DedupWindow,
        quotas: Quotas,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let gate = Arc::<RwLock<()>>::default();
        let resigned_term = Arc::<AtomicU64>::default();
        let shared = (raft, gate.clone(), resigned_term.clone());

        let propose = move |commands: Vec<EncodedCommand>, terms: Vec<Option<u64>>| {
            // One outdated request fails its whole batch. That is rare, and the other callers retry.
            let term = terms.into_iter().flatten().min();
            let encoded_entry = Entry::join(clock(), dedup_window, quotas, &commands);
            let (raft, gate, resigned_term) = shared.clone();
            async move {
                let _guard = gate.read().await;
                // Raft would reject the proposal too, but only after flushing its vote. By then the caller may have
                // given up.
                if !leads_after(&raft, resigned_term.load(Ordering::Relaxed)) {
                    return Err(ProposeError::NotLeader);
                }
                write(&raft, Proposal(encoded_entry), term).await
            }
        };

        let (batcher, batching) = Batcher::new(ENTRIES_IN_FLIGHT, propose);
        (Self { batcher, commit_latency: DurationHistogram::default(), gate, resigned_term }, batching)
    }

    /// Waits until all pending proposals are applied here. Further proposals wait until the guard is dropped.
    pub(super) async fn pause(&self) -> OwnedRwLockWriteGuard<()> {
        self.gate.clone().write_owned().await
    }

    /// Refuses all further proposals of this term.
    pub(super) fn resign(&self, term: u64) {
        self.resigned_term.store(term, Ordering::Relaxed);
    }

    /// Proposes commands, in one entry and in this order, and waits until they are applied here. If there is a `term`, they
    /// are rejected in any other term.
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

/// Whether this node is the leader of a later term.
fn leads_after(raft: &Raft, term: u64) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    metrics.current_leader == Some(metrics.id) && metrics.current_term > term
}

/// Appends an entry, and waits until it is applied. Raft itself checks the `term`, since it may change while the entry is queued.
async fn write(raft: &Raft, proposal: Proposal, term: Option<u64>) -> Result<Proposed, ProposeError> {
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
