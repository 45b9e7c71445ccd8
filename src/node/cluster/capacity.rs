//! Measures this node's disk, and admits publishes and changes of topics by the rules of [`crate::control::capacity`].

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::observer::Observer;
use crate::consensus::{Consensus, Headroom};
use crate::control::ClusterState;
use crate::control::capacity::{
    Disk, DiskReading, NoRoom, disk_shortage, first_full_at, is_near_total, portion_of_majority, unreserved,
};
use crate::domain::NodeId;
use crate::health::{DiskUse, Finding};
use crate::state::{Machine, TopicMessages};
use crate::storage::{Ballast, DeadBytes, Space};
use crate::task;

#[derive(Debug)]
pub(crate) struct DiskCapacity {
    consensus: Consensus,
    observer: Arc<Observer>,
    total_bytes_max: Option<u64>,
    /// By how much this node's publishes in flight will grow the topics. Counted only if there is a `total_bytes_max`.
    pending_bytes: watch::Sender<u64>,
    /// The disks certainly have room until the log has written this many bytes, so most publishes skip the full check.
    written_bytes_before_disk_full: AtomicU64,
    /// The size of the last publish that was rejected for lack of disk space. The health warning about rejected
    /// publishes lasts until such a publish fits.
    last_refused_publish_bytes: AtomicU64,
    /// Topics may be changed or deleted until this many rows have changed since the last checkpoint. The limit ensures
    /// that the next checkpoint fits on disk.
    changed_rows_max: watch::Sender<u64>,
    /// Lets tests override the measured free space. They avoid a really full disk, on which a node may stop replicating
    /// at any moment.
    #[cfg(test)]
    pub(crate) simulated_free_bytes: std::sync::OnceLock<u64>,
}

/// The bytes that an admitted publish will add. They count towards the limit on all topics until this is dropped.
#[derive(Debug)]
#[must_use = "keep it until the write has ended"]
pub(crate) struct ReservedBytes<'a> {
    pending: &'a watch::Sender<u64>,
    bytes: u64,
}

impl Drop for ReservedBytes<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.pending.send_modify(|pending| *pending -= self.bytes);
        }
    }
}

impl DiskCapacity {
    pub(in crate::node) fn new(consensus: Consensus, observer: Arc<Observer>, total_bytes_max: Option<u64>) -> Self {
        Self {
            consensus,
            observer,
            total_bytes_max,
            pending_bytes: watch::Sender::default(),
            written_bytes_before_disk_full: AtomicU64::new(u64::MAX),
            last_refused_publish_bytes: AtomicU64::new(1),
            changed_rows_max: watch::Sender::new(u64::MAX),
            #[cfg(test)]
            simulated_free_bytes: Default::default(),
        }
    }

    /// Reserves room for these messages, beside the other publishes in flight. Duplicates are always admitted, so that a
    /// retry learns of its success.
    pub(crate) async fn reserve_space(
        &self,
        by_topic: &[TopicMessages<'_>],
        deadline: Instant,
    ) -> Result<ReservedBytes<'_>, NoRoom> {
        let reserved = match self.total_bytes_max {
            // The wait is boxed, so that it doesn't make the future of every publish larger.
            Some(max) => Box::pin(self.reserve_within_total(by_topic, max, deadline)).await.ok_or(NoRoom::Total(max)),
            None => Ok(self.reservation(0)),
        };

        let bytes: u64 =
            by_topic.iter().flat_map(|(_, messages)| *messages).map(|message| message.size_bytes() as u64).sum();
        let reserved = reserved.and_then(|reserved| {
            let Some(no_room) = self.space_shortage(bytes) else { return Ok(reserved) };
            self.last_refused_publish_bytes.store(bytes, Ordering::Relaxed);
            Err(no_room)
        });

        let are_duplicates =
            |machine: &Machine| by_topic.iter().all(|(topic, messages)| machine.has_idempotency_keys(topic, messages));
        match reserved {
            Err(_) if self.consensus.replica().read(are_duplicates) => Ok(self.reservation(0)),
            reserved => reserved,
        }
    }

    /// Reserves what these messages add to the topics, or returns `None` if that exceeds `total_max`. If only the other
    /// publishes in flight are in the way, it waits for them, since they may add less than they have reserved.
    async fn reserve_within_total(
        &self,
        by_topic: &[TopicMessages<'_>],
        total_max: u64,
        deadline: Instant,
    ) -> Option<ReservedBytes<'_>> {
        let mut releases = self.pending_bytes.subscribe();
        loop {
            // No entry is applied during this read, so another publish can't escape both counts.
            let (added, room, is_reserved) = self.consensus.replica().read(|machine| {
                let added = machine.bytes_added_by(by_topic);
                let room = total_max.saturating_sub(machine.retained_bytes());
                (added, room, added == 0 || self.try_add_pending(added, room))
            });

            if is_reserved {
                return Some(self.reservation(added));
            }
            if added > room {
                return None;
            }
            timeout_at(deadline, releases.changed()).await.ok()?.ok()?;
        }
    }

    /// Adds to the pending bytes, unless they would then exceed `room`.
    fn try_add_pending(&self, bytes: u64, room: u64) -> bool {
        let mut fits = false;
        self.pending_bytes.send_if_modified(|pending| {
            fits = *pending + bytes <= room;
            if fits {
                *pending += bytes;
            }
            // Only a release wakes the publishes that wait.
            false
        });
        fits
    }

    fn reservation(&self, bytes: u64) -> ReservedBytes<'_> {
        ReservedBytes { pending: &self.pending_bytes, bytes }
    }

    /// Whether these messages leave the backends' reserve alone, after other writes have added `pending_bytes`. Messages
    /// that evict as much as they add always do.
    pub(crate) fn has_unreserved_space(&self, by_topic: &[TopicMessages<'_>], pending_bytes: u64) -> bool {
        let read = |machine: &Machine| (machine.retained_bytes(), machine.bytes_added_by(by_topic));
        let (retained, added) = self.consensus.replica().read(read);
        if added == 0 {
            return true;
        }

        let bytes = pending_bytes + added;
        let disk_reserve = self.observer.own_disk().map_or(0, |reading| reading.disk.backend_reserve());
        self.total_bytes_max.is_none_or(|max| retained + bytes <= unreserved(max))
            && self.space_shortage(bytes + disk_reserve).is_none()
    }

    /// Waits until the next checkpoint has room for deleting, changing or expiring more topics. Returns `false` if the
    /// deadline passes first.
    pub(crate) async fn admit_topic_change(&self, deadline: Instant) -> bool {
        let mut rows_max = self.changed_rows_max.subscribe();
        loop {
            let max = *rows_max.borrow_and_update();
            if (self.consensus.replica().read(Machine::changed_rows) as u64) < max {
                return true;
            }
            if timeout_at(deadline, rows_max.changed()).await.is_err() {
                return false;
            }
        }
    }

    /// Returns the reason if the disks have no room for this many more bytes.
    pub(crate) fn space_shortage(&self, bytes: u64) -> Option<NoRoom> {
        let written = self.consensus.written_bytes() + bytes;
        if written <= self.written_bytes_before_disk_full.load(Ordering::Relaxed) {
            return None;
        }
        disk_shortage(&self.observer.state(), written)
    }

    /// The size and free space of a member's disk, if the member has reported them.
    pub(crate) fn disk_of(&self, node: NodeId) -> Option<Disk> {
        let reading = if node == self.consensus.node() {
            self.observer.own_disk()
        } else {
            self.observer.state().member(node)?.disk
        };
        Some(reading?.disk)
    }

    pub(super) fn headroom(&self) -> Headroom {
        let last_refused_publish_bytes = self.last_refused_publish_bytes.load(Ordering::Relaxed);
        self.observer
            .own_disk()
            .map_or(Headroom::Plenty, |reading| reading.disk.room(last_refused_publish_bytes).headroom)
    }

    /// The health warnings about disk space, and about the limit on the total size of retained messages.
    pub(super) fn findings(&self, cluster: &ClusterState) -> impl Iterator<Item = Finding> + use<> {
        let kept = self.consensus.replica().read(Machine::retained_bytes);
        let low = self.observer.own_disk().filter(|reading| reading.disk.is_low(kept) && !cluster.local.is_disk_full);
        let low = low.map(|reading| Finding::disk_low(cluster.node, self.disk_use(reading.disk)));
        let near_limit =
            self.total_bytes_max.filter(|max| is_near_total(kept, *max)).map(|max| Finding::total_limit(kept, max));
        let no_snapshot =
            self.consensus.refused_snapshot().map(|bytes| Finding::no_room_for_snapshot(cluster.node, bytes));

        let shortage = self.space_shortage(self.last_refused_publish_bytes.load(Ordering::Relaxed));
        let refusing = shortage.map(|shortage| Finding::publishes_refused(matches!(shortage, NoRoom::VotersDown(_))));
        [no_snapshot.or(low), near_limit, refusing].into_iter().flatten()
    }

    /// Measures the disk of the data directory at every update of the cluster state. Never completes.
    pub(in crate::node) async fn run(self: Arc<Self>, path: PathBuf, ballast: Ballast) {
        loop {
            self.measure(path.clone(), ballast.clone()).await;
            self.observer.next_state().await;
        }
    }

    async fn measure(&self, path: PathBuf, ballast: Ballast) {
        let written_bytes = self.consensus.written_bytes();
        let unstored = self.consensus.checkpoint_bytes();
        let rows = self.consensus.replica().read(Machine::changed_rows) as u64;

        let measure = move || Space::of(&path).inspect(|space| ballast.adjust(*space));
        // A failed measurement is skipped. If the data directory is gone, the Raft log reports that error.
        let Ok(Ok(space)) = task::spawn_blocking(measure).await else { return };
        #[cfg(test)]
        let space = self.simulated_free_bytes.get().map_or(space, |&free| Space { free, ..space });

        let disk = Disk::new(space, unstored);
        self.observer.record_disk(DiskReading { disk, written_bytes });
        self.consensus.set_free_space(disk.room(self.last_refused_publish_bytes.load(Ordering::Relaxed)));

        let cluster = self.observer.state();
        self.written_bytes_before_disk_full.store(first_full_at(&cluster), Ordering::Relaxed);

        // `portion` is how many more rows may change. If it is zero, the limit must be zero rather than `rows`, or
        // changes would be admitted again as soon as a checkpoint resets the count.
        let portion = portion_of_majority(&cluster, rows);
        self.changed_rows_max.send_replace(if portion == 0 { 0 } else { portion.saturating_add(rows) });
    }

    fn disk_use(&self, disk: Disk) -> DiskUse {
        let consensus = &self.consensus;
        let store = consensus.replica().store();
        let (messages, topics) = consensus.replica().read(|machine| (machine.retained_bytes(), machine.topic_count()));
        let DeadBytes { reclaimable: dead, pinned_by_exports: held } = store.dead_bytes();
        let stored = store.segments_bytes();
        let log = consensus.log_metrics().disk_bytes;
        DiskUse {
            free: disk.free,
            watermark: disk.watermark(),
            messages,
            topics,
            records: stored.saturating_sub(messages + dead + held),
            dead,
            held,
            log,
            other: disk.size.saturating_sub(disk.free + stored + log),
        }
    }
}
