//! Power cuts during a commit, simulated on sled's file, and other damage to it.
//!
//! After a power cut, the file has everything up to the last sync, and any part of later writes, since the disk may reorder
//! them. Only truncation comes last, because the file system's journal writes everything else first.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use fastrand::Rng;
use repl::testing::{Store, StoreError};

use super::files::{self, DB, read_when_stable};
use super::generations::{self, varied_changes};
use crate::directory_in_memory;

/// The unit in which sled writes and reuses its file.
const SEGMENT_BYTES: usize = 512 * 1024;

const PAGE_BYTES: usize = 4096;

/// The results of opening stores after a crash.
#[derive(Debug, Default)]
struct Outcomes {
    /// Number of stores, by how many generations (numbered commits) they were behind the newest.
    behind: BTreeMap<u64, u32>,
    damaged: BTreeMap<String, u32>,
}

impl Outcomes {
    /// Opens a copy of the store with `db` as its file. It must have a complete generation and accept further commits, or
    /// report damage.
    fn open(&mut self, dir: &Path, db: &[u8], newest: u64, what: &str) {
        let crashed = directory_in_memory();
        files::copy(dir, crashed.path());
        files::copy(&earlier_segments(dir), &crashed.path().join("segments"));
        let path = crashed.path().join(files::db(dir).expect("it has a database"));
        // It would hide what sled does.
        fs::remove_file(path.with_file_name("copy")).expect("removes");
        fs::write(path, db).expect("writes");
        let store = match Store::open(crashed.path()) {
            Ok(store) => store,
            Err(StoreError::Damaged { what: cause, .. }) => {
                *self.damaged.entry(format!("{what}: {cause}")).or_default() += 1;
                return;
            }
            Err(error) => unreachable!("{what}: {error}"),
        };
        let found = generations::verify(&store, varied_changes).expect(what);
        let behind = newest.checked_sub(found).expect("not newer than the last commit");
        *self.behind.entry(behind).or_default() += 1;
        generations::commit_up_to(&store, found + 2, varied_changes);
        drop(store);
        let store = Store::open(crashed.path()).expect(what);
        assert_eq!(generations::verify(&store, varied_changes), Ok(found + 2), "{what}");
    }
}

/// A copy of the segments from before the last commit, which deletes those that it has emptied only after its syncs.
fn earlier_segments(dir: &Path) -> PathBuf {
    dir.join("earlier")
}

/// Commits one generation after the other, and reopens the store now and then. Calls `crash` with the generation, and sled's file
/// before and after the one sync of its commit.
fn for_each_sync(dir: &Path, generations: u64, mut crash: impl FnMut(u64, &[u8], &[u8])) {
    let syncs = Arc::new(AtomicU32::new(0));
    let open = || {
        let syncs = Arc::clone(&syncs);
        Store::open_with_sync_hook(dir, move || _ = syncs.fetch_add(1, Ordering::Relaxed)).expect("opens")
    };
    let (mut store, db) = (open(), || dir.join(files::db(dir).expect("it has a database")));
    for generation in 1..=generations {
        let _ = fs::remove_dir_all(earlier_segments(dir));
        files::copy(&dir.join("segments"), &earlier_segments(dir));
        // A new database comes by a rename, before the commit.
        assert!(store.reserve(1).expect("reserves"));
        let (path, before) = (db(), read_when_stable(&db()));
        syncs.store(0, Ordering::Relaxed);
        store.commit(varied_changes(generation)).expect("commits");
        if path == db() {
            assert_eq!(syncs.load(Ordering::Relaxed), 1);
            crash(generation, &before, &read_when_stable(&path));
        }
        if generation.is_multiple_of(13) {
            drop(store);
            store = open();
        }
    }
}

/// A random mix of an old and a new file. Beyond the end of the old one, missing parts are zeros.
fn partly_written(rng: &mut Rng, before: &[u8], after: &[u8]) -> Vec<u8> {
    let mut db = before.to_vec();
    if after.len() < before.len() {
        db.truncate(after.len() / SEGMENT_BYTES * SEGMENT_BYTES);
    }
    // The new length of the file may or may not have reached the disk.
    if rng.bool() {
        db.resize(db.len().max(after.len()), 0);
    }
    let segments = db.chunks_mut(SEGMENT_BYTES).zip(after.chunks(SEGMENT_BYTES));
    for (segment, new) in segments {
        let pages = segment.len().min(new.len()).div_ceil(PAGE_BYTES);
        let pivot = rng.usize(0..=pages);
        let density = *rng.choice(&[0.02, 0.5, 0.98]).expect("not empty");
        let shape = rng.u8(0..7);
        for (number, (page, new)) in segment.chunks_mut(PAGE_BYTES).zip(new.chunks(PAGE_BYTES)).enumerate() {
            let is_new = match shape {
                0 => false,
                1 => true,
                2 => number == 0,
                3 => number < pivot,
                4 => number >= pivot,
                5 => number != pivot,
                _ => rng.f64() < density,
            };
            if is_new {
                page.iter_mut().zip(new).for_each(|(byte, new)| *byte = *new);
            }
        }
    }
    db
}

#[test]
#[ignore = "slow"]
fn a_power_cut_during_a_commit_leaves_that_commit_or_the_previous_one() {
    let mut found = Outcomes::default();
    let mut rng = Rng::with_seed(7);
    let dir = directory_in_memory();
    for_each_sync(dir.path(), 24, |generation, before, after| {
        found.open(dir.path(), before, generation, "nothing written");
        for _ in 0..6 {
            found.open(dir.path(), &partly_written(&mut rng, before, after), generation, "partly written");
        }
        found.open(dir.path(), after, generation, "all written");
    });
    println!("{found:?}");
    assert!(found.damaged.is_empty(), "{found:?}");
    assert_eq!(found.behind.keys().collect::<Vec<_>>(), [&0, &1], "{found:?}");
}

/// For disks that lose data they have confirmed. The store may then have an older generation; its caller detects that the log
/// doesn't reach back to it.
#[test]
#[ignore = "slow"]
fn a_damaged_store_opens_at_a_complete_commit_or_is_reported_as_damaged() {
    let mut found = Outcomes::default();
    let mut rng = Rng::with_seed(11);
    let dir = directory_in_memory();
    for_each_sync(dir.path(), 20, |generation, _, intact| {
        let at = rng.usize(..intact.len());
        let mut damaged = |what: &str, damage: &dyn Fn(&mut Vec<u8>)| {
            let mut db = intact.to_vec();
            damage(&mut db);
            found.open(dir.path(), &db, generation, what);
        };
        damaged("cut off", &|db| db.truncate(at));
        damaged("the end is blank", &|db| db.iter_mut().skip(at).for_each(|byte| *byte = 0));
        damaged("a page is blank", &|db| {
            db.iter_mut().skip(at / PAGE_BYTES * PAGE_BYTES).take(PAGE_BYTES).for_each(|byte| *byte = 0);
        });
        damaged("a bit has flipped", &|db| db.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 4));
    });
    println!("{found:?}");
    assert!(!found.damaged.is_empty(), "damage was detected: {found:?}");
}

#[test]
fn a_temporary_file_left_by_a_crash_during_open_does_not_keep_the_store_from_opening() {
    let dir = directory_in_memory();
    generations::commit_up_to(&Store::open(dir.path()).expect("opens"), 3, varied_changes);
    fs::write(dir.path().join(DB).with_file_name("snap.7FFFFFFFFFFFFFFF.generating"), "").expect("writes");
    assert_eq!(generations::verify(&Store::open(dir.path()).expect("opens"), varied_changes), Ok(3));
}

#[test]
fn a_damaged_store_can_be_moved_away_and_replaced() {
    let dir = directory_in_memory();
    let state = dir.path().join("state");
    for number in 1..=2 {
        generations::commit_up_to(&Store::open(&state).expect("opens"), 3, varied_changes);
        let db = state.join(files::db(&state).expect("it has a database"));
        fs::remove_file(&db).and_then(|()| fs::remove_file(db.with_file_name("copy"))).expect("removes");
        assert!(matches!(Store::open(&state), Err(StoreError::Damaged { .. })));
        let quarantined = Store::quarantine(&state).expect("quarantined");
        assert_eq!(quarantined, dir.path().join(format!("state-damaged-{number}")));
        assert_eq!(generations::verify(&Store::open(&state).expect("opens"), varied_changes), Ok(0));
    }
    assert_eq!(files::names(dir.path()), ["state", "state-damaged-1", "state-damaged-2"]);
}
