//! How long a backup waits for its node to catch up, and how long the node waits for the backup's reader.

use std::time::Duration;

use thiserror::Error;
use tokio::time::Instant;

use super::timing::DOWN_AFTER;
use super::{ClusterState, Member};
use crate::consensus::Headroom;

/// A backup is reported as stalled if its reader takes no chunk for this long.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// A backup is ended if its reader takes no chunk for this long.
pub(crate) const ENDED_AFTER: Duration = Duration::from_secs(60);

/// Replaces [`ENDED_AFTER`] while disk space is short.
const ENDED_WITHOUT_SPACE_AFTER: Duration = Duration::from_secs(20);

/// How long a backup waits for its node to catch up with the leader. The node may first have to receive a snapshot with
/// millions of topics. The timeout of `repl backup save` is longer than this.
const CATCH_UP_MAX: Duration = Duration::from_secs(20 * 60);

/// How long a backup waits while its node is unable to catch up. This is longer than an election takes.
const CATCH_UP_PAUSE_MAX: Duration = Duration::from_secs(5);
const _: () = assert!(CATCH_UP_PAUSE_MAX.as_secs() > DOWN_AFTER.as_secs(), "a lost majority is noticed first");

/// How long a backup waits for a leader that is in contact, but too busy to confirm the commit index.
const CONFIRMATION_MAX: Duration = Duration::from_secs(60);

/// What to do about a backup that is being read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stall {
    Report,
    End,
}

/// Decides whether to report or end a backup. `idle` is the time since its reader took the last chunk.
pub(crate) fn stall(idle: Duration, headroom: Headroom) -> Option<Stall> {
    let limit = if headroom == Headroom::Plenty { ENDED_AFTER } else { ENDED_WITHOUT_SPACE_AFTER };
    if idle >= limit {
        Some(Stall::End)
    } else if idle >= STALLED_AFTER {
        Some(Stall::Report)
    } else {
        None
    }
}

/// Why a node can't catch up for a backup.
#[derive(Debug, Error, PartialEq, Eq)]
pub(crate) enum CatchUpError {
    #[error("it is behind the leader, and its disk is full or stalled")]
    CannotStore,
    #[error(
        "the cluster has a leader, but this node can't catch up with it: the network between the two may be at fault"
    )]
    CutOff,
    #[error("the leader doesn't say what is committed: it is overloaded, or requests don't reach it")]
    Unconfirmed,
    #[error("it has not caught up with the leader in {} minutes", CATCH_UP_MAX.as_secs() / 60)]
    StillBehind,
    #[error("it is behind the leader, and its disk has no room for the snapshot that it needs")]
    NoRoomForSnapshot,
}

/// Decides how long one backup waits for a node that lags behind the leader.
#[derive(Debug)]
pub(crate) struct CatchUp {
    began: Instant,
    /// When the node was last able to catch up.
    last_unblocked_at: Instant,
    was_confirmed: bool,
}

impl CatchUp {
    pub(crate) fn new(now: Instant) -> Self {
        Self { began: now, last_unblocked_at: now, was_confirmed: false }
    }

    /// Returns whether to keep waiting. `false` means that there is no leader, so the backup uses the data that the
    /// node has. `is_confirmed` says whether a leader has just confirmed the commit index.
    pub(crate) fn step(
        &mut self,
        cluster: &ClusterState,
        is_confirmed: bool,
        has_refused_snapshot: bool,
    ) -> Result<bool, CatchUpError> {
        self.was_confirmed |= is_confirmed;
        let waited = cluster.now - self.began;
        if waited >= CATCH_UP_MAX {
            return Err(CatchUpError::StillBehind);
        }

        // Check the majority too, because a node notices that voters have exited before it notices the loss of its
        // leader.
        let follows_leader = cluster.is_writable() && cluster.has_majority(Member::responds);
        let obstacle = if !cluster.local.can_store() {
            CatchUpError::CannotStore
        } else if has_refused_snapshot {
            CatchUpError::NoRoomForSnapshot
        } else if !follows_leader {
            CatchUpError::CutOff
        } else if !self.was_confirmed && waited >= CONFIRMATION_MAX {
            return Err(CatchUpError::Unconfirmed);
        } else {
            self.last_unblocked_at = cluster.now;
            return Ok(true);
        };

        if cluster.now - self.last_unblocked_at < CATCH_UP_PAUSE_MAX {
            return Ok(true);
        }
        let has_leader = follows_leader || is_confirmed;
        if has_leader { Err(obstacle) } else { Ok(false) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::{SECOND, cluster};

    #[test]
    fn a_stalled_backup_is_reported_before_it_is_aborted_even_on_a_full_disk() {
        for (headroom, end) in [(Headroom::Plenty, 60), (Headroom::Low, 20), (Headroom::None, 20)] {
            let stalls = [9, 10, end - 1, end].map(|seconds| stall(seconds * SECOND, headroom));
            assert_eq!(stalls, [None, Some(Stall::Report), Some(Stall::Report), Some(Stall::End)], "{headroom:?}");
        }
    }

    #[test]
    fn a_backup_waits_for_its_node_to_catch_up_only_while_that_is_possible() {
        for (nodes, is_confirmed, has_refused_snapshot, expected) in [
            ("uuu", true, false, (1_200, Err(CatchUpError::StillBehind))),
            ("uuu", false, false, (60, Err(CatchUpError::Unconfirmed))),
            ("uuu", true, true, (5, Err(CatchUpError::NoRoomForSnapshot))),
            ("uqq", true, false, (5, Err(CatchUpError::CutOff))),
            ("uxx", false, true, (5, Ok(false))),
        ] {
            let mut cluster = cluster(nodes);
            let mut catch_up = CatchUp::new(cluster.now);
            let mut steps = (1..2_000).map(|second| {
                cluster.now += SECOND;
                (second, catch_up.step(&cluster, is_confirmed, has_refused_snapshot))
            });
            assert_eq!(steps.find(|(_, step)| *step != Ok(true)), Some(expected));
        }
    }
}
