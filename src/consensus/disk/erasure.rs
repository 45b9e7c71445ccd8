//! Detects that deleted data has stayed in this node's files for too long (`--erase-within`), and finds the reason. The
//! [maintenance plan](super::plan) does the erasing.

use std::time::{Duration, Instant};

use crate::consensus::Consensus;

/// An extra delay before erasure counts as overdue. It avoids false alarms on a busy machine if the time limit is only
/// seconds.
const OVERDUE_MARGIN: Duration = Duration::from_secs(5);

/// The time limit for erasing deleted data, and when this node was started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Erasure {
    pub(in crate::consensus) within: Duration,
    node_started_at: Instant,
}

/// What keeps deleted messages on disk for too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErasureObstacle {
    Damage,
    /// A backup or a snapshot is still reading the files that contain the deleted messages.
    Export,
    /// Old segments of the Raft log, which may contain the deleted messages, haven't been purged.
    Log,
    /// The disk is too slow or too full to rewrite the store's segments in time.
    Disk,
}

impl Erasure {
    pub(crate) fn new(within: Duration) -> Self {
        Self { within, node_started_at: Instant::now() }
    }

    fn is_overdue(self, since: Option<Instant>) -> bool {
        let time_to_erase = self.within / 4 + OVERDUE_MARGIN;
        self.node_started_at.elapsed() > time_to_erase
            && since.is_some_and(|since| since.elapsed().saturating_sub(time_to_erase) > self.within / 2)
    }
}

impl Consensus {
    /// Returns the reason if deleted data has stayed on disk for longer than planned.
    pub(crate) fn erasure_obstacle(&self, erasure: Erasure) -> Option<ErasureObstacle> {
        let store = self.inner.replica.store();
        if !erasure.is_overdue(store.unswept_since()) {
            return erasure.is_overdue(self.inner.log.oldest_segment_closed_at()).then_some(ErasureObstacle::Log);
        }

        Some(match store.damage() {
            Some(_) => ErasureObstacle::Damage,
            None if store.is_pinned_by_export() => ErasureObstacle::Export,
            None => ErasureObstacle::Disk,
        })
    }
}
