//! What only the crate can call: reclaiming, scrubs, virtual exports, and the migration. `tests/durability` has the
//! rest.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::time::Instant;

use super::segment::SEGMENT_BYTES_MAX;
use super::*;
use crate::fuzz::{Target, tmpfs_dir};

const PLENTY: u64 = u64::MAX / 2;

pub(super) fn key(topic: u64, position: u64) -> Vec<u8> {
    [&[3][..], &topic.to_be_bytes(), &position.to_be_bytes()].concat()
}

pub(super) fn put(topic: u64, position: u64, bytes: usize) -> Change {
    Change::Put { key: key(topic, position), value: vec![(topic + position).to_le_bytes()[0]; bytes] }
}

pub(super) fn delete_topic(topic: u64) -> Change {
    Change::DeleteRange { keys: key(topic, 0)..=key(topic, u64::MAX), keep_last: false }
}

pub(super) fn rows(store: &Store) -> BTreeMap<Vec<u8>, Vec<u8>> {
    store.all().collect::<Result<_, _>>().expect("intact rows")
}

pub(super) fn files(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> =
        fs::read_dir(dir.join("segments")).expect("reads").map(|it| it.expect("reads").path()).collect();
    files.sort();
    files
}

fn disk_bytes(dir: &Path) -> u64 {
    files(dir).iter().map(|file| file.metadata().expect("exists").len()).sum()
}

/// Four topics with 16 MiB each, mixed in every segment.
fn mixed_store(dir: &Path) -> Store {
    let store = Store::open(dir).expect("opens");
    store.commit((0..256).map(|position| put(position % 4, position, 256 * 1024))).expect("commits");
    store
}

pub(super) fn flip_a_bit(file: &Path, at: impl FnOnce(usize) -> usize) {
    let mut bytes = fs::read(file).expect("reads");
    let at = at(bytes.len());
    bytes[at] ^= 1;
    fs::write(file, bytes).expect("writes");
}

pub(super) fn scrub_all(store: &Store) {
    let mut after = 0;
    while let Some(step) = store.scrub(after).expect("no I/O error") {
        after = step.segment;
    }
}

#[test]
fn empty_segments_are_deleted_and_sparse_ones_are_rewritten_in_bounded_steps() {
    let dir = tmpfs_dir();
    let store = mixed_store(dir.path());
    assert!(!store.reclaim(PLENTY, PLENTY).expect("works"), "nothing is dead");
    store.commit([1, 2, 3].map(delete_topic)).expect("commits");
    let expected = rows(&store);
    assert!(!store.reclaim(1024 * 1024, PLENTY).expect("works"), "there is no room");

    let before = files(dir.path());
    assert!(store.reclaim(10 * 1024 * 1024, PLENTY).expect("works"));
    assert_eq!(files(dir.path()).iter().filter(|file| !before.contains(file)).count(), 1);
    assert_eq!(files(dir.path()).len(), before.len(), "one segment fits into half of the room");
    while store.reclaim(PLENTY, PLENTY).expect("works") {}
    assert!(disk_bytes(dir.path()) < 20 * 1024 * 1024 + SEGMENT_BYTES_MAX);
    drop(store);

    let store = Store::open(dir.path()).expect("opens");
    assert!(rows(&store) == expected);
    store.commit([delete_topic(0)]).expect("commits");
    assert_eq!(disk_bytes(dir.path()), 0);
}

#[test]
fn the_small_segments_of_a_quiet_node_are_merged() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    for position in 0..200 {
        store.commit([put(1, position, 100)]).expect("commits");
        store.reclaim(PLENTY, PLENTY).expect("works");
        assert!(files(dir.path()).len() <= 32);
    }
    assert_eq!(rows(&store).len(), 200);
}

#[test]
fn small_segments_of_metadata_rows_are_merged_once_there_are_more_than_32() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    for count in 1..=33 {
        store.commit([put_metadata(count, 100)]).expect("commits");
        assert_eq!(store.reclaim(PLENTY, PLENTY).expect("works"), count == 33, "{count} segments");
    }
    assert!(files(dir.path()).len() < 2 * 32 && rows(&store).len() == 33);
}

#[test]
fn a_lazy_export_matches_a_file_export_despite_later_commits_and_frees_its_files_on_drop() {
    let dir = tmpfs_dir();
    let store = Store::open(&dir.path().join("state")).expect("opens");
    let others = [1, 3, 9].map(|key| Change::Put { key: vec![key], value: vec![key; 300_000] });
    store.commit((0..40).map(|position| put(position % 3, position, 50_000)).chain(others)).expect("commits");
    let file = fs::read(store.export(&dir.path().join("file")).expect("exports").file).expect("reads");

    let export = store.freeze().and_then(|rows| rows.export_lazily()).expect("exports");
    store.commit([0, 1, 2].map(delete_topic)).expect("commits");
    assert_eq!(export.bytes(), file.len() as u64);
    for offset in [0, 5, 12, 13, 400_000, file.len() - 60, file.len() - 1, file.len()] {
        let read = export.read(offset as u64, 1_000).expect("reads");
        assert!(file[offset..].starts_with(&read) && read.len() >= 1_000.min(file.len() - offset), "at {offset}");
    }
    assert!(export.read(u64::MAX, 1).expect("reads").is_empty());
    assert_ne!(disk_bytes(&dir.path().join("state")), 0);
    drop(export);
    assert_eq!(disk_bytes(&dir.path().join("state")), 0);
}

#[test]
fn a_lazy_export_of_many_small_rows_matches_a_file_export() {
    let dir = tmpfs_dir();
    let store = Store::open(&dir.path().join("state")).expect("opens");
    store.commit((0..6_000).map(|position| put(1, position, 40))).expect("commits");
    let file = fs::read(store.export(&dir.path().join("file")).expect("exports").file).expect("reads");

    let export = store.freeze().and_then(|rows| rows.export_lazily()).expect("exports");
    let lazy = dir.path().join("lazy");
    export.write_to(&mut File::create(&lazy).expect("creates")).expect("writes");
    assert!(fs::read(lazy).expect("reads") == file);
}

#[test]
fn a_scrub_finds_a_corrupt_row_and_reading_it_fails_until_it_is_rewritten() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    store.commit((1..=3).map(|position| put(1, position, 1_000))).expect("commits");
    let (expected, file) = (rows(&store), files(dir.path()).remove(0));
    flip_a_bit(&file, |_| 1_500);
    assert!(store.damage().is_none());
    scrub_all(&store);
    let damaged: Vec<_> = store.damaged_rows(9).iter().map(|row| (row.key.to_vec(), row.next.map(Vec::from))).collect();
    assert_eq!(damaged, [(key(1, 2), Some(key(1, 3)))]);
    assert!(matches!(store.get(&key(1, 2)), Err(StoreError::Damaged { .. })));
    assert!(store.all().any(|row| row.is_err()) && store.export(&dir.path().join("export")).is_err());
    assert!(!store.reclaim(PLENTY, PLENTY).expect("works"), "the row must be repaired first");

    store.commit([put(1, 2, 1_000)]).expect("commits");
    assert!(store.damage().is_none());
    assert!(store.reclaim(PLENTY, PLENTY).expect("works") && !file.exists());
    assert_eq!(rows(&store), expected);
}

#[test]
fn a_damaged_segment_table_of_contents_is_rewritten_from_memory() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    store.commit((1..=3).map(|position| put(1, position, 1_000))).expect("commits");
    let expected = rows(&store);
    (1..3).for_each(|back| flip_a_bit(&files(dir.path())[0], |len| len - back));
    scrub_all(&store);
    assert!(store.reclaim(PLENTY, PLENTY).expect("works"));
    drop(store);
    assert_eq!(rows(&Store::open(dir.path()).expect("opens")), expected);
}

#[test]
fn any_single_bit_flip_in_a_segment_table_of_contents_is_corrected_on_open() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    store.commit((1..=2).map(|position| put(1, position, 10))).expect("commits");
    let (file, manifest) = (files(dir.path()).remove(0), store.segments().manifest());
    let intact = fs::read(&file).expect("reads");
    let manifest = manifest.into_iter().map(|(number, record)| (number, record.expect("a record"))).collect();
    for bit in 8 * 2 * 14..8 * intact.len() {
        let mut bytes = intact.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(&file, bytes).expect("writes");
        let segments = Segments::open(&store.inner.directory, &manifest).expect("opens");
        assert!(segments.index.all().eq(store.segments().index.all()), "bit {bit}");
        assert!(segments.all().all(|usage| usage.segment.damage().in_table), "it is to be rewritten");
    }
}

#[test]
fn compaction_reclaims_more_dead_bytes_as_free_disk_space_shrinks() {
    let dir = tmpfs_dir();
    let store = mixed_store(dir.path());
    store.commit([delete_topic(0)]).expect("commits");
    let dead_after = |spare: u64| {
        while store.reclaim(PLENTY, spare).expect("works") {}
        store.dead_bytes().reclaimable >> 20
    };
    assert_eq!([PLENTY, 20 << 20, 0].map(dead_after), [16, 8, 0]);
}

#[test]
fn a_sweep_rewrites_only_segments_whose_deleted_rows_are_old_enough() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    for topic in [0, 2, 4] {
        store.commit([put(topic, 1, 100), put(topic + 1, 2, 100)]).expect("commits");
    }
    let sweep = |before| while store.sweep(before, PLENTY).expect("works").is_some() {};
    let written = files(dir.path());
    sweep(Instant::now());
    assert_eq!((files(dir.path()), store.unswept_since()), (written.clone(), None));

    store.commit([delete_topic(0)]).expect("commits");
    let between = Instant::now();
    store.commit([delete_topic(2)]).expect("commits");
    let expected = rows(&store);
    sweep(between);
    assert_eq!(written.iter().map(|file| file.exists()).collect::<Vec<_>>(), [false, true, true]);
    assert!(store.unswept_since() > Some(between) && rows(&store) == expected);
}

pub(super) fn metadata_key(number: u64) -> Vec<u8> {
    [&[2][..], &number.to_be_bytes()].concat()
}

pub(super) fn put_metadata(number: u64, bytes: usize) -> Change {
    Change::Put { key: metadata_key(number), value: vec![number.to_le_bytes()[0]; bytes] }
}

/// Ten metadata rows of 100 bytes. Also returns the two files of their segment.
fn numbered_store(dir: &Path) -> (Store, [PathBuf; 2]) {
    let store = Store::open(dir).expect("opens");
    store.commit((0..10).map(|number| put_metadata(number, 96))).expect("commits");
    (store, files(dir).try_into().expect("two files"))
}

const DAMAGES: [fn(&Path); 5] = [
    |file| fs::remove_file(file).expect("removes"),
    |file| fs::write(file, "").expect("writes"),
    |file| fs::write(file, vec![0; fs::read(file).expect("reads").len()]).expect("writes"),
    |file| (50..60).for_each(|at| flip_a_bit(file, |_| at)),
    |file| (1..9).for_each(|back| flip_a_bit(file, |len| len - back)),
];

#[test]
fn damage_to_one_file_of_metadata_rows_loses_nothing_and_is_repaired() {
    for (damage, damaged) in DAMAGES.into_iter().flat_map(|damage| [(damage, 0), (damage, 1)]) {
        let dir = tmpfs_dir();
        let (store, pair) = numbered_store(dir.path());
        let expected = rows(&store);
        drop(store);
        damage(&pair[damaged]);
        let store = Store::open(dir.path()).expect("opens");
        assert_eq!(rows(&store), expected);
        scrub_all(&store);
        assert!(store.damage().is_none() && store.reclaim(PLENTY, PLENTY).expect("works"));
        let new: Vec<_> = files(dir.path()).iter().map(|file| fs::read(file).expect("reads")).collect();
        assert!(matches!(new.as_slice(), [file, copy] if file == copy) && !pair[1 - damaged].exists());
        assert_eq!(rows(&store), expected);
    }
}

#[test]
fn a_metadata_row_is_lost_only_if_both_copies_have_more_than_one_damaged_bit() {
    let dir = tmpfs_dir();
    let (store, pair) = numbered_store(dir.path());
    let expected = rows(&store);
    pair.iter().for_each(|file| flip_a_bit(file, |_| 350));
    assert_eq!(rows(&store), expected);
    pair.iter().for_each(|file| flip_a_bit(file, |_| 360));
    store.scrub_metadata(PLENTY).expect("works");
    assert_eq!(store.damaged_metadata_rows(9), [metadata_key(3)]);
    assert!(store.damaged_rows(9).is_empty() && store.get(&metadata_key(4)).is_ok());
    store.commit([put_metadata(3, 96)]).expect("it needs no old row");
    assert!(store.damage().is_none() && rows(&store) == expected);
}

#[test]
fn a_damaged_metadata_row_is_not_reported_as_corrupt_once_a_copy_is_readable_again() {
    let dir = tmpfs_dir();
    let (store, pair) = numbered_store(dir.path());
    let flip_two_bits = |file: &PathBuf| [350, 360].into_iter().for_each(|at| flip_a_bit(file, |_| at));
    pair.iter().for_each(flip_two_bits);
    assert!(matches!(store.get(&metadata_key(3)), Err(StoreError::Damaged { .. })));
    assert_eq!(store.corrupt_values(&metadata_key(3)).len(), 2);

    // A salvage discards a row for good if it gets corrupt values.
    flip_two_bits(&pair[1]);
    assert!(store.corrupt_values(&metadata_key(3)).is_empty());
}

#[test]
fn a_scrub_of_metadata_rows_begins_with_the_newest_segment_and_stops_at_its_budget() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    for number in [1, 2] {
        store.commit([put_metadata(number, 96)]).expect("commits");
    }
    files(dir.path()).iter().for_each(|file| DAMAGES[3](file));

    store.scrub_metadata(1).expect("works");
    assert_eq!(store.damaged_metadata_rows(9), [metadata_key(2)]);
    store.scrub_metadata(PLENTY).expect("works");
    assert_eq!(store.damaged_metadata_rows(9), [1, 2].map(metadata_key));
}

#[test]
fn a_missing_or_empty_directory_has_no_store_to_salvage_and_is_not_damaged() {
    let dir = tmpfs_dir();
    for path in [dir.path().to_owned(), dir.path().join("missing")] {
        assert!(Store::open_for_salvage(&path).expect("it is not damaged").is_none());
    }
    assert_eq!(fs::read_dir(dir.path()).expect("reads").count(), 0);
}

#[test]
fn a_store_without_its_directory_of_segments_is_refused_until_that_is_back() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    store.commit([put(0, 1, 100)]).expect("commits");
    let expected = rows(&store);
    drop(store);

    let [segments, elsewhere] = ["segments", "elsewhere"].map(|name| dir.path().join(name));
    fs::rename(&segments, &elsewhere).expect("renames");
    assert!(matches!(Store::open_with_check(dir.path(), |_| Ok(())), Err(StoreError::Damaged { .. })));
    assert!(!segments.exists());
    fs::rename(&elsewhere, &segments).expect("renames");
    assert_eq!(rows(&Store::open(dir.path()).expect("opens")), expected);
}

#[test]
fn a_store_without_both_files_of_metadata_rows_is_refused_until_one_is_back() {
    let dir = tmpfs_dir();
    let (store, pair) = numbered_store(dir.path());
    let (expected, intact) = (rows(&store), fs::read(&pair[0]).expect("reads"));
    drop(store);
    pair.iter().for_each(|file| fs::remove_file(file).expect("removes"));
    assert!(matches!(Store::open_with_check(dir.path(), |_| Ok(())), Err(StoreError::Damaged { .. })));
    fs::write(&pair[0], intact).expect("writes");
    assert_eq!(rows(&Store::open(dir.path()).expect("opens")), expected);
}

#[test]
fn replaced_and_deleted_rows_stay_gone_if_their_old_segment_files_reappear() {
    let dir = tmpfs_dir();
    let (store, pair) = numbered_store(dir.path());
    let old = fs::read(&pair[0]).expect("reads");
    store.commit([put_metadata(1, 5), Change::Delete { key: metadata_key(2) }]).expect("commits");
    while store.sweep(Instant::now(), PLENTY).expect("works").is_some() {}
    let expected = rows(&store);
    drop(store);
    pair.iter().for_each(|file| File::create_new(file).and_then(|mut file| file.write_all(&old)).expect("it was gone"));
    assert_eq!(rows(&Store::open(dir.path()).expect("opens")), expected);
    assert!(expected.len() == 9 && pair.iter().all(|file| !file.exists()));
}

#[test]
fn damage_to_one_file_of_the_database_loses_nothing() {
    for (damage, name) in DAMAGES.into_iter().flat_map(|damage| [(damage, "db"), (damage, "copy")]) {
        let dir = tmpfs_dir();
        let (store, _) = numbered_store(dir.path());
        store.commit((0..10).map(|number| put_metadata(number, 7))).expect("commits");
        store.commit([Change::Put { key: vec![1], value: vec![1; 100] }]).expect("commits");
        let expected = rows(&store);
        drop(store);
        damage(&dir.path().join("state-1").join(name));
        assert_eq!(rows(&Store::open(dir.path()).expect("opens")), expected);
        // That start has written both anew.
        let database = ["state-1", "state-2"].map(|name| dir.path().join(name)).into_iter().find(|dir| dir.exists());
        damage(&database.expect("it has one").join(if name == "db" { "copy" } else { "db" }));
        assert_eq!(rows(&Store::open(dir.path()).expect("opens")), expected);
    }
}

#[test]
fn renewing_the_database_keeps_all_rows_after_its_directory_is_deleted_while_open() {
    let dir = tmpfs_dir();
    let (store, _) = numbered_store(dir.path());
    fs::remove_dir_all(dir.path().join("state-1")).expect("removes");
    store.commit([Change::Put { key: vec![1], value: vec![1] }]).expect("commits");
    let expected = rows(&store);
    store.renew_database().expect("works");
    drop(store);
    assert_eq!(rows(&Store::open(dir.path()).expect("opens")), expected);
}

#[test]
fn an_unlisted_segment_file_is_kept_while_a_listed_segment_is_missing() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    store.commit([put(0, 1, 100)]).expect("commits");
    drop(store);
    let leftover = dir.path().join("segments/0000000000000009.rows");
    fs::remove_file(&files(dir.path())[0]).and_then(|()| fs::write(&leftover, [3; 200])).expect("writes");

    assert!(matches!(Store::open(dir.path()), Err(StoreError::Damaged { .. })));
    let store = Store::open_with_check(dir.path(), |_| Ok::<_, StoreError>(())).expect("opens");
    assert!(store.unreadable_segment_error().is_some() && leftover.exists());
    store.forget_unreadable().expect("commits");
    assert!(store.damage().is_none() && files(dir.path()).is_empty());
}

#[test]
fn opening_verifies_the_newest_segments_and_only_the_tables_of_older_ones() {
    let dir = tmpfs_dir();
    let store = mixed_store(dir.path());
    store.commit((256..320).map(|position| put(0, position, 256 * 1024))).expect("commits");
    drop(store);
    let all = files(dir.path());
    let is_noticed = |file: &Path, at: fn(usize) -> usize| {
        flip_a_bit(file, at);
        let opened = Store::open(dir.path()).map(drop);
        flip_a_bit(file, at);
        matches!(opened, Err(StoreError::Damaged { .. }))
    };
    assert!(is_noticed(all.last().expect("five"), |_| 100));
    assert!(!is_noticed(&all[0], |_| 100), "the time to open doesn't grow with the payloads");
    fs::remove_file(&all[0]).expect("removes");
    assert!(matches!(Store::open(dir.path()), Err(StoreError::Damaged { .. })));
}

/// Another version of the program could write a table whose last entries this one can't decode.
#[test]
fn a_segment_whose_table_omits_a_row_is_unreadable_even_if_the_checksum_matches() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    store.commit((1..=2).map(|position| put(1, position, 10))).expect("commits");
    let intact = fs::read(&files(dir.path())[0]).expect("reads");
    let number = store.segments().manifest()[0].0;
    let (rows, table) = intact.split_at(2 * 14);

    let unreadable_segments = |table: &[u8]| {
        let record = postcard::to_vec(&(rows.len(), table.len(), crc32c::crc32c(table), [0_u8].as_slice()));
        let manifest = [(number, record.expect("encodes").into())].into();
        Segments::open(&store.inner.directory, &manifest).expect("opens").unreadable.len()
    };
    assert_eq!([table, &table[..table.len() - 1]].map(unreadable_segments), [0, 1]);
}

/// Tables and records have checksums, but those are no proof against another version of the program.
#[test]
fn fuzz_tables_of_segments() {
    let dir = tmpfs_dir();
    let store = Store::open(dir.path()).expect("opens");
    store.commit((0..9).map(|position| put(position % 2, position, 10))).expect("commits");
    let (file, directory) = (files(dir.path()).remove(0), Arc::clone(&store.inner.directory));
    let intact = fs::read(&file).expect("reads");
    let number = store.segments().manifest()[0].0;
    let (rows, table) = intact.split_at(9 * 14);
    Target { iterations_divisor: 10, ..Target::new("tables of segments", vec![table.to_vec()]) }.run(|table| {
        fs::write(&file, [rows, table].concat()).expect("writes");
        let record = postcard::to_vec(&(rows.len(), table.len(), crc32c::crc32c(table), [2_u8].as_slice()));
        if let Ok(segments) = Segments::open(&directory, &[(number, record.expect("encodes").into())].into()) {
            let _ = segments.verify_newest();
        }
    });
}

#[test]
fn the_database_is_compacted_into_a_new_one_only_after_its_file_has_grown() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let store = Store::open(dir.path()).expect("opens");
    let put = |key: u8, bytes: usize| Change::Put { key: vec![b'k', key], value: vec![key; bytes] };
    for _ in 0..50 {
        store.commit([put(0, 1_000)]).expect("commits");
    }
    assert!(dir.path().join("state-1").exists());

    store.commit((0..50).map(|key| put(key, 100_000))).expect("commits");
    store.commit([put(0, 1)]).expect("commits");
    store.commit([put(0, 2)]).expect("commits");
    assert!(!dir.path().join("state-1").exists() && dir.path().join("state-2").exists());
}
