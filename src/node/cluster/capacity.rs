//! Refuses publishes before disks are full, so that whatever frees space still works.
//!
//! Each node reports how much it can still write above its disk's *watermark*. All nodes write the same log, so the node that
//! takes a publish knows how much of that they have used up since. It refuses when those with room are no majority. A single
//! small disk stops no writes: it fills, and its node drops out, as any failed one.
//!
//! Deleting, changing and expiring topics free space only after a checkpoint has taken some. So they are admitted in portions,
//! which shrink with the free space of a majority.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::consensus::{Headroom, Room};
use crate::domain::NodeId;
use crate::health::{DiskUse, Finding};
use crate::node::{Node, Role, ticker};
use crate::state::{Machine, Part};
use crate::storage::{DeadBytes, Space};
use crate::task;

/// The watermark is an eighth of a disk, but no more than the publishes in flight, two checkpoints and a compaction can take.
const WATERMARK_BYTES_MAX: u64 = 512 * 1024 * 1024;
const WATERMARK_DIVISOR: u64 = 8;

/// A published byte takes this many at first: one in the log, and one in the store.
const COPIES: u64 = 2;

/// Space is reported as low when the stored messages can't grow by this fraction.
const GROWTH_DIVISOR: u64 = 4;

/// What a changed row takes in a checkpoint, about.
const ROW_BYTES: u64 = 256;

/// Changes may take this fraction of the room in each interval. Other nodes report theirs after five.
const PORTION_DIVISOR: u64 = 8;

const MEASURE_INTERVAL: Duration = Duration::from_millis(200);

/// The disk of a node, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Disk {
    pub(crate) free: u64,
    pub(crate) size: u64,
    /// What is left above the watermark after the next checkpoint.
    spare: u64,
}

impl Disk {
    fn new(Space { free, size }: Space, unstored: u64) -> Self {
        let disk = Self { free, size, spare: 0 };
        Self { spare: free.saturating_sub(disk.watermark() + unstored), ..disk }
    }

    /// How many rows may change in an interval, beside those that have. Half of the watermark is for rewriting segments, but changes
    /// go on slowly within it, and whatever messages are yet to be stored: they may be the only way to more room.
    fn portion(self, changed_rows: u64) -> u64 {
        let room = self.free.saturating_sub(changed_rows * ROW_BYTES);
        room.saturating_sub(self.watermark() / 2).max(room / PORTION_DIVISOR).div_ceil(PORTION_DIVISOR * ROW_BYTES)
    }

    /// `refused_bytes`: the size of a publish for which there should be room.
    fn headroom(self, refused_bytes: u64) -> Headroom {
        match self.spare {
            spare if spare < COPIES * refused_bytes => Headroom::None,
            spare if spare < self.watermark() => Headroom::Low,
            _ => Headroom::Plenty,
        }
    }

    fn watermark(self) -> u64 {
        WATERMARK_BYTES_MAX.min(self.size / WATERMARK_DIVISOR)
    }
}

/// A [`Disk`], and how much this node's log had written when it was measured.
pub(in crate::node) type Measured = (Disk, u64);

/// Why a publish is refused. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoRoom {
    /// The disks of these voters are at their watermark.
    Disks(Vec<NodeId>),
    /// All topics together are at this limit, in bytes.
    Total(u64),
}

#[derive(Debug)]
pub(in crate::node) struct Capacity {
    own: Mutex<Option<Measured>>,
    /// No publish is refused for disks until the log has written this much. It saves most of them the calculation.
    certain_until: AtomicU64,
    /// The size of the last publish that was refused for disks. The finding lasts while there is no room for it.
    refused_bytes: AtomicU64,
    /// Changes of topics are admitted until so many rows have changed since the last checkpoint.
    changed_rows_max: watch::Sender<u64>,
}

impl Default for Capacity {
    fn default() -> Self {
        Self {
            own: Mutex::default(),
            certain_until: AtomicU64::new(u64::MAX),
            refused_bytes: AtomicU64::new(1),
            changed_rows_max: watch::Sender::new(u64::MAX),
        }
    }
}

impl Node {
    /// Whether there is room for these messages. Duplicates need none, and their publishers must learn that they are stored.
    pub(crate) fn check_room(&self, parts: &[Part<'_>]) -> Result<(), NoRoom> {
        let (consensus, capacity) = (&self.inner.consensus, &self.inner.capacity);
        let bytes: u64 =
            parts.iter().flat_map(|(_, messages)| *messages).map(|message| message.size_bytes() as u64).sum();
        let written = consensus.written_bytes() + bytes;
        let no_room = if let Some(total_max) = self.inner.settings.total_bytes_max
            && consensus.replica().read(|machine| machine.exceeds_total(parts, total_max))
        {
            Some(NoRoom::Total(total_max))
        } else {
            self.full_disks(written)
                .inspect(|_| capacity.refused_bytes.store(bytes, Ordering::Relaxed))
                .map(NoRoom::Disks)
        };
        let are_duplicates =
            |machine: &Machine| parts.iter().all(|(topic, messages)| machine.has_keys(topic, messages));
        no_room.filter(|_| !consensus.replica().read(are_duplicates)).map_or(Ok(()), Err)
    }

    /// Waits until the next checkpoint has room for deleting, changing or expiring more topics. `false` at the deadline.
    pub(crate) async fn admit_change(&self, deadline: Instant) -> bool {
        let mut rows_max = self.inner.capacity.changed_rows_max.subscribe();
        loop {
            let max = *rows_max.borrow_and_update();
            if (self.inner.consensus.replica().read(Machine::changed_rows) as u64) < max {
                return true;
            }
            if timeout_at(deadline, rows_max.changed()).await.is_err() {
                return false;
            }
        }
    }

    /// The disk of a member, if it has reported it.
    pub(crate) fn disk_of(&self, node: NodeId) -> Option<Disk> {
        self.measured(node).map(|(disk, _)| disk)
    }

    /// What this node reports about its own disk and the total limit.
    pub(super) fn capacity_findings(&self) -> impl Iterator<Item = Finding> + use<> {
        let (consensus, node) = (&self.inner.consensus, self.inner.consensus.node());
        let kept = consensus.replica().read(Machine::retained_bytes);
        let is_low = |disk: &Disk| disk.spare < disk.watermark() + kept / GROWTH_DIVISOR && !consensus.is_disk_full();
        let low = self.disk_of(node).filter(is_low).map(|disk| Finding::disk_low(node, self.disk_use(disk)));
        let total_max = self.inner.settings.total_bytes_max;
        let near_limit =
            total_max.filter(|max| kept + kept / GROWTH_DIVISOR > *max).map(|max| Finding::total_limit(kept, max));
        let no_snapshot = consensus.refused_snapshot().map(|bytes| Finding::no_room_for_snapshot(node, bytes));
        let refused_bytes = self.inner.capacity.refused_bytes.load(Ordering::Relaxed);
        let refusing = self.full_disks(consensus.written_bytes() + refused_bytes).map(|_| Finding::publishes_refused());
        [no_snapshot.or(low), near_limit, refusing].into_iter().flatten()
    }

    /// Measures this node's disk again and again.
    pub(in crate::node) async fn watch_space(self) {
        let (consensus, capacity) = (&self.inner.consensus, &self.inner.capacity);
        let mut ticks = ticker(MEASURE_INTERVAL);
        loop {
            ticks.tick().await;
            let (written, unstored) = (consensus.written_bytes(), consensus.checkpoint_bytes());
            let rows = consensus.replica().read(Machine::changed_rows) as u64;
            let (path, ballast) = (self.inner.dir.path().to_owned(), self.inner.dir.ballast());
            let measure = move || Space::of(&path).inspect(|space| ballast.adjust(*space));
            // If the directory is gone, the log reports it.
            let Ok(Ok(space)) = task::spawn_blocking(measure).await else { continue };
            let disk = Disk::new(space, unstored);
            *capacity.own.lock().expect(LOCK) = Some((disk, written));
            let headroom = disk.headroom(capacity.refused_bytes.load(Ordering::Relaxed));
            consensus.set_room(Room { free: disk.free, spare: disk.spare, headroom });
            self.end_stalled_backups(headroom != Headroom::Plenty);
            let first_full = self.voters().filter_map(|node| self.measured(node)).map(full_at).min();
            capacity.certain_until.store(first_full.unwrap_or(u64::MAX), Ordering::Relaxed);
            capacity.changed_rows_max.send_replace(self.portion_of_majority(rows).saturating_add(rows));
        }
    }

    /// The largest [portion](Disk::portion) that a majority has room for. Other nodes don't report what they have yet to store.
    fn portion_of_majority(&self, own_rows: u64) -> u64 {
        let portion = |node: NodeId| {
            let rows = if node == self.inner.consensus.node() { own_rows } else { 0 };
            self.disk_of(node).map_or(u64::MAX, |disk| disk.portion(rows))
        };
        let view = self.cluster();
        let mut portions: Vec<_> =
            view.voters().filter(|node| node.state.is_reachable()).map(|node| portion(node.id)).collect();
        portions.sort_unstable();
        portions.into_iter().nth_back(view.voters().count() / 2).unwrap_or(u64::MAX)
    }

    fn disk_use(&self, disk: Disk) -> DiskUse {
        let (consensus, store) = (&self.inner.consensus, self.inner.consensus.replica().store());
        let (messages, topics) = consensus.replica().read(|machine| (machine.retained_bytes(), machine.topic_count()));
        let (DeadBytes { mixed: dead, held }, stored) = (store.dead_bytes(), store.segments_bytes());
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

    /// The voters whose disks are at the watermark once the log has `written` this much, if too few others are up.
    fn full_disks(&self, written: u64) -> Option<Vec<NodeId>> {
        if written <= self.inner.capacity.certain_until.load(Ordering::Relaxed) {
            return None;
        }
        let view = self.cluster();
        let is_full = |node: NodeId| self.measured(node).is_some_and(|measured| written > full_at(measured));
        let up = view.voters().filter(|node| node.state.is_reachable()).map(|node| node.id);
        let (full, with_room): (Vec<_>, Vec<_>) = up.partition(|node| is_full(*node));
        (!full.is_empty() && 2 * with_room.len() <= view.voters().count()).then_some(full)
    }

    fn voters(&self) -> impl Iterator<Item = NodeId> + use<> {
        let members = self.inner.consensus.members_with_roles().into_iter();
        members.filter(|(.., role)| *role != Role::Learner).map(|(node, ..)| node)
    }

    pub(super) fn measured(&self, node: NodeId) -> Option<Measured> {
        if node == self.inner.consensus.node() {
            *self.inner.capacity.own.lock().expect(LOCK)
        } else {
            self.inner.peer_health.disk(node)
        }
    }

    /// This node's disk, less what it has written since it was measured.
    pub(super) fn own_disk(&self) -> Option<Disk> {
        let (disk, written) = self.measured(self.inner.consensus.node())?;
        let since = self.inner.consensus.written_bytes() - written;
        Some(Disk { spare: disk.spare.saturating_sub(COPIES * since), ..disk })
    }
}

const LOCK: &str = "nothing panics under this lock";

/// How much the log has written when a disk reaches its watermark.
fn full_at((disk, written): Measured) -> u64 {
    written + disk.spare / COPIES
}
