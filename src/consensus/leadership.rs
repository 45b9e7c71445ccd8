//! The leader, as far as this node knows, and the transfer of leadership.

use std::mem;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use tokio::sync::{OwnedRwLockWriteGuard, watch};
use tokio::time::timeout;
use tracing::info;

use super::Consensus;
use super::timing::runtime::RaftInstant;
use super::types::{ClusterNode, Metrics, Raft, TypeConfig};
use crate::domain::NodeId;

/// Timeout for one round trip to a majority and the flush of a vote,
/// [scaled up on a slow network](super::timing::runtime). If it takes longer, the cluster isn't healthy.
pub(super) const MAJORITY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a leadership transfer waits for the next leader to receive the remaining entries. It allows for a few
/// entries of several megabytes over a saturated link.
const SUCCESSOR_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// What this node knows about the leader and the commit index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    /// Raft's current term.
    pub(crate) term: u64,
    /// The leader, as far as known. A node that is partitioned still reports the last one.
    pub(crate) leader: Option<NodeId>,
    /// The last entry known to be committed.
    pub(crate) committed: Option<u64>,
    /// This node's last entry.
    pub(crate) last: Option<u64>,
    /// The last entry that was purged from this node's log.
    pub(crate) purged: Option<u64>,
    /// Whether consensus has stopped permanently.
    pub(crate) stopped: bool,
}

impl From<&Metrics> for Leadership {
    fn from(metrics: &Metrics) -> Self {
        Self {
            term: metrics.current_term,
            leader: metrics.current_leader,
            committed: metrics.cluster_committed.map(|committed| committed.index),
            last: metrics.last_log_index,
            purged: metrics.purged.map(|purged| purged.index),
            stopped: metrics.running_state.is_err(),
        }
    }
}

impl Consensus {
    /// The leader, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<(NodeId, ClusterNode)> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader?;
        let member = metrics.membership_config.membership().get_node(&leader)?;
        Some((leader, member.into()))
    }

    /// Whether this node is the leader, as far as it knows.
    pub(crate) fn is_leader(&self) -> bool {
        self.inner.raft.metrics().borrow_watched().current_leader == Some(self.inner.node)
    }

    pub(crate) fn leadership(&self) -> Leadership {
        Leadership::from(&*self.inner.raft.metrics().borrow_watched())
    }

    /// Whether this node is in contact with a leader: within the last [`Self::contact_timeout`] the leader has sent an
    /// append, or, if this node is the leader, a majority has responded.
    pub(crate) fn has_leader_contact(&self) -> bool {
        self.leader_in_contact(&self.inner.raft.metrics().borrow_watched()).is_some()
    }

    /// The leader, if this node is in contact with it.
    pub(super) fn leader_in_contact(&self, metrics: &Metrics) -> Option<NodeId> {
        let leader = metrics.current_leader?;
        let in_contact = if leader == self.inner.node {
            is_only_voter(metrics)
                || metrics.last_quorum_acked.is_some_and(|acked| acked.into_inner().elapsed() < self.contact_timeout())
        } else {
            self.inner.last_append.lock().elapsed() < self.contact_timeout()
        };
        in_contact.then_some(leader)
    }

    /// Whether a member has responded to this node, the leader, within the last `age`.
    pub(super) fn responded_within(&self, metrics: &Metrics, member: NodeId, age: Duration) -> bool {
        let last_ack = metrics.heartbeat.as_ref().and_then(|acks| *acks.get(&member)?);
        member == self.inner.node || last_ack.is_some_and(|at| at.into_inner().elapsed() < age)
    }

    /// How long a node may be silent before it counts as unreachable;
    /// [scaled up on a slow network](super::timing::runtime).
    pub(super) fn contact_timeout(&self) -> Duration {
        self.inner.timing.election_max * 2
    }

    /// Waits until `done` returns true. It is called after each change of Raft's state. Returns `false` if consensus
    /// has ended first.
    pub(crate) async fn wait(&self, mut done: impl FnMut(&Leadership) -> bool) -> bool {
        let mut metrics = self.inner.raft.metrics();
        loop {
            if done(&Leadership::from(&*metrics.borrow_and_update())) {
                return true;
            }
            if metrics.changed().await.is_err() {
                return false;
            }
        }
    }

    /// Waits until the leader or the term is not the `known` one, or consensus has ended. Unlike [`Self::wait`], it
    /// isn't woken by each entry.
    pub(crate) async fn leadership_changed(&self, known: &Leadership) -> bool {
        let differs = |leader, term| (leader, term) != (known.leader, known.term);
        let _ = self.inner.leader_and_term.clone().wait_for(|(leader, term)| differs(*leader, *term)).await;
        // openraft updates the metrics that callers read slightly after it announces a new leader, so wait until they
        // show the change too.
        self.wait(|now| now.stopped || differs(now.leader, now.term)).await
    }

    /// Calls `find` whenever Raft's metrics change, until it returns a value. Returns `None` if consensus stops first.
    pub(super) async fn wait_for_metrics<T>(&self, find: impl Fn(&Metrics) -> Option<T> + Send) -> Option<T> {
        let mut metrics = self.inner.raft.metrics();
        loop {
            let found = find(&metrics.borrow_and_update());
            if found.is_some() {
                return found;
            }
            metrics.changed().await.ok()?;
        }
    }

    /// Transfers leadership to the voter with the most entries, if this node is the leader and there are other voters,
    /// and waits until it has taken over. Does nothing without a majority, since then no other node could become the
    /// leader.
    pub(crate) async fn transfer_leadership(&self) {
        if self.is_leader() && self.has_leader_contact() && !is_only_voter(&self.inner.raft.metrics().borrow_watched())
        {
            self.step_down().await;
        }
    }

    /// Transfers leadership because this node is leaving or its disk doesn't work. The transfer goes ahead even if no
    /// successor catches up in time.
    pub(super) async fn step_down(&self) {
        // Letting a successor catch up includes waiting for pending writes. Without a working disk they never complete,
        // so this is skipped.
        let ready = if self.can_store() { self.pause_until_successor_ready(None).await } else { None };
        let (successor, proposal_pause) = ready.unzip();
        let successor = successor.or_else(|| self.successor(&self.inner.raft.metrics().borrow_watched()));

        if let Some(successor) = successor {
            let reason = if self.is_disk_full() {
                "the disk is full"
            } else if self.is_disk_stalled() {
                "the disk is stalled"
            } else {
                "this node is leaving"
            };
            self.transfer_to(successor, reason, proposal_pause).await;
        }
    }

    /// Pauses proposals until the successor (`to`, or else the first voter to catch up) has the whole log: without the
    /// last entry it would lose the election (Raft dissertation, section 3.10). They resume when the guard is
    /// dropped. `None` if it takes too long.
    pub(super) async fn pause_until_successor_ready(
        &self,
        to: Option<NodeId>,
    ) -> Option<(NodeId, OwnedRwLockWriteGuard<()>)> {
        let ready = |metrics: &Metrics| {
            let successor = to.or_else(|| self.successor(metrics))?;
            let matched = metrics.replication.as_ref().and_then(|replication| *replication.get(&successor)?);
            (matched.map(|matched| matched.index) >= metrics.last_log_index).then_some(successor)
        };

        let caught_up = async {
            let proposal_pause = self.inner.proposer.pause().await;
            Some((self.wait_for_metrics(ready).await?, proposal_pause))
        };
        timeout(SUCCESSOR_CATCH_UP_TIMEOUT, caught_up).await.ok()?
    }

    /// Transfers leadership, and waits until another node is the leader. This node proposes nothing more in its term.
    /// If `successor` fails to take over, there is an ordinary election.
    pub(super) async fn transfer_to(
        &self,
        successor: NodeId,
        reason: &str,
        proposal_pause: Option<OwnedRwLockWriteGuard<()>>,
    ) {
        info!("handing leadership to node {successor}, because {reason}");
        let term = self.leadership().term;
        self.record_leadership_transfer(term);
        *self.inner.resigned_at.lock() = Some(RaftInstant::now());
        self.update_election_eligibility();

        if self.inner.raft.trigger().transfer_leader(successor).await.is_ok() {
            // Reject the writes that were paused for the transfer, so that their callers retry on the new leader at
            // once.
            self.inner.proposer.resign(term);
            drop(proposal_pause);

            let elsewhere = self.wait(|now| now.stopped || now.leader.is_some_and(|leader| leader != self.inner.node));
            let _ = TypeConfig::timeout(MAJORITY_TIMEOUT, elsewhere).await;
        }
    }

    /// Tells openraft whether this node may start an election. It may not while its disk is full or stalled, or while
    /// its successor still has time to take over. openraft would give the successor only one election timeout, which
    /// two slow flushes can exceed.
    pub(super) fn update_election_eligibility(&self) {
        let resigned_at = *self.inner.resigned_at.lock();
        let hands_over = self.is_leader() && resigned_at.is_some_and(|at| at.elapsed() < MAJORITY_TIMEOUT);
        self.inner.raft.runtime_config().elect(self.can_store() && !hands_over);
    }

    pub(super) fn record_leadership_transfer(&self, term: u64) {
        self.inner.last_leadership_transfer_term.fetch_max(term, Ordering::Relaxed);
    }

    /// Whether the leader of a term has stepped down voluntarily.
    pub(crate) fn term_ended_with_transfer(&self, term: u64) -> bool {
        self.inner.last_leadership_transfer_term.load(Ordering::Relaxed) == term
    }

    /// Whether the leader of the previous term has stepped down voluntarily.
    pub(crate) fn term_began_with_transfer(&self) -> bool {
        let term = self.leadership().term;
        term > 1 && self.term_ended_with_transfer(term - 1)
    }

    /// The responsive voter with the longest log, other than this node. `None` unless this node is the leader.
    pub(super) fn successor(&self, metrics: &Metrics) -> Option<NodeId> {
        let replication = metrics.replication.as_ref()?;
        let voters = metrics.membership_config.membership().voter_ids();
        voters
            .filter(|voter| *voter != self.inner.node && self.responded_within(metrics, *voter, self.contact_timeout()))
            .filter_map(|voter| Some(((*replication.get(&voter)?)?, voter)))
            .max()
            .map(|(_, voter)| voter)
    }
}

/// Publishes the leader and the term whenever they change. On a follower, openraft's metrics change with each append.
pub(super) async fn publish_leader_changes(raft: Raft, published: watch::Sender<(Option<NodeId>, u64)>) {
    let mut server = raft.server_metrics();
    loop {
        let now = {
            let metrics = server.borrow_and_update();
            (metrics.current_leader, metrics.vote.leader_id.term)
        };
        published.send_if_modified(|last| mem::replace(last, now) != now);
        if server.changed().await.is_err() {
            return;
        }
    }
}

/// Whether no other node could take over from this leader.
fn is_only_voter(metrics: &Metrics) -> bool {
    metrics.membership_config.membership().voter_ids().count() == 1
}
