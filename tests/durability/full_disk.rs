//! The write-ahead log and the checkpoint store on a full disk.

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use repl::testing::{Change, Store, StoreError};
use tempfile::TempDir;

use super::ext4::Ext4;
use super::log::LogWorkload;
use super::workload::{Fsync, Worker, Workload};

/// Limits files to 30 or 60 KiB, depending on the shell. Longer writes fail instead of killing the process.
const FILE_SIZE_LIMIT: [&str; 3] = ["sh", "-c", r#"trap "" XFSZ; ulimit -f 60; exec "$0" "$@""#];

#[test]
fn a_log_whose_write_fails_keeps_everything_acknowledged() {
    let dir = TempDir::new().expect("a directory");
    let mut workload = LogWorkload::default();
    let acknowledged = Worker::start::<LogWorkload>(dir.path(), 1, Fsync::Enabled, &FILE_SIZE_LIMIT).end();
    assert!(acknowledged.is_some());
    workload.verify(dir.path(), 1, acknowledged).expect("nothing is lost");
    // Without the limit it continues.
    let mut running = Worker::start::<LogWorkload>(dir.path(), 2, Fsync::Enabled, &[]);
    running.wait_for_step(200);
    let acknowledged = running.kill();
    assert!(acknowledged >= Some(200));
    workload.verify(dir.path(), 2, acknowledged).expect("nothing is lost");
}

#[test]
#[ignore = "needs root, for a loop device"]
fn a_log_on_a_full_disk_can_be_opened_and_continues_when_there_is_space() {
    let disk = Ext4::new(8 << 20);
    let dir = disk.path().join("log");
    let mut workload = LogWorkload::default();
    let mut running = Worker::start::<LogWorkload>(&dir, 1, Fsync::Enabled, &[]);
    running.wait_for_step(100);
    disk.fill();
    let acknowledged = running.run_for(Duration::from_millis(500));
    running.kill();
    workload.verify(&dir, 1, acknowledged).expect("nothing is lost");

    // It waits for space and doesn't exit.
    let mut running = Worker::start::<LogWorkload>(&dir, 2, Fsync::Enabled, &[]);
    running.run_for(Duration::from_millis(500));
    disk.free();
    running.wait_for_step(200);
    let acknowledged = running.kill();
    workload.verify(&dir, 2, acknowledged).expect("nothing is lost");
}

#[test]
#[ignore = "needs root, for a loop device"]
fn a_commit_can_use_reserved_space_on_a_full_disk() {
    let disk = Ext4::new(64 << 20);
    let rows = |byte: u8| (0..1_000_u32).map(move |key| (key.to_be_bytes().to_vec(), vec![byte; 2_000]));
    let changes = |byte| rows(byte).map(|(key, value)| Change::Put { key, value });
    let store = Store::open(&disk.path().join("store")).expect("opens");
    store.commit(changes(1)).expect("there is space");
    disk.fill();
    assert!(!store.reserve(16 << 20).expect("no I/O error"), "the disk is full");
    disk.free();
    for _ in 0..3 {
        assert!(store.reserve(16 << 20).expect("no I/O error"), "the same space each time");
    }
    disk.fill();
    store.commit(changes(2)).expect("the space was reserved");
    drop(store);
    // sled writes an index when it opens the store.
    disk.free();
    let store = Store::open(&disk.path().join("store")).expect("opens");
    assert_eq!(store.all().collect::<Result<Vec<_>, _>>().expect("intact rows"), rows(2).collect::<Vec<_>>());
}

#[test]
#[ignore = "needs root, for a loop device"]
fn a_refused_reservation_takes_no_disk_space() {
    let disk = Ext4::new(64 << 20);
    let store = Store::open(&disk.path().join("store")).expect("opens");
    assert!(!store.reserve(128 << 20).expect("no I/O error"), "the disk is too small");
    fs::write(disk.path().join("log"), vec![1; 16 << 20]).expect("there is still space");
}

#[test]
#[ignore = "needs root, for a loop device"]
fn a_store_opens_on_a_disk_that_a_copy_of_its_database_would_fill() {
    let disk = Ext4::new(16 << 20);
    let dir = disk.path().join("store");
    let row = Change::Put { key: vec![1], value: vec![7; 100_000] };
    Store::open(&dir).and_then(|store| store.commit([row])).expect("commits");

    // sled writes an index when it opens a database, for which a copy that barely fits would leave no room.
    for spare_kib in 0..8 {
        let files = fs::read_dir(dir.join("state-1")).expect("reads");
        let bytes: u64 = files.map(|file| file.and_then(|file| file.metadata()).expect("exists").len()).sum();
        disk.fill_leaving(bytes + (spare_kib << 10));
        let store = Store::open(&dir).expect("opens");
        assert!(store.get(&[1]).expect("intact").is_some());
        disk.free();
    }
}

#[test]
#[ignore = "needs root, for a loop device"]
fn a_new_store_on_a_full_disk_reports_the_lack_of_space_and_no_damage() {
    let disk = Ext4::new(16 << 20);
    let dir = disk.path().join("store");
    for free_kib in 4..20 {
        disk.fill_leaving(free_kib << 10);
        let error = Store::open(&dir).expect_err("it doesn't fit");
        let is_full = matches!(&error, StoreError::Io { source, .. } if source.kind() == ErrorKind::StorageFull);
        assert!(is_full, "with {free_kib} KiB: {error:?}");
        disk.free();
    }
    Store::open(&dir).expect("it fits now");
}
