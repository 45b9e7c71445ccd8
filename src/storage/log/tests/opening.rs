//! Opening logs that are intact, torn or damaged.

use super::super::synced_offset::SyncedOffsetFile;
use super::*;

/// Checks the error of opening `dir`, and that the files are unchanged.
fn assert_open_fails(dir: &TempDir, expected: &str) {
    let contents = || segments(dir).iter().map(|path| fs::read(path).expect("a segment")).collect::<Vec<_>>();
    let before = contents();
    let error = Log::open(dir.path(), small()).expect_err("refused").to_string();
    let error = error.replace(&format!("{}/", dir.path().display()), "");
    assert!(error.starts_with(expected), "{error}");
    assert!(contents() == before, "nothing was changed");
}

fn patch(path: &PathBuf, offset: u64, bytes: &[u8]) {
    let file = fs::OpenOptions::new().write(true).open(path).expect("a segment");
    file.write_all_at(bytes, offset).expect("written");
}

#[test]
fn opening_a_log_with_a_missing_segment_fails_and_names_the_file() {
    let dir = hundred_entries();
    fs::remove_file(&segments(&dir)[2]).expect("deleted");
    assert_open_fails(&dir, "0000000000000003.seg is missing");

    let dir = hundred_entries();
    fs::remove_file(&segments(&dir)[0]).expect("deleted");
    assert_open_fails(&dir, "0000000000000001.seg is missing");
}

#[test]
fn a_segment_of_another_version_is_refused() {
    let dir = hundred_entries();
    patch(&segments(&dir)[1], 8, &[2]);
    assert_open_fails(&dir, "0000000000000002.seg has format version 2, this build reads version 1");
}

#[test]
fn a_damaged_header_and_a_misplaced_segment_are_refused() {
    let dir = hundred_entries();
    patch(&segments(&dir)[1], 0, b"x");
    assert_open_fails(&dir, "0000000000000002.seg is damaged at byte 0: its header is damaged");

    let dir = hundred_entries();
    fs::copy(&segments(&dir)[0], &segments(&dir)[1]).expect("copied");
    assert_open_fails(&dir, "0000000000000002.seg is damaged at byte 0: its header doesn't match its file name");
}

#[test]
fn a_segment_cut_off_after_a_record_is_refused() {
    let dir = hundred_entries();
    let path = &segments(&dir)[1];
    let record = Record::ENTRY_OVERHEAD_BYTES as u64 + 256;
    let length = fs::metadata(path).expect("a file").len() - record;
    fs::OpenOptions::new().write(true).open(path).expect("a segment").set_len(length).expect("cut");
    assert_open_fails(&dir, &format!("0000000000000002.seg is damaged at byte {length}: its length differs"));
}

#[test]
fn a_segment_with_an_incomplete_preamble_is_refused() {
    let (dir, log) = new_log(LogOptions { segment_bytes: 1, ..small() });
    wait_for_callback(|done| log.save_vote(Bytes::from_static(b"vote"), done)).expect("durable");
    wait_for_callback(|done| log.purge(index(9), Bytes::from_static(b"log id"), done)).expect("durable");
    append(&log, 10..11, 256);
    drop(log);
    let path = &segments(&dir)[0];
    let whole = fs::read(path).expect("the only segment, as the others were purged");
    let entry = Record::ENTRY_OVERHEAD_BYTES + 256;
    for length in 0..whole.len() - entry {
        fs::write(path, &whole[..length]).expect("written");
        assert_open_fails(&dir, "0000000000000004.seg is damaged at byte ");
    }
}

#[test]
fn an_unfinished_segment_is_ignored() {
    let dir = hundred_entries();
    let next = segments(&dir).len() + 1;
    fs::write(dir.path().join(format!("{next:016}.new")), b"half of a hea").expect("written");
    let log = reopen(&dir);
    for i in 100..150 {
        append(&log, i..i + 1, 256);
    }
    assert_eq!(read_all(&log), entries(0..150, 256));
}

/// A log of one segment whose last write has the entries 10 to 14, and the offset of entry 11. The saved fsync offset
/// doesn't include that write, as after a power cut.
fn log_with_unsynced_write() -> (TempDir, u64) {
    let (dir, log) = new_log(LogOptions::default());
    append(&log, 0..10, 256);
    let offset = without_synced_offset_update(&dir, || {
        append(&log, 10..15, 256);
        let record = Record::ENTRY_OVERHEAD_BYTES as u64 + 256;
        let end = log.metrics().disk_bytes;
        drop(log);
        end - 4 * record
    });
    (dir, offset)
}

/// Writes without updating the synced offset.
fn without_synced_offset_update<T>(dir: &TempDir, write: impl FnOnce() -> T) -> T {
    let path = SyncedOffsetFile::path(dir.path());
    let synced_offset = fs::read(&path).expect("the file exists");
    let written = write();
    fs::write(path, synced_offset).expect("written");
    written
}

#[test]
fn recovery_truncates_the_log_at_a_torn_write_even_if_intact_records_follow() {
    let (dir, tear) = log_with_unsynced_write();
    patch(&segments(&dir)[0], tear, &[0; 256]);
    let log = reopen(&dir);
    assert_eq!(read_all(&log), entries(0..11, 256));
    // The same length as the torn record: the intact ones after it must not reappear.
    append(&log, 11..12, 256);
    drop(log);
    assert_eq!(read_all(&reopen(&dir)), entries(0..12, 256));
}

#[test]
fn small_writes_go_to_preallocated_space() {
    let (dir, log) = new_log(LogOptions::default());
    let path = &segments(&dir)[0];
    append(&log, 0..1, 256);
    let preallocated = length(path);
    for i in 1..10 {
        append(&log, i..i + 1, 256);
        assert_eq!(length(path), preallocated, "otherwise a sync would have to write the length too");
    }
    append(&log, 10..1_500, 256);
    assert_eq!(length(path), log.metrics().disk_bytes, "nothing is preallocated after a large write");
    append(&log, 1_500..1_501, 256);
    assert!(length(path) > log.metrics().disk_bytes);
    drop(log);
    let log = Log::open(dir.path(), LogOptions::default()).expect("reopens");
    assert_eq!((read_all(&log), length(path)), (entries(0..1_501, 256), log.metrics().disk_bytes));
}

#[test]
fn after_a_crash_preallocated_space_is_cut_off_with_a_torn_write_in_it() {
    let crashed = |torn: &[u8]| {
        let (live, dir) = (TempDir::new().expect("a directory"), TempDir::new().expect("a directory"));
        let log = Log::open(live.path(), LogOptions::default()).expect("a new log");
        append(&log, 0..10, 256);
        for file in fs::read_dir(live.path()).expect("a directory").map(|entry| entry.expect("an entry")) {
            fs::copy(file.path(), dir.path().join(file.file_name())).expect("copied");
        }
        let (path, end) = (&segments(&dir)[0], log.metrics().disk_bytes);
        assert!(length(path) > end);
        patch(path, end + 300, torn);
        let log = reopen(&dir);
        assert_eq!((read_all(&log), length(path)), (entries(0..10, 256), end));
        append(&log, 10..12, 256);
        drop(log);
        assert_eq!(read_all(&reopen(&dir)), entries(0..12, 256));
    };
    crashed(b"");
    crashed(b"a part of the next write");
}

#[test]
fn a_torn_record_counts_as_corruption_if_a_later_write_proves_that_it_was_synced() {
    let (dir, tear) = log_with_unsynced_write();
    let log = Log::open(dir.path(), LogOptions::default()).expect("reopens");
    append(&log, 15..16, 256);
    drop(log);
    patch(&segments(&dir)[0], tear, &[0; 256]);
    assert_open_fails(&dir, &format!("0000000000000001.seg is damaged at byte {tear}: no intact record begins here"));
}

#[test]
fn recovery_ignores_a_forged_record_in_a_payload() {
    let (dir, log) = new_log(LogOptions::default());
    append(&log, 0..10, 256);
    let end = log.metrics().disk_bytes;
    // A publisher who knows the format and the offset, but not the segment's salt, could send this.
    let mut forged = Vec::new();
    Record::Vote(Bytes::from_static(b"forged")).encode(0, end + 1, &mut forged);
    without_synced_offset_update(&dir, || {
        wait_for_callback(|done| log.append(vec![(index(10), forged.into())], done)).expect("durable");
        drop(log);
    });
    patch(&segments(&dir)[0], end, &[0; 4]);
    let log = Log::open(dir.path(), LogOptions::default()).expect("a torn write, not damage");
    assert_eq!((read_all(&log), log.state().vote), (entries(0..10, 256), None));
}

#[test]
fn opening_a_log_fsyncs_the_recovered_entries() {
    static SYNCS: AtomicU64 = AtomicU64::new(0);
    let dir = hundred_entries();
    let sync = |file: &File| {
        SYNCS.fetch_add(1, Ordering::SeqCst);
        file.sync_data()
    };
    let log = Log::open(dir.path(), LogOptions { sync, ..small() }).expect("reopens");
    assert_eq!(SYNCS.load(Ordering::SeqCst), 1);
    assert_eq!(read_all(&log), entries(0..100, 256));
}

#[test]
fn a_missing_newest_segment_is_detected() {
    let dir = hundred_entries();
    let newest = segments(&dir).pop().expect("a segment");
    fs::remove_file(&newest).expect("removed");
    let error = Log::open(dir.path(), small()).expect_err("a segment is missing");
    assert!(matches!(&error, LogError::Missing { file } if *file == newest), "{error}");
}

#[test]
fn a_torn_record_counts_as_corruption_if_it_lies_before_the_synced_offset() {
    let (dir, log) = new_log(LogOptions::default());
    append(&log, 0..10, 256);
    drop(log);
    let path = &segments(&dir)[0];
    let whole = fs::read(path).expect("a segment");
    for length in [whole.len() / 2, whole.len() - 1] {
        fs::write(path, &whole[..length]).expect("written");
        assert_open_fails(&dir, "0000000000000001.seg is damaged at byte ");
    }
    patch(path, whole.len() as u64 - 1, &[0]);
    assert_open_fails(&dir, "0000000000000001.seg is damaged at byte ");
    fs::write(path, whole).expect("written");
    assert_eq!(read_all(&reopen(&dir)), entries(0..10, 256));
}

#[test]
fn a_missing_synced_offset_is_detected() {
    let dir = hundred_entries();
    let synced_offset = SyncedOffsetFile::path(dir.path());
    fs::remove_file(&synced_offset).expect("removed");
    let error = Log::open(dir.path(), small()).expect_err("the synced offset is missing");
    assert!(matches!(&error, LogError::Missing { file } if *file == synced_offset), "{error}");
    // A crash right after a log was created may leave it without one.
    let dir = TempDir::new().expect("a directory");
    drop(Log::open(dir.path(), small()).expect("a new log"));
    fs::remove_file(SyncedOffsetFile::path(dir.path())).expect("removed");
    append(&reopen(&dir), 0..1, 256);
}
