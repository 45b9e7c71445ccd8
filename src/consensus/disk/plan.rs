//! Decides when files go: space does, and age bounds it. The [upkeep](super::upkeep) measures, and carries out the plan.
//!
//! The bound on the age of what was deleted is spent like this:
//!
//! | part | for |
//! |---|---|
//! | 1/8 | a checkpoint records the deletion in the store, and the log closes the segment with the message |
//! | 1/2 | waiting: most segments go by themselves meanwhile, followers catch up from the log, and a segment that keeps losing rows is rewritten only twice within the bound |
//! | 1/4 | purging the log, and sweeping the store at a steady pace |
//! | 1/8 | reserve: erasing is reported as [overdue](super::erasure) before the bound has passed |

use std::time::Duration;

use super::checkpoint::CheckpointOptions;

/// After this long without headroom, the log gives up all that it holds. By then followers have what was published before.
const SQUEEZE_AFTER: Duration = Duration::from_secs(2);

/// A checkpoint is due when it would take this fraction of the free space, so that it still fits when it is late.
const FREE_SPACE_DIVISOR: u64 = 4;

/// A follower needs a moment to begin reading a snapshot, however short the bound is.
const SNAPSHOT_AGE_MIN: Duration = Duration::from_secs(1);

/// The free space above the watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Headroom {
    Plenty,
    /// Deleted messages leave the disk at once, and the log keeps only what followers are known to need.
    Low,
    /// Publishes are refused. The log keeps nothing for followers.
    None,
}

/// The room on a disk, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    pub(crate) free: u64,
    /// Above the watermark, after the next checkpoint.
    pub(crate) spare: u64,
    pub(crate) headroom: Headroom,
}

/// Until it is measured.
impl Default for Room {
    fn default() -> Self {
        Self { free: u64::MAX, spare: u64::MAX, headroom: Headroom::Plenty }
    }
}

/// What a disk holds, in bytes and in indexes of entries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) limits: CheckpointOptions,
    pub(super) room: Room,
    /// `None` if the store has all that is applied.
    pub(super) unstored: Option<Unstored>,
    pub(super) store_bytes: u64,
    /// What is deleted, and stays as long as a snapshot or a backup has its segment.
    pub(super) held_bytes: u64,
    pub(super) log_bytes: u64,
    /// The last entry before [`CheckpointOptions::log_keep_segments`] segments of the log.
    pub(super) before_kept: Option<u64>,
    /// The last entry before its newest segment.
    pub(super) before_newest: Option<u64>,
}

/// What has changed since the last checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unstored {
    pub(super) rows: usize,
    /// What the next one would write.
    pub(super) bytes: u64,
    /// What it would delete.
    pub(super) freed_bytes: u64,
    /// What the log has grown by.
    pub(super) logged_bytes: u64,
}

/// How old things are. Zero if there is no such thing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ages {
    /// What is deleted has to leave all files within this time.
    pub(super) bound: Duration,
    pub(super) checkpoint: Duration,
    pub(super) newest_log_segment: Duration,
    /// The last entry in segments of the log that were closed half of the bound ago.
    pub(super) last_old_entry: Option<u64>,
    /// The oldest deletion whose bytes the store still has.
    pub(super) unswept: Duration,
    /// What interrupted transfers of snapshots may have left.
    pub(super) incoming: Duration,
    /// For how long there has been [no headroom](Headroom::None).
    pub(super) shortage: Duration,
}

/// What the followers of a leader need of its log. An entry is `None` if one of them has nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Followers {
    /// The last entry that all have which respond.
    pub(super) responding: Option<u64>,
    /// The same with those that may only be restarting.
    pub(super) expected: Option<u64>,
    /// One is getting a snapshot, or the entries that have come meanwhile.
    pub(super) is_catching_up: bool,
    /// Or it has done so lately.
    pub(super) had_snapshot: bool,
}

/// A step of upkeep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Upkeep {
    Checkpoint,
    /// Closes the newest segment of the log: only closed ones can be deleted.
    RollLog,
    /// As far as the store has the entries.
    PurgeLog {
        upto: u64,
    },
    RemoveIncoming,
    /// Rewrites the segments that have had deleted rows for this long.
    Sweep {
        age: Duration,
    },
    /// A snapshot keeps what was deleted after it on disk. One that is being read may grow older.
    DropSnapshots {
        age_max: Duration,
        bytes_max: u64,
    },
    /// Removes the damaged stores that were set aside this long ago.
    RemoveSetAside {
        age: Duration,
        why: &'static str,
    },
    /// Rewrites the segments that are worth it.
    Reclaim {
        spare_bytes: u64,
        is_urgent: bool,
    },
}

/// What to do next, in this order.
pub(super) fn plan(disk: &Usage, ages: &Ages, followers: &Followers) -> Vec<Upkeep> {
    let is_low = disk.room.headroom != Headroom::Plenty;
    // For this long, a checkpoint and the newest segment of the log may hold on to what was deleted.
    let delay_max = if ages.shortage >= SQUEEZE_AFTER { SQUEEZE_AFTER.min(ages.bound / 8) } else { ages.bound / 8 };
    let is_due = |unstored: Unstored| {
        unstored.logged_bytes.max(unstored.freed_bytes) >= disk.limits.bytes
            || unstored.rows >= disk.limits.rows
            || unstored.bytes >= disk.room.free / FREE_SPACE_DIVISOR
            || (unstored.freed_bytes > 0 && is_low)
            || ages.checkpoint >= disk.limits.interval.min(delay_max)
    };
    let (age, why) = if is_low {
        (Duration::ZERO, "the disk is nearly full")
    } else {
        (ages.bound / 4 * 3, "it may hold deleted messages (--erase-within)")
    };
    let bytes_max = if is_low { disk.store_bytes + disk.store_bytes / 4 } else { u64::MAX };
    // Nodes that keep joining would hand it on from one snapshot to the next, until the disk is full.
    let holds_much = is_low && disk.held_bytes > disk.room.spare.max(disk.store_bytes / 4);
    let age_max = if holds_much { SNAPSHOT_AGE_MIN } else { SNAPSHOT_AGE_MIN.max(ages.bound / 4) };
    let steps = [
        disk.unstored.is_some_and(is_due).then_some(Upkeep::Checkpoint),
        (ages.newest_log_segment > delay_max).then_some(Upkeep::RollLog),
        purged_for_space(disk, followers).max(purged_for_age(ages, followers)).map(|upto| Upkeep::PurgeLog { upto }),
        (ages.incoming >= ages.bound / 4).then_some(Upkeep::RemoveIncoming),
        Some(Upkeep::DropSnapshots { age_max, bytes_max }),
        Some(Upkeep::RemoveSetAside { age, why }),
        Some(Upkeep::Reclaim { spare_bytes: disk.room.spare, is_urgent: is_low }),
        (ages.unswept > ages.bound / 2).then_some(Upkeep::Sweep { age: ages.bound / 2 }),
    ];
    steps.into_iter().flatten().collect()
}

fn purged_for_space(disk: &Usage, followers: &Followers) -> Option<u64> {
    let is_smaller_than_snapshot = disk.log_bytes < disk.store_bytes;
    let (upto, waits) = match disk.room.headroom {
        // Otherwise a follower that needs a large snapshot would need the next one when it is done.
        Headroom::Plenty => (disk.before_kept, is_smaller_than_snapshot || followers.is_catching_up),
        Headroom::Low => (disk.before_newest, is_smaller_than_snapshot),
        Headroom::None => (disk.before_newest, false),
    };
    if waits { upto.min(followers.expected) } else { upto }
}

fn purged_for_age(ages: &Ages, followers: &Followers) -> Option<u64> {
    if followers.had_snapshot { ages.last_old_entry.min(followers.responding) } else { ages.last_old_entry }
}

#[cfg(test)]
mod tests {
    use super::Upkeep::{Checkpoint, DropSnapshots, PurgeLog, Reclaim, RemoveIncoming, RemoveSetAside, RollLog, Sweep};
    use super::*;

    const MIB: u64 = 1 << 20;

    #[derive(Default)]
    struct Case {
        disk: Usage,
        ages: Ages,
        followers: Followers,
    }

    type Given = fn(&mut Case);

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// For a store of 100 MiB and a bound of 800 s, with a follower that has entry 5, and a silent one that has entry 3.
    fn plan_for(given: &[Given]) -> Vec<Upkeep> {
        let mut case = Case::default();
        (case.disk.store_bytes, case.disk.log_bytes, case.ages.bound) = (100 * MIB, 200 * MIB, seconds(800));
        (case.followers.responding, case.followers.expected) = (Some(5), Some(3));
        for given in given {
            given(&mut case);
        }
        plan(&case.disk, &case.ages, &case.followers)
    }

    fn is_routine(step: &Upkeep) -> bool {
        matches!(step, DropSnapshots { .. } | RemoveSetAside { .. } | Reclaim { .. })
    }

    fn unstored(case: &mut Case) -> &mut Unstored {
        case.disk.unstored.get_or_insert_default()
    }

    const CHANGED: Given = |case| unstored(case).bytes = MIB;
    const DELETED: Given = |case| unstored(case).freed_bytes = 1;
    const LOW: Given = |case| case.disk.room = Room { free: 12 * MIB, spare: 3 * MIB, headroom: Headroom::Low };
    const FULL: Given = |case| case.disk.room = Room { free: 8 * MIB, spare: 0, headroom: Headroom::None };
    const FOR_LONG: Given = |case| case.ages.shortage = seconds(2);
    const LATELY: Given = |case| (case.ages.checkpoint, case.ages.newest_log_segment) = (seconds(3), seconds(3));
    const LONG_LOG: Given = |case| (case.disk.before_kept, case.disk.before_newest) = (Some(10), Some(40));
    const LARGE_STORE: Given = |case| case.disk.store_bytes = 900 * MIB;
    const OLD_LOG: Given = |case| case.ages.last_old_entry = Some(20);
    const SNAPSHOT: Given = |case| (case.followers.is_catching_up, case.followers.had_snapshot) = (true, true);

    #[test]
    fn space_decides_when_files_go_and_age_bounds_it() {
        let cases: &[(&str, &[Given], &[Upkeep])] = &[
            ("small changes wait", &[CHANGED, DELETED, LATELY], &[]),
            ("an idle node takes no checkpoint", &[|case| case.ages.checkpoint = seconds(900)], &[]),
            ("the interval", &[CHANGED, |case| case.ages.checkpoint = seconds(60)], &[Checkpoint]),
            ("the log has grown", &[|case| unstored(case).logged_bytes = 16 * MIB], &[Checkpoint]),
            ("much is deleted", &[|case| unstored(case).freed_bytes = 16 * MIB], &[Checkpoint]),
            ("many rows", &[|case| unstored(case).rows = case.disk.limits.rows], &[Checkpoint]),
            ("space is low", &[LOW, CHANGED, LATELY], &[]),
            ("any deletion frees some", &[LOW, DELETED], &[Checkpoint]),
            ("it would soon not fit", &[LOW, |case| unstored(case).bytes = 3 * MIB], &[Checkpoint]),
            ("publishes are refused for a moment", &[FULL, CHANGED, LATELY], &[]),
            ("or for long", &[FULL, FOR_LONG, CHANGED, LATELY], &[Checkpoint, RollLog]),
            ("a short bound", &[CHANGED, LATELY, |case| case.ages.bound = seconds(16)], &[Checkpoint, RollLog]),
            ("the log keeps some segments", &[LONG_LOG], &[PurgeLog { upto: 10 }]),
            ("more is cheaper than a snapshot", &[LONG_LOG, LARGE_STORE], &[PurgeLog { upto: 3 }]),
            ("a follower has nothing", &[LONG_LOG, LARGE_STORE, |case| case.followers.expected = None], &[]),
            ("one snapshot is enough", &[LONG_LOG, SNAPSHOT], &[PurgeLog { upto: 3 }]),
            ("unless space is low", &[LONG_LOG, SNAPSHOT, LOW], &[PurgeLog { upto: 40 }]),
            ("a short log still waits", &[LONG_LOG, LARGE_STORE, LOW], &[PurgeLog { upto: 3 }]),
            ("but not at the watermark", &[LONG_LOG, LARGE_STORE, SNAPSHOT, FULL], &[PurgeLog { upto: 40 }]),
            ("old entries wait for nobody", &[LONG_LOG, LARGE_STORE, OLD_LOG], &[PurgeLog { upto: 20 }]),
            ("but for who responds after a snapshot", &[LONG_LOG, OLD_LOG, SNAPSHOT], &[PurgeLog { upto: 5 }]),
            ("space goes further than age", &[LONG_LOG, OLD_LOG, LOW], &[PurgeLog { upto: 40 }]),
            ("a recent deletion", &[|case| case.ages.unswept = seconds(400)], &[]),
            ("an old one", &[|case| case.ages.unswept = seconds(401)], &[Sweep { age: seconds(400) }]),
            ("an old transfer", &[|case| case.ages.incoming = seconds(200)], &[RemoveIncoming]),
        ];
        for (name, given, expected) in cases {
            let steps: Vec<_> = plan_for(given).into_iter().filter(|step| !is_routine(step)).collect();
            assert_eq!(steps, *expected, "{name}");
        }
    }

    #[test]
    fn what_is_only_useful_stays_while_there_is_plenty_of_room() {
        let age_max = seconds(200);
        let with_plenty = [
            DropSnapshots { age_max, bytes_max: u64::MAX },
            RemoveSetAside { age: seconds(600), why: "it may hold deleted messages (--erase-within)" },
            Reclaim { spare_bytes: u64::MAX, is_urgent: false },
        ];
        assert_eq!(plan_for(&[]), with_plenty);
        let without = [
            DropSnapshots { age_max, bytes_max: 125 * MIB },
            RemoveSetAside { age: Duration::ZERO, why: "the disk is nearly full" },
            Reclaim { spare_bytes: 3 * MIB, is_urgent: true },
        ];
        assert_eq!(plan_for(&[LOW]), without);
    }

    #[test]
    fn a_snapshot_goes_soon_if_it_holds_much_of_a_low_disk() {
        const HELD: Given = |case| case.disk.held_bytes = 26 * MIB;
        let goes_soon = |given| matches!(plan_for(given)[0], DropSnapshots { age_max: SNAPSHOT_AGE_MIN, .. });
        assert!(goes_soon(&[LOW, HELD]));
        assert!(!goes_soon(&[HELD]));
        assert!(!goes_soon(&[LOW, HELD, LARGE_STORE]));
        assert!(!goes_soon(&[LOW, HELD, |case| case.disk.room.spare = 26 * MIB]));
    }
}
