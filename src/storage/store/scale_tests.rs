//! What keeps a store with millions of rows cheap: freezing, and reading in bulk.

use std::fs;

use proptest::prelude::*;

use super::tests::{delete_topic, files, flip_a_bit, key, metadata_key, put, put_metadata, rows, scrub_all};
use super::*;
use crate::fuzz::tmpfs_dir;

#[derive(Clone, Debug)]
enum Step {
    Commit(Vec<Change>),
    Freeze,
    Reclaim,
    Renew,
    Import,
}

fn step() -> impl Strategy<Value = Step> {
    let change = prop_oneof![
        4 => (0..400_u64, 0..9_000_usize).prop_map(|(number, bytes)| put_metadata(number, bytes)),
        2 => (0..400_u64).prop_map(|number| Change::Delete { key: metadata_key(number) }),
        1 => (0..400_u64, 0..200_u64, any::<bool>()).prop_map(|(first, more, keep_last)| {
            Change::DeleteRange { keys: metadata_key(first)..=metadata_key(first + more), keep_last }
        }),
        1 => (0..9_u8, any::<u8>()).prop_map(|(key, value)| Change::Put { key: vec![key], value: vec![value] }),
        // Topics without a row, so that nothing is trimmed.
        4 => (500..504_u64, 0..9_u64, 0..90_000_usize).prop_map(|(topic, position, bytes)| put(topic, position, bytes)),
        1 => (500..504_u64).prop_map(delete_topic),
    ];
    prop_oneof![
        6 => prop::collection::vec(change, 1..12).prop_map(Step::Commit),
        3 => Just(Step::Freeze),
        1 => Just(Step::Reclaim),
        1 => Just(Step::Renew),
        1 => Just(Step::Import),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn a_frozen_view_keeps_its_rows_whatever_happens_to_the_store(steps in prop::collection::vec(step(), 6..14)) {
        let dir = tmpfs_dir();
        let (mut store, file) = (Store::open(&dir.path().join("state"))?, dir.path().join("export"));
        store.commit((0..300).map(|number| put_metadata(number, 1_000)))?;
        let mut frozen = Vec::new();
        for step in [Step::Freeze].into_iter().chain(steps) {
            match step {
                Step::Commit(changes) => store.commit(changes)?,
                Step::Freeze => {
                    frozen.push((store.freeze()?.export()?, Vec::from_iter(rows(&store))));
                    frozen.push((store.freeze()?.export_lazily()?, Vec::from_iter(rows(&store))));
                }
                Step::Reclaim => drop(store.reclaim(u64::MAX / 2, 0)?),
                Step::Renew => store.renew_database()?,
                Step::Import => store = store.import(&store.export(&file)?.file)?,
            }
        }
        for (export, expected) in frozen {
            export.write_to(&mut fs::File::create(&file)?)?;
            prop_assert!(exported_rows(&file)?.collect::<Result<Vec<_>, _>>()? == expected);
        }
    }
}

#[test]
fn freezing_a_view_of_the_store_copies_no_rows() {
    let dir = tmpfs_dir();
    let store = Store::open(&dir.path().join("state")).expect("opens");
    let all = (0..2_000).map(|number| put_metadata(number, 80));
    store.commit(all).expect("commits");
    let freeze = allocation_counter::measure(|| drop(store.freeze().expect("freezes")));
    assert!(freeze.bytes_total < 4096, "{freeze:?}");
}

#[cfg(target_os = "linux")]
#[test]
fn small_rows_are_read_with_few_system_calls() {
    let reads = || -> u64 {
        let counters = fs::read_to_string("/proc/thread-self/io").expect("reads");
        counters.lines().find_map(|line| line.strip_prefix("syscr: ")?.parse().ok()).expect("a counter")
    };
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    // In the order of the keys, the segments take turns.
    for position in 0..3 {
        store.commit((0..2_000).map(|topic| put(topic, position, 100))).expect("commits");
    }
    let before = reads();
    assert_eq!(store.freeze().and_then(FrozenRows::export).expect("exports").verified_rows(), 6_000);
    assert_eq!(rows(&store).len(), 6_000);
    store.segments().verify_newest().expect("reads");
    scrub_all(&store);
    assert!((1..100).contains(&(reads() - before)));
}

#[test]
fn a_scrub_reports_only_the_damaged_rows_of_a_batched_read() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    store.commit((0..10).map(|topic| put(topic, 1, 96))).expect("commits");
    let file = files(dir.path()).remove(0);
    let intact = fs::read(&file).expect("reads");
    let damaged = || {
        scrub_all(&store);
        let mut keys: Vec<_> = store.damaged_rows(10).iter().map(|row| row.key.to_vec()).collect();
        keys.sort();
        keys
    };
    fs::write(&file, &intact[..850]).expect("writes");
    flip_a_bit(&file, |_| 350);
    assert_eq!(damaged(), [3, 8, 9].map(|topic| key(topic, 1)));
    fs::write(&file, intact).expect("writes");
    assert!(damaged().is_empty());
}
