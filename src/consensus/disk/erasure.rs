//! Detects that deleted data has stayed in this node's files for too long (`--erase-within`), and finds the reason. The
//! [maintenance plan](super::plan) does the erasing.

use std::time::{Duration, Instant};

use crate::consensus::Consensus;

/// An extra delay before erasure counts as overdue. It avoids false alarms on a busy machine if the time limit is only
/// seconds.
const TOLERATED_DELAY: Duration = Duration::from_secs(5);

/// The time limit for erasing deleted data, and when this node was started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Erasure {
    pub(in crate::consensus) within: Duration,
    started: Instant,
}

/// What keeps deleted messages on disk for too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Damage,
    /// A backup or a snapshot that is being read.
    Export,
    /// The log hasn't been purged.
    Log,
    /// The disk is too slow or too full.
    Disk,
}

impl Erasure {
    pub(crate) fn new(within: Duration) -> Self {
        Self { within, started: Instant::now() }
    }

    fn is_overdue(self, since: Option<Instant>) -> bool {
        let work = self.within / 4 + TOLERATED_DELAY;
        self.started.elapsed() > work
            && since.is_some_and(|since| since.elapsed().saturating_sub(work) > self.within / 2)
    }
}

impl Consensus {
    /// Why erasing is overdue, if it is.
    pub(crate) fn erasure_obstacle(&self, erasure: Erasure) -> Option<Obstacle> {
        let store = self.inner.replica.store();
        if !erasure.is_overdue(store.unswept_since()) {
            return erasure.is_overdue(self.inner.log.oldest_closed_at()).then_some(Obstacle::Log);
        }

        Some(match store.damage() {
            Some(_) => Obstacle::Damage,
            None if store.is_exported() => Obstacle::Export,
            None => Obstacle::Disk,
        })
    }
}
