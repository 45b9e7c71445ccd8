//! Tests of the log's public interface.
//!
//! `tests/durability/` has random histories, crashes, and damage at every byte.

mod opening;
mod salvage;

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::*;

const DEADLINE: Duration = Duration::from_secs(10);

fn index(index: u64) -> LogIndex {
    LogIndex::new(index)
}

fn entries(range: std::ops::Range<u64>, bytes: usize) -> Vec<(LogIndex, Bytes)> {
    range.map(|i| (index(i), payload(i, bytes))).collect()
}

fn payload(index: u64, bytes: usize) -> Bytes {
    let mut payload = index.to_string().into_bytes();
    payload.resize(bytes, b'.');
    payload.into()
}

fn wait_for_callback(queue: impl FnOnce(Box<dyn FnOnce(io::Result<()>) + Send>)) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel();
    queue(Box::new(move |outcome| sender.send(outcome).expect("the receiver is alive")));
    receiver.recv_timeout(DEADLINE).expect("`done` is called")
}

fn append(log: &Log, range: std::ops::Range<u64>, bytes: usize) {
    wait_for_callback(|done| log.append(entries(range, bytes), done)).expect("durable");
}

fn read_all(log: &Log) -> Vec<(LogIndex, Bytes)> {
    log.read(index(0), index(u64::MAX), None).expect("readable")
}

fn small() -> LogOptions {
    LogOptions { segment_bytes: 4096, cache_bytes: 1024, ..LogOptions::default() }
}

fn new_log(options: LogOptions) -> (TempDir, Log) {
    let dir = TempDir::new().expect("a directory");
    let log = Log::open(dir.path(), options).expect("a new log");
    (dir, log)
}

fn reopen(dir: &TempDir) -> Log {
    Log::open(dir.path(), small()).expect("reopens")
}

/// The segments in a directory, sorted.
fn segments(dir: &TempDir) -> Vec<PathBuf> {
    let mut paths: Vec<_> =
        fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    paths.sort();
    paths
}

fn length(path: &PathBuf) -> u64 {
    fs::metadata(path).expect("a file").len()
}

/// A directory with several segments of entries 0 to 99, none purged.
fn hundred_entries() -> TempDir {
    let (dir, log) = new_log(small());
    for i in 0..100 {
        append(&log, i..i + 1, 256);
    }
    dir
}

fn wait_until(mut condition: impl FnMut() -> bool) -> io::Result<()> {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        if Instant::now() > deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        thread::yield_now();
    }
    Ok(())
}

/// Blocks fsyncs until they are permitted.
struct Gate {
    permitted: AtomicU64,
    arrived: AtomicU64,
}

impl Gate {
    const fn open() -> Self {
        Self { permitted: AtomicU64::new(u64::MAX), arrived: AtomicU64::new(0) }
    }

    fn permit(&self, fsyncs: u64) {
        self.permitted.store(fsyncs, Ordering::SeqCst);
    }

    fn pass(&self) -> io::Result<()> {
        let number = self.arrived.fetch_add(1, Ordering::SeqCst) + 1;
        wait_until(|| self.permitted.load(Ordering::SeqCst) >= number)
    }

    fn wait_for_arrival(&self, number: u64) {
        wait_until(|| self.arrived.load(Ordering::SeqCst) >= number).expect("another fsync");
    }
}

#[test]
fn entries_can_be_read_before_they_are_durable() {
    static GATE: Gate = Gate::open();
    let (_dir, log) = new_log(LogOptions { sync: |_| GATE.pass(), ..small() });
    GATE.permit(0);
    let (sender, receiver) = mpsc::channel();
    log.append(entries(0..20, 256), move |_| sender.send(()).expect("the receiver is alive"));
    GATE.wait_for_arrival(1);
    assert_eq!(read_all(&log), entries(0..20, 256));
    assert_eq!(log.metrics().cached_bytes, 20 * 256, "what is not durable stays in memory");
    assert!(receiver.try_recv().is_err(), "nothing is durable yet");
    GATE.permit(u64::MAX);
    receiver.recv_timeout(DEADLINE).expect("durable");
    assert_eq!(log.metrics().cached_bytes, 1024);
    assert_eq!(read_all(&log), entries(0..20, 256), "partly from disk");
}

#[test]
fn entries_stay_in_memory_until_they_are_durable() {
    static GATE: Gate = Gate::open();
    let (_dir, log) = new_log(LogOptions { sync: |_| GATE.pass(), ..small() });
    GATE.permit(0);
    log.append(entries(0..20, 256), |_| {});
    GATE.wait_for_arrival(1);
    log.append(entries(20..40, 256), |_| {});
    GATE.permit(1);
    GATE.wait_for_arrival(2);
    assert_eq!(log.metrics().cached_bytes, 20 * 256);
    assert_eq!(read_all(&log), entries(0..40, 256));
    GATE.permit(u64::MAX);
}

#[test]
fn a_segment_is_synced_before_the_next_one_begins() {
    static GATE: Gate = Gate::open();
    let (dir, log) = new_log(LogOptions { segment_bytes: 512 * 1024, sync: |_| GATE.pass(), ..small() });
    GATE.permit(0);
    let before = segments(&dir);
    // Needs several writes. The first has no sync of its own, and fills the segment.
    log.append(entries(0..2_048, 1_024), |_| {});
    GATE.wait_for_arrival(1);
    assert_eq!(segments(&dir), before);
    GATE.permit(u64::MAX);
}

#[test]
fn changes_queued_during_an_fsync_share_the_next_one() {
    static GATE: Gate = Gate::open();
    let (_dir, log) = new_log(LogOptions { sync: |_| GATE.pass(), ..LogOptions::default() });
    GATE.permit(0);
    let (sender, receiver) = mpsc::channel();
    for i in 0..100 {
        let sender = sender.clone();
        log.append(entries(i..i + 1, 256), move |_| sender.send(i).expect("the receiver is alive"));
        if i == 0 {
            GATE.wait_for_arrival(1);
        }
    }
    log.save_vote(Bytes::from_static(b"vote"), move |_| sender.send(100).expect("the receiver is alive"));
    GATE.permit(u64::MAX);
    assert_eq!(receiver.iter().collect::<Vec<_>>(), (0..=100).collect::<Vec<_>>(), "in order");
    let metrics = log.metrics();
    assert_eq!((metrics.entries, metrics.fsyncs.count(), metrics.queued_records), (100, 2, 0));
}

#[test]
fn an_append_that_needs_several_writes_has_one_fsync() {
    let (_dir, log) = new_log(LogOptions::default());
    append(&log, 0..100, 64 * 1024);
    assert_eq!(log.metrics().fsyncs.count(), 1);
}

#[test]
fn saving_the_commit_index_needs_no_fsync_and_survives_a_reopen() {
    static SYNCS: AtomicU64 = AtomicU64::new(0);
    let sync = |_: &File| {
        SYNCS.fetch_add(1, Ordering::SeqCst);
        Ok(())
    };
    let (dir, log) = new_log(LogOptions { sync, ..small() });
    for id in ["1", "2", "3"] {
        log.save_committed(id.into());
    }
    drop(log);
    assert_eq!(SYNCS.load(Ordering::SeqCst), 0);
    let log = reopen(&dir);
    assert_eq!(log.state().committed, Some("3".into()));
}

#[test]
fn after_a_failed_fsync_all_callers_get_the_error_and_it_is_not_retried() {
    static GATE: Gate = Gate::open();
    let options = LogOptions {
        sync: |_| {
            GATE.pass()?;
            Err(io::Error::from(io::ErrorKind::StorageFull))
        },
        ..small()
    };
    let (_dir, log) = new_log(options);
    let (sender, receiver) = mpsc::channel();
    GATE.permit(0);
    for i in 0..3 {
        let sender = sender.clone();
        log.append(entries(i..i + 1, 16), move |outcome| sender.send(outcome).expect("the receiver is alive"));
        GATE.wait_for_arrival(1);
    }
    GATE.permit(u64::MAX);
    for _ in 0..3 {
        let error = receiver.recv_timeout(DEADLINE).expect("called").expect_err("not durable");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
    assert!(log.failed().borrow().is_some());
    let later = wait_for_callback(|done| log.save_vote(Bytes::from_static(b"vote"), done));
    assert_eq!(later.expect_err("stopped").kind(), io::ErrorKind::StorageFull);
    drop(log);
    assert_eq!(GATE.arrived.load(Ordering::SeqCst), 1);
}

#[test]
fn if_a_callback_panics_the_log_fails_and_all_callers_get_an_error() {
    static GATE: Gate = Gate::open();
    let (_dir, log) = new_log(LogOptions { sync: |_| GATE.pass(), ..small() });
    GATE.permit(0);
    log.append(entries(0..1, 16), |_| {});
    GATE.wait_for_arrival(1);
    log.save_vote(Bytes::from_static(b"vote"), |_| panic!("a bug in the caller"));
    let together = wait_for_callback(|done| {
        log.save_vote(Bytes::from_static(b"vote"), done);
        GATE.permit(u64::MAX);
    });
    together.expect_err("stopped");
    assert!(log.failed().borrow().is_some());
    wait_for_callback(|done| log.save_vote(Bytes::from_static(b"vote"), done)).expect_err("stopped");
}

/// Takes a second, because the writer's thread checks its file at that interval.
#[tokio::test]
async fn a_log_whose_newest_segment_is_deleted_or_replaced_fails_and_acknowledges_nothing_more() {
    let logs = [false, true].map(|is_replaced| {
        let (dir, log) = new_log(small());
        let newest = segments(&dir).remove(0);
        fs::remove_file(&newest).expect("removed");
        if is_replaced {
            fs::write(&newest, "another file").expect("written");
        }
        (dir, log)
    });

    for (_dir, log) in logs {
        let mut failed = log.failed();
        tokio::time::timeout(DEADLINE, failed.wait_for(Option::is_some)).await.expect("it fails").expect("it is open");
        let refused = wait_for_callback(|done| log.append(entries(0..1, 16), done));
        assert_eq!(refused.expect_err("it would be lost").kind(), io::ErrorKind::NotFound);
    }
}

#[test]
fn appends_and_truncations_that_would_make_the_log_non_contiguous_are_refused() {
    let (_dir, log) = new_log(small());
    append(&log, 0..10, 16);
    wait_for_callback(|done| log.purge(index(4), Bytes::from_static(b"log id"), done)).expect("durable");
    let before = (log.state(), read_all(&log));

    let refused = |outcome: io::Result<()>| {
        assert_eq!(outcome.expect_err("refused").kind(), io::ErrorKind::InvalidInput);
        assert_eq!((log.state(), read_all(&log)), before);
    };
    refused(wait_for_callback(|done| log.append(entries(11..12, 16), done)));
    refused(wait_for_callback(|done| log.append(entries(9..11, 16), done)));
    refused(wait_for_callback(|done| log.append([entries(10..11, 16), entries(12..13, 16)].concat(), done)));
    refused(wait_for_callback(|done| log.truncate_from(index(4), done)));
    let giant = vec![0; Record::BODY_BYTES_MAX].into();
    refused(wait_for_callback(|done| log.append(vec![(index(10), giant)], done)));

    append(&log, 10..11, 16);
    assert_eq!(read_all(&log), entries(5..11, 16));
}

#[test]
fn a_read_stops_at_its_limit_but_returns_at_least_one_entry() {
    let dir = hundred_entries();
    let log = reopen(&dir);
    let check = |from, to, max_bytes, expected: std::ops::Range<u64>| {
        let found = log.read(index(from), index(to), max_bytes).expect("readable");
        assert_eq!(found, entries(expected, 256), "{from}..{to} within {max_bytes:?}");
    };
    check(3, 7, None, 3..7);
    check(3, 7, Some(0), 3..4);
    check(3, 7, Some(512), 3..5);
    check(94, 98, Some(4 * 256), 94..98);
    check(98, 200, None, 98..100);
    check(100, 200, None, 100..100);
    check(7, 3, None, 7..7);
}

#[test]
fn purged_segments_are_deleted() {
    let (dir, log) = new_log(small());
    for i in 0..500 {
        append(&log, i..i + 1, 256);
        if i % 10 == 9 {
            wait_for_callback(|done| log.purge(index(i - 5), Bytes::from_static(b"log id"), done)).expect("durable");
            // Segments are deleted after the `done` of the purge and before the next one.
            wait_for_callback(|done| log.append(Vec::new(), done)).expect("durable");
            let on_disk: u64 = segments(&dir).iter().map(length).sum();
            assert!(log.metrics().disk_bytes <= on_disk);
            assert!(log.metrics().segments <= 3 && on_disk < 4 * 4096, "{on_disk} bytes");
        }
    }
    let disk_bytes = log.metrics().disk_bytes;
    drop(log);
    assert_eq!(segments(&dir).iter().map(length).sum::<u64>(), disk_bytes, "no preallocated space is left");
    let log = reopen(&dir);
    assert_eq!(read_all(&log), entries(495..500, 256));
    assert_eq!(log.state().purged, Some((index(494), Bytes::from_static(b"log id"))));
}

#[test]
fn purging_an_index_that_is_already_purged_changes_nothing() {
    let (dir, log) = new_log(small());
    append(&log, 0..10, 16);
    for (upto, log_id) in [(6, "first"), (6, "repeated"), (3, "older")] {
        wait_for_callback(|done| log.purge(index(upto), log_id.into(), done)).expect("durable");
    }

    let purged = Some((index(6), Bytes::from("first")));
    assert_eq!(log.state().purged, purged);
    drop(log);
    assert_eq!(reopen(&dir).state().purged, purged);
}

#[test]
fn a_log_purged_beyond_its_end_continues_after_the_purge() {
    let dir = hundred_entries();
    let log = reopen(&dir);
    wait_for_callback(|done| log.purge(index(1000), Bytes::from_static(b"log id"), done)).expect("durable");
    assert_eq!((read_all(&log), log.state().last()), (Vec::new(), None));
    append(&log, 1001..1003, 16);
    drop(log);
    assert_eq!(segments(&dir).len(), 1, "the others were purged");
    assert_eq!(read_all(&reopen(&dir)), entries(1001..1003, 16));
}

#[test]
fn a_truncated_log_reopens_correctly_after_the_truncated_segments_are_deleted() {
    let dir = hundred_entries();
    let log = reopen(&dir);
    wait_for_callback(|done| log.truncate_from(index(10), done)).expect("durable");
    append(&log, 10..12, 200);
    wait_for_callback(|done| log.purge(index(9), Bytes::from_static(b"log id"), done)).expect("durable");
    drop(log);
    assert!(segments(&dir).len() < 3, "truncated entries are deleted too");
    assert_eq!(read_all(&reopen(&dir)), entries(10..12, 200));
}

#[test]
fn dropping_the_last_log_handle_in_an_append_callback_does_not_deadlock() {
    let (_dir, log) = new_log(small());
    let last = log.clone();
    let (sender, receiver) = mpsc::channel();
    let (go, gone) = mpsc::channel();
    log.append(entries(0..1, 16), move |_| {
        gone.recv_timeout(DEADLINE).expect("the other handle is dropped");
        drop(last);
        sender.send(()).expect("the receiver is alive");
    });
    drop(log);
    go.send(()).expect("the receiver is alive");
    receiver.recv_timeout(DEADLINE).expect("not stuck");
}

#[test]
fn reading_a_damaged_entry_is_an_error() {
    let dir = hundred_entries();
    let log = reopen(&dir);
    let file = fs::OpenOptions::new().write(true).open(&segments(&dir)[0]).expect("a segment");
    file.write_all_at(b"x", 1000).expect("written");
    let error = log.read(index(0), index(10), None).expect_err("damaged");
    assert!(matches!(error, LogError::Damaged { .. }), "{error}");
    assert_eq!(io::Error::from(error).kind(), io::ErrorKind::InvalidData);
}

#[test]
fn a_log_with_many_segments_keeps_only_two_files_open() {
    let (dir, log) = new_log(small());
    (0..40).for_each(|i| append(&log, i..i + 1, 5000));
    drop(log);
    let log = reopen(&dir);
    (40..80).for_each(|i| append(&log, i..i + 1, 5000));
    assert_eq!(read_all(&log), entries(0..80, 5000));
    let open = fs::read_dir("/proc/self/fd").expect("Linux").flatten().filter_map(|fd| fs::read_link(fd.path()).ok());
    assert_eq!(open.filter(|file| file.starts_with(dir.path())).count(), 2);
}

#[test]
fn segments_that_are_rolled_early_can_be_purged_by_age_and_count_with_their_actual_size() {
    let (dir, log) = new_log(small());
    let roll = |log: &Log| {
        log.roll();
        // The writer takes the second one only after the roll.
        (0..2).for_each(|_| append(log, 0..0, 0));
    };
    assert_eq!(log.newest_segment_age(), None);
    for i in 0..3 {
        append(&log, i..i + 1, 10);
        roll(&log);
    }
    let between = Instant::now();
    append(&log, 3..4, 10);
    roll(&log);
    assert_eq!((segments(&dir).len(), log.newest_segment_age()), (5, None));
    assert_eq!((log.last_before(1), log.last_before(2)), (Some(index(3)), None));
    assert_eq!(log.last_index_closed_before(between), Some(index(2)));

    drop(log);
    let log = reopen(&dir);
    assert_eq!(log.last_index_closed_before(Instant::now() + DEADLINE), Some(index(3)));
    wait_for_callback(|done| log.purge(index(3), Bytes::new(), done)).expect("durable");
    append(&log, 4..5, 10);
    assert_eq!((segments(&dir).len(), log.oldest_segment_closed_at()), (1, None));
}
