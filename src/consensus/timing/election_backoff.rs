//! Adapts the timing of an election to the disks: its timeouts are [scaled up](super::runtime) while it lasts.
//!
//! Each vote is flushed before it is sent or answered. So from a node's first vote until the new leader has committed
//! an entry, timeouts allow for a few flushes. They also double with each term that fails, since the slow disk may be
//! another node's. Between elections they don't depend on any disk, and so neither does the time to notice a dead
//! leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::runtime;
use crate::consensus::Consensus;

/// The number of flushes that an election timeout must allow for: one that is in progress, this node's vote, and the
/// other node's vote.
const DISK_FLUSHES_PER_ELECTION: u32 = 3;

/// The maximum number of times that failed elections double the timeouts. With the default timing, a vote may then take
/// 1.4 s.
const TIMEOUT_DOUBLINGS_MAX: u32 = 4;

/// The cap on the scaled minimum election timeout, so that one hung flush doesn't delay the next election by just as
/// long.
const TIMEOUT_MAX: Duration = Duration::from_secs(6);

/// Extends Raft's timeouts during an election, to allow for slow disks. Clones share their state.
#[derive(Clone, Debug)]
pub(in crate::consensus) struct ElectionBackoff {
    /// The shortest election timeout on fast disks.
    timeout: Duration,
    election: Arc<watch::Sender<Option<Election>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Election {
    /// The term of this node's last vote.
    term: u64,
    /// The number of earlier terms in which this node has voted since a leader last committed an entry.
    failed_terms: u32,
}

impl ElectionBackoff {
    pub(in crate::consensus) fn new(timeout: Duration) -> Self {
        Self { timeout, election: Arc::default() }
    }

    /// Records that this node votes in `term`, and extends the election timeouts to allow for disk flushes that take
    /// `flush_time`.
    pub(in crate::consensus) fn record_vote(&self, term: u64, flush_time: Duration) {
        self.election.send_modify(|election| {
            let failed_terms = election.map_or(0, |last| last.failed_terms.saturating_add((term > last.term).into()));
            *election = Some(Election { term, failed_terms });
            runtime::set_election_scale(election_timeout_factor(self.timeout, flush_time, failed_terms));
        });
    }

    /// Records that an entry of a term is committed, which ends the elections up to that term.
    fn record_commit(&self, term: u64) {
        self.election.send_if_modified(|election| {
            let has_ended = election.take_if(|election| election.term <= term).is_some();
            if has_ended {
                runtime::set_election_scale(1);
            }
            has_ended
        });
    }
}

/// The factor by which timeouts must be scaled, if the shortest election timeout is otherwise `timeout`.
fn election_timeout_factor(timeout: Duration, flush_time: Duration, failed_terms: u32) -> u32 {
    let wanted = flush_time
        .saturating_mul(DISK_FLUSHES_PER_ELECTION)
        .max(timeout.saturating_mul(1 << failed_terms.min(TIMEOUT_DOUBLINGS_MAX)));
    u32::try_from(wanted.min(TIMEOUT_MAX).as_micros().div_ceil(timeout.as_micros().max(1))).unwrap_or(u32::MAX)
}

impl Consensus {
    /// Restores the usual timing after each election.
    pub(in crate::consensus) async fn watch_elections(self, backoff: ElectionBackoff) -> Option<()> {
        let mut elections = backoff.election.subscribe();
        loop {
            let voted = (*elections.wait_for(Option::is_some).await.ok()?)?.term;
            let committed = self.wait_for_metrics(|metrics| {
                metrics.cluster_committed.map(|entry| entry.leader_id.term).filter(|term| *term >= voted)
            });
            backoff.record_commit(committed.await?);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_election_timeout_grows_to_fit_three_disk_flushes() {
        assert_eq!(
            [0, 40, 41, 150, 1_000, 60_000].map(|flush_time| election_timeout_factor(ms(120), ms(flush_time), 0)),
            [1, 1, 2, 4, 25, 50]
        );
        assert_eq!(election_timeout_factor(ms(10_000), ms(60_000), 9), 1, "long enough as it is");
    }

    #[test]
    fn the_election_timeout_doubles_with_each_failed_term_up_to_a_limit() {
        assert_eq!(
            [0, 1, 2, 4, u32::MAX].map(|failed| election_timeout_factor(ms(120), ms(1), failed)),
            [1, 2, 4, 16, 16]
        );
    }

    #[test]
    fn the_election_backoff_is_reset_only_by_a_commit_in_the_latest_term() {
        let backoff = ElectionBackoff::new(ms(120));
        [3, 3, 5].into_iter().for_each(|term| backoff.record_vote(term, Duration::ZERO));
        backoff.record_commit(3);
        assert_eq!(*backoff.election.borrow(), Some(Election { term: 5, failed_terms: 1 }));
        backoff.record_commit(5);
        assert_eq!(*backoff.election.borrow(), None);
    }
}
