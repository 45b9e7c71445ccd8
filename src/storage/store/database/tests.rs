//! What sled must do for the rules of this module to hold, and damage to its rows.

use super::*;

fn batch(database: &Database, rows: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>) -> Batch {
    Batch::of(database, rows.into_iter().collect(), Vec::new()).expect("fits")
}

#[test]
fn a_large_row_that_shrinks_or_is_deleted_leaves_no_parts() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut database = Database::create(&dir.path().join("db"), Flush::Synced).expect("creates");
    let empty = database.db.len();
    for last in [None, Some(vec![2; 10]), Some(vec![2; 5_000])] {
        database.apply(batch(&database, [(b"key".to_vec(), Some(vec![1; 50_000]))])).expect("applies");
        assert_eq!(database.db.len(), empty + 13);

        database.apply(batch(&database, [(b"key".to_vec(), last.clone())])).expect("applies");
        assert_eq!(database.get(b"key").expect("reads"), last);
        assert_eq!(database.db.len(), empty + last.map_or(0, |value| 1 + value.len() / 4096));
    }
}

/// Writes and removes large rows in a mixed order, so that nodes split and merge, and calls `check` after each batch.
fn after_each_batch(check: impl Fn(&mut Database, Resizing)) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut database = Database::create(&dir.path().join("db"), Flush::Synced).expect("creates");
    let key = |number: u32| {
        let mut key = vec![b'k'; layout::KEY_BYTES_MAX];
        key.splice(layout::KEY_BYTES_MAX - 4.., number.to_be_bytes());
        key
    };
    for round in 0..6_u32 {
        let change = |number: u32| {
            let is_removed = if round.is_multiple_of(2) { number % 5 == round % 5 } else { number % 5 != round % 5 };
            let stays = !is_removed || database.header(&key(number)).expect("reads").is_none();
            (key(number), stays.then(|| vec![1; 9_000]))
        };
        let batch = batch(&database, (0..600).map(change));
        let resizing = database.apply(batch).expect("applies");
        database.sync().expect("syncs");
        check(&mut database, resizing);
    }
}

#[test]
fn sled_keeps_everything_in_the_one_file_that_is_synced() {
    after_each_batch(|database, _| {
        assert_eq!(fs::read_dir(database.dir.join("blobs")).expect("reads").count(), 0);
    });
}

#[test]
fn reading_a_rebalanced_database_writes_nothing() {
    let read_all_then_flush = |database: &Database| {
        database.db.iter().for_each(|row| drop(row.expect("reads")));
        database.db.flush()
    };
    after_each_batch(|database, resizing| {
        database.rebalance(resizing).expect("rebalances");
        database.sync().expect("syncs");
        assert_eq!(read_all_then_flush(database), Ok(0));
    });
    after_each_batch(|database, _| {
        assert_ne!(read_all_then_flush(database), Ok(0), "without a rebalance, reads cause writes");
    });
}

/// Damages sled's rows. Returns the results of reading a row, and of opening the store.
fn check_damage(damage: impl FnOnce(&sled::Db)) -> (Result<Option<Vec<u8>>, StoreError>, String) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("db");
    let mut database = Database::create(&path, Flush::Synced).expect("creates");
    let rows = [b'a', b'b', b'c'].map(|key| (vec![key], Some(vec![key; 10_000])));
    database.apply(batch(&database, rows)).expect("applies");
    damage(&database.db);
    let read = database.get(b"b");
    database.sync().expect("syncs");
    drop(database);
    match Database::open(&path, Flush::Synced, &mut |_, _| {}) {
        Err(StoreError::Damaged { what, .. }) => (read, what),
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("the damage was not detected"),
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
    for (read, what) in [
        check_damage(changed(layout::header_key(b"b"))),
        check_damage(changed(layout::part_key(b"b", 1))),
        check_damage(removed(layout::part_key(b"b", 2))),
    ] {
        assert!(matches!(read, Err(StoreError::Damaged { .. })), "{read:?}");
        assert_eq!(what, "the row \"b\" is damaged");
    }
}

#[test]
fn missing_and_outdated_rows_are_detected_when_the_store_is_opened() {
    let (read, what) = check_damage(|db| drop(db.remove(layout::header_key(b"b")).expect("removes")));
    assert!(matches!(read, Ok(None)), "reading one row can't detect it: {read:?}");
    assert_eq!(what, "3 rows were committed, found 2, and their checksum is wrong");

    let (read, what) = check_damage(|db| {
        let old = RowHeader::new(b"b", b"an earlier value").expect("fits");
        for (key, stored) in old.encode(b"b", b"an earlier value") {
            db.insert(key, stored).expect("writes");
        }
    });
    assert!(matches!(read, Ok(Some(_))), "reading one row can't detect it: {read:?}");
    assert_eq!(what, "3 rows were committed, found 3, and their checksum is wrong");
}

#[test]
fn another_version_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("db");
    let database = Database::create(&path, Flush::Synced).expect("creates");
    database.db.insert(layout::meta_key(VERSION), add_crc(VERSION, &7_u32.to_le_bytes())).expect("writes");
    database.sync().expect("syncs");
    drop(database);
    let refused = Database::open(&path, Flush::Synced, &mut |_, _| {});
    assert!(matches!(refused, Err(StoreError::Version { found: 7, known: FORMAT_VERSION, .. })));
}
