//! Truncated segments and flipped bits.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use fastrand::Rng;
use repl::testing::{Log, LogOptions};
use tempfile::TempDir;

use super::history::{Model, Step};
use crate::directory_in_memory;

/// A log, with its state after each step.
struct RecordedLog {
    /// Contains all segments that ever existed, as after a crash before a deletion.
    dir: TempDir,
    /// The content of the log after each record.
    states: Vec<Model>,
    /// Lengths of the newest segment, each with the index of the last acknowledged state at that length.
    acknowledged: Vec<(usize, usize)>,
}

/// Small segments, so that a few kilobytes fill several, and each byte can be tested.
fn options() -> LogOptions {
    LogOptions { segment_bytes: 3_000, cache_bytes: 0, sync: |_| Ok(()) }
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> =
        fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
    paths.sort();
    paths
}

fn newest(dir: &Path) -> PathBuf {
    segments(dir).pop().expect("a log has a segment")
}

/// The last synced offset of the newest segment, from the marker file `end`. Preallocated space follows.
fn synced_offset(dir: &Path) -> usize {
    let marker = fs::read_to_string(dir.join("end")).expect("the `end` file");
    let newest = marker.lines().max().expect("it has two lines");
    let bytes = newest.split(' ').nth(1).expect("a number of bytes");
    usize::from_str_radix(bytes, 16).expect("hexadecimal")
}

impl RecordedLog {
    fn new(seed: u64) -> Self {
        let dir = directory_in_memory();
        let live = dir.path().join("live");
        let log = Log::open(&live, options()).expect("a new log");
        let mut recorded = Self { dir, states: vec![Model::default()], acknowledged: Vec::new() };
        let mut rng = Rng::with_seed(seed);
        while recorded.states.len() < 50 {
            let acknowledged = recorded.states.len() - 1;
            recorded.step(&log, &mut rng);
            let newest = newest(&live);
            let segment = recorded.dir.path().join(newest.file_name().expect("a file"));
            if !segment.exists() {
                fs::hard_link(newest, &segment).expect("linked");
                // An old synced-offset marker, as after a power cut.
                fs::copy(live.join("end"), recorded.dir.path().join("end")).expect("copied");
                recorded.acknowledged = vec![(0, acknowledged)];
            }
            recorded.acknowledged.push((synced_offset(&live), recorded.states.len() - 1));
        }
        drop(log);
        recorded
    }

    /// Runs steps up to the next one that has a callback.
    fn step(&mut self, log: &Log, rng: &mut Rng) {
        loop {
            let mut model = self.states.last().expect("there is an initial state").clone();
            let step = model.random_step(rng);
            for part in step.clone().parts() {
                model.apply(&part);
                self.states.push(model.clone());
            }
            let waits = !matches!(step, Step::Committed(_));
            let (sender, receiver) = mpsc::channel();
            step.queue(log, move |outcome| sender.send(outcome.is_ok()).expect("the test waits"));
            if waits {
                assert!(receiver.recv().expect("called"));
                return;
            }
        }
    }

    /// Opens the log with different content in one segment, then restores the files.
    fn open_with(&self, path: &Path, content: &[u8]) -> Result<Model, String> {
        let marker = self.dir.path().join("end");
        let originals = [path, &marker].map(|file| (file, fs::read(file).expect("a file")));
        fs::write(path, content).expect("written");
        let outcome =
            Log::open(self.dir.path(), options()).map(|log| Model::of(&log)).map_err(|error| error.to_string());
        for (file, original) in originals {
            fs::write(file, original).expect("written");
        }
        outcome
    }

    /// With a current synced-offset marker, as after a kill.
    fn with_current_marker(self) -> Self {
        fs::copy(self.dir.path().join("live/end"), self.dir.path().join("end")).expect("copied");
        self
    }

    /// The last entry of `acknowledged` for a newest segment with `length` bytes.
    fn acknowledged_at(&self, length: usize) -> (usize, usize) {
        *self.acknowledged.iter().rev().find(|(end, _)| *end <= length).expect("begins at 0")
    }
}

#[test]
fn a_log_whose_newest_segment_is_truncated_keeps_the_entries_acknowledged_before_the_cut() {
    for seed in 0..4 {
        let recorded = RecordedLog::new(seed);
        let path = newest(recorded.dir.path());
        let intact = fs::read(&path).expect("a segment");
        for length in 0..=intact.len() {
            let (end, state) = recorded.acknowledged_at(length);
            for padding in [0, 100] {
                let content = [&intact[..length], &vec![0; padding]].concat();
                match recorded.open_with(&path, &content) {
                    Ok(found) => {
                        assert!(
                            recorded.states[state..].contains(&found),
                            "seed {seed}, {length} bytes and {padding} zeros: not what was written"
                        );
                    }
                    // A segment is renamed into place once its header is written, so a partial header is damage.
                    Err(error) => assert_eq!(end, 0, "seed {seed}, {length} bytes and {padding} zeros: {error}"),
                }
            }
        }
    }
}

#[test]
fn a_flipped_bit_is_detected_unless_it_is_in_the_last_write() {
    for seed in 0..2 {
        let recorded = RecordedLog::new(seed);
        let mut rng = Rng::with_seed(seed);
        let newest = newest(recorded.dir.path());
        // Damage to the last write can't be distinguished from a torn write.
        let intact = fs::read(&newest).expect("a segment").len();
        let (last_write, state) = recorded.acknowledged_at(intact - 1);
        for path in segments(recorded.dir.path()) {
            let intact = fs::read(&path).expect("a segment");
            for byte in 0..intact.len() {
                let mut flipped = intact.clone();
                flipped[byte] ^= 1 << rng.u32(..8);
                let Ok(found) = recorded.open_with(&path, &flipped) else { continue };
                assert!(path == newest, "seed {seed}: byte {byte} of {} was not detected", path.display());
                assert!(byte >= last_write, "seed {seed}: byte {byte} of the newest segment was not detected");
                assert!(recorded.states[state..].contains(&found), "seed {seed}, byte {byte}: not what was written");
            }
        }
    }
}

#[test]
fn all_damage_is_detected_if_the_synced_offset_is_up_to_date() {
    for seed in 0..2 {
        let recorded = RecordedLog::new(seed).with_current_marker();
        let path = newest(recorded.dir.path());
        let intact = fs::read(&path).expect("a segment");
        let (end, _) = *recorded.acknowledged.last().expect("begins at 0");
        for length in 0..end {
            let outcome = recorded.open_with(&path, &intact[..length]);
            assert!(outcome.is_err(), "seed {seed}: {length} of {end} bytes was not detected");
        }
        let mut rng = Rng::with_seed(seed);
        for byte in 0..end {
            let mut flipped = intact.clone();
            flipped[byte] ^= 1 << rng.u32(..8);
            assert!(recorded.open_with(&path, &flipped).is_err(), "seed {seed}: byte {byte} was not detected");
        }
    }
}
