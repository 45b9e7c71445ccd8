//! Detects that the leader's log contradicts the entries that this node has applied.
//!
//! Raft rules that out, unless disks lose what they have acknowledged. That happens when volumes are restored from
//! snapshots of different ages: a majority with older data commits new entries in place of those that only this node
//! still has. openraft assumes that committed entries match, and would continue this node's history with the rest of
//! the leader's. So each request is checked before openraft sees it, and after a contradiction openraft sees no more of
//! them.

use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;

use super::Consensus;
use super::transport::wire::InstallSnapshot;
use super::types::{LogId, RaftEntry, TypeConfig, Vote};

/// Why a node stops, and refuses to start again, once a leader has contradicted its history.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the leader's history contradicts this node's, as happens when volumes are restored without `repl recover`. Move \
     the data directory aside and keep it, since it may hold the only copy of some messages"
)]
pub struct HistoryDiverged;

/// This node's Raft state, against which a leader's request is checked for contradictions.
#[derive(Clone, Copy, Debug)]
struct LocalHistory {
    applied: LogId,
    last_index: Option<u64>,
    term: u64,
    vote: Vote,
    /// Whether the node has learned of a commit since it was started.
    has_seen_commit_since_start: bool,
}

impl Consensus {
    /// Whether a leader has contradicted this node's history. The node must then stop.
    pub(crate) fn has_diverged(&self) -> bool {
        self.inner.diverged.is_cancelled()
    }

    pub(crate) async fn wait_until_diverged(&self) {
        self.inner.diverged.cancelled().await;
    }

    /// Checks whether a leader's append request contradicts the applied entries. Returns `true` if openraft may handle
    /// it.
    pub(super) async fn is_append_consistent(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        if let Some(own) = self.local_history()
            && self.is_contradicted_by(own, request).await
        {
            self.inner.diverged.cancel();
        }
        !self.has_diverged()
    }

    /// Whether a snapshot is consistent with the applied entries, and thus may replace this node's data.
    pub(super) fn is_snapshot_consistent(&self, request: &InstallSnapshot) -> bool {
        let mut committed = request.term_starts.iter().chain(&request.offer.meta.last_log_id);
        if let Some(own) = self.local_history()
            && own.is_up_to_date_leader(request.vote)
            && committed.any(|id| !can_be_in_same_log(own.applied, *id))
        {
            self.inner.diverged.cancel();
        }
        !self.has_diverged()
    }

    async fn is_contradicted_by(&self, own: LocalHistory, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        // A node that has just started checks the commit index of any leader, even one with a lower term, because terms
        // of different histories can't be compared. Otherwise it could depose that leader, and the majority would have
        // to stop instead of this node.
        if !own.has_seen_commit_since_start
            && let Some(committed) = request.leader_commit
            && (own.had_other_leader_in_same_term(request.vote) || self.conflicts_with_applied(own, committed).await)
        {
            return true;
        }

        // An outdated leader may have uncommitted entries that differ from this node's. That is no divergence, and Raft
        // rejects its request anyway.
        if !own.is_up_to_date_leader(request.vote) {
            return false;
        }

        let entry_ids = request.entries.iter().map(|entry| &entry.log_id);
        if entry_ids
            .chain(&request.prev_log_id)
            .chain(&request.leader_commit)
            .any(|id| !can_be_in_same_log(own.applied, *id))
        {
            return true;
        }

        // Both histories may have used the same term, and then only the contents of their entries differ. It is enough
        // to compare one entry, since each proposal has a timestamp.
        let last_applied = request.entries.iter().rfind(|entry| entry.log_id.index <= own.applied.index);
        let Some(theirs) = last_applied.or(request.entries.first()) else { return false };
        match self.read_local_entry(own, theirs.log_id.index).await {
            Some(ours) if ours.log_id == theirs.log_id => ours.payload != theirs.payload,
            Some(_) => self.conflicts_with_applied(own, theirs.log_id).await,
            None => false,
        }
    }

    /// Whether this node has applied entries that can't be in the same log as the entry `id`.
    async fn conflicts_with_applied(&self, own: LocalHistory, id: LogId) -> bool {
        if !can_be_in_same_log(own.applied, id) {
            return true;
        }
        if id.index >= own.applied.index {
            return false;
        }

        // The local log counts as evidence only if it has the last applied entry. Just after a snapshot was installed,
        // it may still hold entries that were never committed.
        let last_applied = self.read_local_entry(own, own.applied.index).await;
        let is_log_applied = last_applied.is_some_and(|entry| entry.log_id == own.applied);
        is_log_applied && self.read_local_entry(own, id.index).await.is_some_and(|entry| entry.log_id != id)
    }

    /// Reads an entry, if the log has it. Normal replication sends only new entries, and so causes no read.
    async fn read_local_entry(&self, own: LocalHistory, index: u64) -> Option<RaftEntry> {
        if Some(index) > own.last_index {
            return None;
        }
        self.inner.entries.entry(index).await
    }

    /// Reads the Raft state against which a leader's requests are checked. Returns `None` if this node has applied
    /// nothing.
    fn local_history(&self) -> Option<LocalHistory> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        Some(LocalHistory {
            applied: metrics.last_applied?,
            last_index: metrics.last_log_index,
            term: metrics.current_term,
            vote: metrics.vote,
            has_seen_commit_since_start: metrics.cluster_committed.is_some(),
        })
    }
}

impl LocalHistory {
    /// Whether a leader is recent enough that its log must have all the applied entries (Leader Completeness, Raft,
    /// section 5.4).
    fn is_up_to_date_leader(self, leader: Vote) -> bool {
        // A node that has fetched a snapshot during its start may have applied entries of a later term than its own.
        leader.leader_id.term >= self.term.max(self.applied.leader_id.term)
            && !self.had_other_leader_in_same_term(leader)
    }

    /// Whether this node's last applied entry came from a different leader of the same term, which is impossible within
    /// one history.
    fn had_other_leader_in_same_term(self, leader: Vote) -> bool {
        let term = leader.leader_id.term;
        self.vote.committed
            && self.vote.leader_id.term == term
            && self.applied.leader_id.term == term
            && self.vote.leader_id.voted_for != leader.leader_id.voted_for
    }
}

/// Whether one log can have both entries: an index has one term, and terms never decrease.
fn can_be_in_same_log(one: LogId, other: LogId) -> bool {
    let by_term = one.leader_id.term.cmp(&other.leader_id.term);
    by_term.is_eq() || by_term == one.index.cmp(&other.index)
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::consensus::Timing;
    use crate::consensus::testing::start_first_node;
    use crate::domain::NodeId;
    use crate::state::Command;

    #[tokio::test]
    async fn log_divergence_is_detected_only_if_an_append_request_conflicts_with_an_applied_entry() {
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        let last = consensus.propose(vec![Command::Tick.encode()]).await.expect("it leads").index.get();
        let term = consensus.leadership().term;
        let id = |term: u64, index| LogId { leader_id: term.into(), index };
        let vote = |term, node| Vote::new_committed(term, NodeId::new(node));

        let running = LocalHistory {
            applied: id(term, last),
            last_index: Some(last),
            term,
            vote: vote(term, 1),
            has_seen_commit_since_start: true,
        };
        let returning = LocalHistory { has_seen_commit_since_start: false, ..running };
        let commit =
            |vote, id| AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: Some(id) };
        let blank = |vote, log_id| {
            let entries = vec![RaftEntry { log_id, payload: EntryPayload::Blank }];
            AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None }
        };
        let former = vote(term - 1, 2);
        let rival = vote(term, 2);
        let next = vote(term + 1, 2);

        for (case, own, request, expected) in [
            ("a new entry", running, blank(next, id(term + 1, last + 1)), false),
            ("a repeated entry", running, blank(next, id(term, last - 1)), false),
            ("an earlier commit", returning, commit(next, id(term, last - 1)), false),
            (
                "truncation",
                LocalHistory { applied: id(term, last - 1), ..running },
                blank(next, id(term + 1, last)),
                false,
            ),
            ("a former leader's entry", returning, blank(former, id(term - 1, last)), false),
            ("a replaced entry", running, blank(next, id(term + 1, last)), true),
            ("a replaced earlier entry", running, blank(next, id(term - 1, last - 1)), true),
            ("other contents", running, blank(next, id(term, last)), true),
            ("a shorter history", running, commit(next, id(term + 1, last - 1)), true),
            ("a lower term, on return", returning, commit(former, id(term - 1, last - 1)), true),
            ("a lower term, while running", running, commit(former, id(term - 1, last - 1)), false),
            ("a second leader, on return", returning, commit(rival, id(term, last)), true),
            ("a second leader, while running", running, blank(rival, id(term, last)), false),
        ] {
            assert_eq!(consensus.is_contradicted_by(own, &request).await, expected, "{case}");
        }
    }
}
