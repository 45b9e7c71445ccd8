//! Refuses publishes before disks are full, so that whatever frees space still works.
//!
//! Each node reports its free space above its disk's *watermark*. All nodes write the same log, so the node that
//! receives a publish can estimate how much of that space they have used since their reports. It refuses the publish
//! unless a majority of the voters has room. A single small disk therefore stops no writes: it fills up, and its node
//! drops out like any other failed node.
//!
//! Deleting, changing and expiring topics first uses space for a checkpoint, and frees space only afterwards. Such
//! changes are therefore admitted in *portions*, whose size depends on the free space of a majority.

use serde::{Deserialize, Serialize};

use super::{ClusterState, Member, NodeState};
use crate::consensus::{FreeSpace, Headroom};
use crate::domain::NodeId;
use crate::storage::Space;

/// The watermark is an eighth of the disk, up to this limit. The limit covers the publishes in flight, two checkpoints
/// and a compaction.
const WATERMARK_BYTES_MAX: u64 = 512 * 1024 * 1024;
const WATERMARK_DIVISOR: u64 = 8;

/// Each published byte is initially on disk twice: in the log, and in the store.
const COPIES: u64 = 2;

/// The last tenth of `--max-total-bytes` and of `--max-topics` is reserved for backends.
const RESERVE_DIVISOR: u64 = 10;

/// Space is reported as low when the stored messages can't grow by a quarter.
const GROWTH_DIVISOR: u64 = 4;

/// The approximate size of a changed row in a checkpoint.
const ROW_BYTES: u64 = 256;

/// Changes to topics may use an eighth of the available space per `TICK_INTERVAL`. This leaves a margin, since other
/// nodes only report their free space every five ticks.
const PORTION_DIVISOR: u64 = 8;

/// The disk of a node, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Disk {
    pub(crate) free: u64,
    pub(crate) size: u64,
    /// The free space that will remain above the watermark after the next checkpoint.
    pub(crate) spare: u64,
}

impl Disk {
    pub(crate) fn new(Space { free, size }: Space, unstored: u64) -> Self {
        let disk = Self { free, size, spare: 0 };
        Self { spare: free.saturating_sub(disk.watermark() + unstored), ..disk }
    }

    /// How many rows of the store may change per `TICK_INTERVAL`, besides the `changed_rows` that await a checkpoint.
    ///
    /// Half of the watermark is reserved for rewriting segments. Changes, such as deleting topics, may be the only way
    /// to free space. They therefore continue slowly even within that reserve, and no space is set aside here for
    /// messages that have yet to be stored.
    fn portion(self, changed_rows: u64) -> u64 {
        let room = self.free.saturating_sub(changed_rows * ROW_BYTES);
        let above_reserve = room.saturating_sub(self.watermark() / 2);
        let usable = above_reserve.max(room / PORTION_DIVISOR);
        usable.div_ceil(PORTION_DIVISOR * ROW_BYTES)
    }

    /// The free space for the log and the store. Its headroom is `None` if a publish of `refused_bytes` would take the
    /// free space below the watermark.
    pub(crate) fn room(self, refused_bytes: u64) -> FreeSpace {
        let headroom = match self.spare {
            spare if spare < COPIES * refused_bytes => Headroom::None,
            spare if spare < self.watermark() => Headroom::Low,
            _ => Headroom::Plenty,
        };
        FreeSpace { free_bytes: self.free, bytes_above_watermark: self.spare, headroom }
    }

    /// Whether to warn the operator of low disk space. `kept` is the size of the stored messages in bytes.
    pub(crate) fn is_low(self, kept: u64) -> bool {
        self.spare < self.watermark() + kept / GROWTH_DIVISOR
    }

    /// The bytes that only backends may publish before the disk reaches its watermark. They take half as much space as the
    /// watermark, so the operator has been warned by then.
    pub(crate) fn backend_reserve(self) -> u64 {
        self.watermark() / 2 / COPIES
    }

    pub(crate) fn watermark(self) -> u64 {
        WATERMARK_BYTES_MAX.min(self.size / WATERMARK_DIVISOR)
    }
}

/// A measurement of a node's [`Disk`], with the total bytes that this node had written to its own log by then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskReading {
    pub(crate) disk: Disk,
    pub(crate) written_bytes: u64,
}

impl DiskReading {
    /// Estimates the state of the disk once the log has written a total of `written` bytes.
    pub(crate) fn after(self, written: u64) -> Disk {
        let used = COPIES * written.saturating_sub(self.written_bytes);
        Disk { spare: self.disk.spare.saturating_sub(used), ..self.disk }
    }

    /// The total number of bytes that the log will have written when the disk reaches its watermark.
    fn full_at(self) -> u64 {
        self.written_bytes + self.disk.spare / COPIES
    }
}

/// Why a publish is refused. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoRoom {
    /// The disks of these voters are at their watermark, and the remaining voters are not a majority.
    Disks(Vec<NodeId>),
    /// These voters are down, and others are short of disk space, so the rest are not a majority. Publishes can resume
    /// when the listed voters return.
    VotersDown(Vec<NodeId>),
    /// The total size of all topics has reached `--max-total-bytes`, whose value this holds.
    Total(u64),
}

/// The part of a cluster-wide limit that users and guests may fill.
pub(crate) fn unreserved(max: u64) -> u64 {
    max - max / RESERVE_DIVISOR
}

/// Whether to warn the operator that the `kept` bytes of messages are close to `--max-total-bytes`.
pub(crate) fn is_near_total(kept: u64, total_max: u64) -> bool {
    kept + kept / GROWTH_DIVISOR > total_max
}

/// Whether a node's free space is below its watermark once the log has written a total of `written` bytes.
pub(super) fn is_full(member: &Member, written: u64) -> bool {
    member.disk.is_some_and(|reading| written > reading.full_at())
}

/// The total bytes that this node's log will have written when the first voter's disk reaches its watermark.
pub(crate) fn first_full_at(cluster: &ClusterState) -> u64 {
    cluster.voters().filter_map(|voter| voter.disk).map(DiskReading::full_at).min().unwrap_or(u64::MAX)
}

/// Checks that a majority of the voters still has disk space once the log has written a total of `written` bytes, and
/// returns the reason if not. If voters are down but no disk is full, returns `None`: Raft reports that failure.
pub(crate) fn disk_shortage(cluster: &ClusterState, written: u64) -> Option<NoRoom> {
    let full = cluster.voter_ids(|voter| replicates(voter) && is_full(voter, written));
    if full.is_empty() || cluster.has_majority(|voter| replicates(voter) && !is_full(voter, written)) {
        None
    } else if cluster.has_majority(|voter| !full.contains(&voter.id)) {
        Some(NoRoom::VotersDown(cluster.voter_ids(|voter| !replicates(voter))))
    } else {
        Some(NoRoom::Disks(full))
    }
}

/// The largest [number of row changes](Disk::portion) for which a majority of the voters has disk space.
/// `own_changed_rows` counts this node's rows that await a checkpoint. Other nodes don't report theirs, so zero is
/// assumed.
pub(crate) fn portion_of_majority(cluster: &ClusterState, own_changed_rows: u64) -> u64 {
    let portion = |voter: &Member| {
        if !replicates(voter) {
            return None;
        }
        let rows = if voter.id == cluster.node { own_changed_rows } else { 0 };
        Some(voter.disk.map_or(u64::MAX, |reading| reading.disk.portion(rows)))
    };

    let fits = |rows: &u64| cluster.has_majority(|voter| portion(voter) >= Some(*rows));
    cluster.voters().filter_map(portion).filter(fits).max().unwrap_or(u64::MAX)
}

/// Whether a node is assumed to store new entries, so that its last disk report applies. This includes a node that is
/// only slow to answer polls.
fn replicates(member: &Member) -> bool {
    member.status.is_some() && member.state != NodeState::Down
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::cluster;

    #[test]
    fn storage_counts_as_full_only_if_low_disks_alone_prevent_a_majority() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId::new).collect();
        for (nodes, expected) in [
            ("f", Some(NoRoom::Disks(ids(&[1])))),
            ("uf", Some(NoRoom::Disks(ids(&[2])))),
            ("uuf", None),
            ("usf", None),
            ("udf", None),
            ("uxx", None),
            ("uxf", Some(NoRoom::VotersDown(ids(&[2])))),
            ("fxf", Some(NoRoom::Disks(ids(&[1, 3])))),
            ("uffee", Some(NoRoom::Disks(ids(&[2, 3])))),
            ("uuqff", Some(NoRoom::VotersDown(ids(&[3])))),
        ] {
            assert_eq!(disk_shortage(&cluster(nodes), 1), expected, "{nodes}");
        }
    }

    #[test]
    fn writes_count_against_the_free_space_until_the_next_measurement() {
        let cluster = cluster("uuu");
        let room = (1_024 - 128) / 2 * (1 << 20);
        assert_eq!(first_full_at(&cluster), room);
        assert_eq!([room, room + 1].map(|written| disk_shortage(&cluster, written).is_some()), [false, true]);
    }

    #[test]
    fn changes_of_topics_are_refused_while_no_checkpoint_would_fit_on_a_majority() {
        for (nodes, is_refused) in
            [("u", false), ("f", true), ("fuu", false), ("fsu", false), ("fxu", true), ("uff", true)]
        {
            assert_eq!(portion_of_majority(&cluster(nodes), 0) == 0, is_refused, "{nodes}");
        }
        let rows_that_fill_the_disk = (1 << 30) / ROW_BYTES;
        assert_eq!(portion_of_majority(&cluster("u"), rows_that_fill_the_disk - 1), 1);
        assert_eq!(portion_of_majority(&cluster("u"), rows_that_fill_the_disk), 0);
    }
}
