//! What sled must do for the rules of this module to hold, and damage to its rows.

use super::*;
use crate::fuzz::Target;

fn create(dir: &Path) -> Database {
    let database = Database::create(&dir.join("new"), FlushMode::Synced, &Contents::default()).expect("creates");
    database.install(&dir.join("db")).expect("renames")
}

fn commit(database: &mut Database, rows: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>) {
    let rows = rows.into_iter().map(|(key, value)| (key, value.map(Arc::from))).collect();
    database.commit(database.prepare(&rows, &Vec::new()).expect("fits")).expect("commits");
}

#[test]
fn shrinking_or_deleting_a_large_row_leaves_no_orphaned_fragments() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut database = create(dir.path());
    let empty = database.sled.db.len();
    for last in [None, Some(vec![2; 10]), Some(vec![2; 5_000])] {
        commit(&mut database, [(b"key".to_vec(), Some(vec![1; 50_000]))]);
        assert_eq!(database.sled.db.len(), empty + 13);

        commit(&mut database, [(b"key".to_vec(), last.clone())]);
        assert_eq!(database.sled.db.len(), empty + last.map_or(0, |value| 1 + value.len() / 4096));
    }
}

/// Writes and removes large rows in a mixed order, so that nodes split and merge.
#[test]
fn sled_keeps_everything_in_the_one_file_that_is_synced() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut database = create(dir.path());
    let key = |number: u32| {
        let mut key = vec![b'k'; layout::KEY_BYTES_MAX];
        key.splice(layout::KEY_BYTES_MAX - 4.., number.to_be_bytes());
        key
    };
    for round in 0..6_u32 {
        let rows = Arc::clone(&database.committed.rows);
        let change = |number: u32| {
            let is_removed = if round.is_multiple_of(2) { number % 5 == round % 5 } else { number % 5 != round % 5 };
            (key(number), (!is_removed || !rows.contains_key(&key(number))).then(|| vec![1; 9_000]))
        };
        commit(&mut database, (0..600).map(change));
        assert_eq!(fs::read_dir(database.sled.dir.join("blobs")).expect("reads").count(), 0);
    }
}

/// Changes sled's rows, and returns why it is refused.
fn refusal(change: impl FnOnce(&sled::Db)) -> StoreError {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut database = create(dir.path());
    commit(&mut database, b"abc".map(|key| (vec![key], Some(vec![key; 10_000]))));
    change(&database.sled.db);
    database.sled.sync_all().expect("syncs");
    drop(database);
    Reader::open(&dir.path().join("db"), None).and_then(Reader::check).expect_err("it is noticed")
}

fn damage(change: impl FnOnce(&sled::Db)) -> String {
    match refusal(change) {
        StoreError::Damaged { what, .. } => what,
        error => panic!("{error}"),
    }
}

#[test]
fn a_damaged_row_is_never_returned() {
    let changed = |key: Vec<u8>| {
        move |db: &sled::Db| {
            let mut stored = db.get(&key).expect("reads").expect("is there").to_vec();
            *stored.last_mut().expect("not empty") ^= 1;
            db.insert(&key, stored).expect("writes");
        }
    };
    let removed = |key: Vec<u8>| move |db: &sled::Db| drop(db.remove(key).expect("removes").expect("was there"));
    for what in [
        damage(changed(layout::header_key(b"b"))),
        damage(changed(layout::fragment_key(b"b", 1))),
        damage(removed(layout::fragment_key(b"b", 2))),
    ] {
        assert_eq!(what, "the row \"b\" is damaged");
    }
}

#[test]
fn missing_and_outdated_rows_are_detected_when_the_store_is_opened() {
    let what = damage(|db| drop(db.remove(layout::header_key(b"b")).expect("removes")));
    assert_eq!(what, "3 rows were committed, found 2, and their checksum is wrong");

    let what = damage(|db| {
        let old = RowHeader::new(b"b", b"an earlier value").expect("fits");
        for (key, stored) in old.encode(b"b", b"an earlier value") {
            db.insert(key, stored).expect("writes");
        }
    });
    assert_eq!(what, "3 rows were committed, found 3, and their checksum is wrong");
}

#[test]
fn a_database_with_an_unknown_format_version_is_refused() {
    let version = add_crc(VERSION_KEY, &7_u32.to_le_bytes());
    let refused = refusal(|db| drop(db.insert(layout::internal_key(VERSION_KEY), version).expect("writes")));
    assert!(matches!(refused, StoreError::Version { found: 7, known: FORMAT_VERSION, .. }));
}

#[test]
fn fuzz_copies_of_databases() {
    let copy = postcard::to_vec(&(3_u64, vec![(vec![1_u8], vec![2_u8; 9])], vec![(7_u64, vec![0_u8; 12])]));
    let copy = copy.expect("encodes");
    assert!(CommittedContents::decode(&copy).is_some());
    Target::new("copies of databases", vec![copy]).run(|input| drop(CommittedContents::decode(input)));
}
