//! Fuzzes segments and records.

use std::fs;
use std::sync::mpsc;

use super::record::RawRecord;
use super::*;
use crate::fuzz::{Target, tmpfs_dir};

/// A log with a few records of each kind, and its only segment.
fn log() -> (tempfile::TempDir, std::path::PathBuf) {
    let dir = tmpfs_dir();
    let log = Log::open(dir.path(), LogOptions::default()).expect("a log");
    let (done, is_done) = mpsc::channel();
    let on_durable = || {
        let done = done.clone();
        move |outcome: io::Result<()>| done.send(outcome.is_ok()).expect("the receiver is alive")
    };
    let entry = |index: u64| (LogIndex::new(index), Bytes::from(format!("entry {index}")));
    log.append((1..9).map(entry).collect(), on_durable());
    log.save_vote(Bytes::from_static(b"a vote"), on_durable());
    log.truncate_from(LogIndex::new(8), on_durable());
    log.purge(LogIndex::new(2), Bytes::from_static(b"log id"), on_durable());
    log.append(vec![entry(8)], on_durable());
    assert!((0..5).all(|_| is_done.recv().expect("`done` is called")));
    drop(log);
    let segment = segment::path(dir.path(), 1);
    (dir, segment)
}

#[test]
fn fuzz_segments() {
    let (dir, segment) = log();
    // The file with the last fsynced offset, which recovery overwrites.
    let synced_offset = fs::read(synced_offset::SyncedOffsetFile::path(dir.path())).expect("a synced offset");
    let corpus = vec![fs::read(&segment).expect("a segment")];
    let options = LogOptions { cache_bytes: 4_096, ..LogOptions::default() };
    Target {
        iterations_divisor: 20,
        alloc_base_bytes: 1 << 20,
        alloc_per_input_byte: 64,
        ..Target::new("segments of the log", corpus)
    }
    .run(|input| {
        fs::write(&segment, input).expect("written");
        fs::write(synced_offset::SyncedOffsetFile::path(dir.path()), &synced_offset).expect("written");
        let _ = recovery::recover(dir.path(), &options);
    });
}

#[test]
fn fuzz_records() {
    let (_dir, segment) = log();
    let bytes = fs::read(&segment).expect("a segment");
    let corpus = (0..bytes.len()).step_by(7).filter_map(|at| Some(bytes.get(at..)?.to_vec())).collect();
    Target::new("records of the log", corpus).run(|input| {
        // With a valid checksum, or the rest would never be read.
        let mut record = input.to_vec();
        if let Some((crc, [length @ .., _, _, _, _, _, _, _, _, _])) = record.split_first_chunk_mut::<4>()
            && let Some(length) = length.first_chunk::<4>()
        {
            let length = usize::try_from(u32::from_le_bytes(*length)).unwrap_or(usize::MAX);
            let end = length.saturating_add(record::HEADER_BYTES);
            if let Some(covered) = input.get(4..end) {
                *crc = crc32c::crc32c(covered).to_le_bytes();
            }
        }
        let _ = RawRecord::parse(&record, 0).and_then(|raw_record| raw_record.decode());
        let _ = RawRecord::parse(input, 0);
    });
}
