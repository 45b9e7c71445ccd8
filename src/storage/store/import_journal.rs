//! The journal of an [import](super::import), from which the import resumes after a restart.
//!
//! No manifest lists the segments of an unfinished import, so the next start deletes them as orphans. The journal keeps
//! a hard link to each of them outside the store, which takes no disk space and copies no data.
//!
//! ```text
//! <name>.journal.staged   for each batch of segments, in postcard: a `Record` and its crc32c
//! <name>.<n>.staged       the n-th file of these segments
//! ```
//!
//! These files are a cache, and may be deleted at any time. They are neither synced nor trusted: an import compares
//! every restored row with its export.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tracing::warn;

use super::contents::Contents;
use super::directory::{Directory, remove_file_if_exists};
use super::segments::{SegmentUsage, Segments};
use super::{FORMAT_VERSION, Row};

const EXTENSION: &str = "staged";

/// Records the segments that an import has completed. Dropping it keeps its files.
#[derive(Debug)]
pub(crate) struct ImportJournal {
    /// The path of the journal's files, without their extensions.
    prefix: PathBuf,
    linked_files: usize,
    /// The number of the last segment that was recorded or restored.
    last_segment: u64,
    /// Set once a record couldn't be written, because later records would leave a gap.
    has_failed: bool,
}

/// The segments that were completed since the previous record, and all rows so far that belong in sled.
#[derive(Serialize, Deserialize)]
struct Record {
    segments: Vec<RecordedSegment>,
    in_sled: Vec<Row>,
}

#[derive(Serialize, Deserialize)]
struct RecordedSegment {
    file_count: usize,
    manifest_record: Vec<u8>,
}

impl ImportJournal {
    /// The journal whose paths begin with `prefix`. The prefix must identify the export, and have no extension.
    pub(crate) fn new(prefix: PathBuf) -> Self {
        Self { prefix, linked_files: 0, last_segment: 0, has_failed: false }
    }

    /// Whether a file is part of a journal.
    pub(crate) fn owns(file: &Path) -> bool {
        file.extension().is_some_and(|extension| extension == EXTENSION)
    }

    /// Links the recorded segments back into the store's directory, and returns their rows. Dropping the result deletes
    /// those links. If the journal is missing or unusable, the result is empty and the journal starts over.
    pub(super) fn restore(&mut self, directory: &Arc<Directory>, on_progress: impl Fn()) -> Contents {
        let mut manifest = BTreeMap::new();
        self.try_restore(directory, &mut manifest, on_progress).unwrap_or_else(|error| {
            warn!(error = &error as &dyn Error, "can't reuse the part of the snapshot that was already received");

            // A segment that can't be removed here is an orphan, which the next start removes.
            for number in manifest.into_keys() {
                let _ = directory.remove_segment(number);
            }
            self.linked_files = 0;
            self.has_failed = remove_file_if_exists(&self.records_path()).is_err();
            Contents::default()
        })
    }

    /// Records the segments that were added to `staged` since the last call. A failure doesn't stop the import: some
    /// file systems have no hard links.
    pub(super) fn record(&mut self, staged: &Contents) {
        if !self.has_failed
            && let Err(error) = self.try_record(staged)
        {
            warn!(error = &error as &dyn Error, "can't save the snapshot's progress, so a restart would lose it");
            self.has_failed = true;
        }
    }

    /// Adds each segment to `manifest` before linking it, so that the caller can clean up after a failure.
    fn try_restore(
        &mut self,
        directory: &Arc<Directory>,
        manifest: &mut BTreeMap<u64, Arc<[u8]>>,
        on_progress: impl Fn(),
    ) -> io::Result<Contents> {
        let bytes = match fs::read(self.records_path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contents::default()),
            read => read?,
        };

        let mut in_sled = Vec::new();
        let mut rest = bytes.as_slice();
        while let Some((record, after)) = Record::parse_prefix(rest) {
            for RecordedSegment { file_count, manifest_record } in record.segments {
                // The store may have reused the segment's former number.
                self.last_segment = directory.next_segment_number();
                manifest.insert(self.last_segment, manifest_record.into());
                for path in directory.segment_paths(self.last_segment).iter().take(file_count) {
                    fs::hard_link(self.next_link_path(), path)?;
                    // The file may be a fresh copy, if the data directory was moved to another volume.
                    File::open(path)?.sync_data()?;
                }
            }
            in_sled = record.in_sled;
            rest = after;
            on_progress();
        }

        // A torn record would hide the records that are appended after it.
        File::options().write(true).open(self.records_path())?.set_len((bytes.len() - rest.len()) as u64)?;

        directory.sync_segments().map_err(io::Error::other)?;
        let mut segments = Segments::open(directory, manifest).map_err(io::Error::other)?;
        if let Some(unreadable) = segments.unreadable.pop() {
            return Err(io::Error::other(unreadable.why));
        }
        for SegmentUsage { segment, .. } in segments.all() {
            segment.delete_files_on_drop();
            segment.compare_files().map_err(io::Error::other)?;
            if segment.damage().is_hidden_by_redundancy() {
                return Err(io::Error::other("a segment's copy or table of contents is damaged"));
            }
            on_progress();
        }

        let in_sled = in_sled.into_iter().map(|(key, value)| (key, value.into())).collect();
        Ok(Contents { in_sled: Arc::new(in_sled), segments })
    }

    fn try_record(&mut self, staged: &Contents) -> io::Result<()> {
        let mut segments = Vec::new();
        while let Some(usage) = staged.segments.after(self.last_segment) {
            for path in usage.segment.paths() {
                // A crash may have left a link without its record.
                let link = self.next_link_path();
                remove_file_if_exists(&link)?;
                fs::hard_link(path, link)?;
            }
            let manifest_record = usage.manifest_record().expect("an import deletes no rows").to_vec();
            segments.push(RecordedSegment { file_count: usage.segment.paths().len(), manifest_record });
            self.last_segment = usage.segment.number();
        }

        let in_sled = staged.in_sled.iter().map(|(key, value)| (key.clone(), value.to_vec())).collect();
        let mut file = File::options().create(true).append(true).open(self.records_path())?;
        file.write_all(&Record { segments, in_sled }.encode())
    }

    fn records_path(&self) -> PathBuf {
        self.prefix.with_extension(format!("journal.{EXTENSION}"))
    }

    fn next_link_path(&mut self) -> PathBuf {
        self.linked_files += 1;
        self.prefix.with_extension(format!("{}.{EXTENSION}", self.linked_files))
    }
}

impl Record {
    fn encode(&self) -> Vec<u8> {
        let payload = postcard::to_vec(self).expect("a vector can grow");
        postcard::to_vec(&(payload.as_slice(), checksum(&payload))).expect("a vector can grow")
    }

    /// Decodes the record at the start of `bytes`, and also returns the remaining bytes.
    fn parse_prefix(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let ((payload, crc), rest) = postcard::take_from_bytes::<(&[u8], u32)>(bytes).ok()?;
        let record = postcard::from_bytes(payload).ok()?;
        (crc == checksum(payload)).then_some((record, rest))
    }
}

/// The checksum is seeded with the store's version, so that segments of another format are never restored.
fn checksum(payload: &[u8]) -> u32 {
    crc32c::crc32c_append(FORMAT_VERSION, payload)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use tempfile::TempDir;

    use super::super::segment::ROWS_MAX;
    use super::super::tests::{files, flip_a_bit, key, put, rows};
    use super::super::{Change, Import, Store, StoreError};
    use super::*;
    use crate::fuzz::{Target, tmpfs_dir};
    use crate::state::rows::METADATA_KEY_BYTES;

    const LAST_ROW_OF_FIRST_SEGMENT: u64 = ROWS_MAX as u64 - 1;

    struct Fixture {
        source: Store,
        dir: TempDir,
    }

    impl Fixture {
        /// The source has a row in sled, and three segments of rows.
        fn new() -> Self {
            let dir = tmpfs_dir();
            let source = Store::open(&dir.path().join("source")).expect("opens");
            let in_sled = Change::Put { key: vec![1], value: vec![7] };
            source
                .commit((0..3 * ROWS_MAX as u64).map(|position| put(1, position, 40)).chain([in_sled]))
                .expect("commits");
            Self { source, dir }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.dir.path().join(name)
        }

        fn open_target(&self) -> Store {
            Store::open(&self.path("target")).expect("opens")
        }

        /// Imports the first `percent` of the export. Also returns the percentage that was replayed.
        fn import(&self, target: &Store, percent: usize) -> (Result<Import, StoreError>, usize) {
            let export = fs::read(self.source.export(&self.path("export")).expect("exported").file).expect("reads");
            let import = target.begin_resumable_import(ImportJournal::new(self.path("id")), || {});

            let mut input = import.replay().collect::<Vec<_>>().concat();
            let replayed = input.len();
            input.extend(&export[replayed..export.len() * percent / 100]);
            (import.stage(input.as_slice()).expect("a header").finish(), replayed * 100 / export.len())
        }

        fn assert_fails(&self, percent: usize) -> StoreError {
            let error = self.import(&self.open_target(), percent).0.expect_err("the import fails");
            assert!(files(&self.path("target")).is_empty());
            error
        }

        fn assert_completes(&self, replayed_percent: usize) {
            let target = self.open_target();
            // This segment takes the number of one that was staged.
            target.commit([put(9, 9, 9)]).expect("commits");

            let (import, replayed) = self.import(&target, 100);
            assert_eq!(replayed, replayed_percent);
            target.finish_import(import.expect("staged")).expect("installed");
            drop(target);

            assert_eq!(files(&self.path("target")).len(), 3);
            assert!(rows(&self.open_target()) == rows(&self.source));
        }
    }

    #[test]
    fn an_import_resumes_repeatedly_and_writes_no_segment_twice() {
        let fixture = Fixture::new();
        fixture.assert_fails(50);
        let first_segment = File::open(fixture.path("id.1.staged")).expect("linked");
        fixture.assert_fails(80);
        fixture.assert_completes(65);

        let installed = files(&fixture.path("target"))[0].metadata().expect("exists");
        assert_eq!(installed.ino(), first_segment.metadata().expect("open").ino());
    }

    #[test]
    fn an_import_that_was_staged_but_not_installed_resumes_at_its_last_block() {
        let fixture = Fixture::new();
        fixture.import(&fixture.open_target(), 100).0.expect("staged");
        fixture.assert_completes(98);
    }

    #[test]
    fn an_import_resumes_and_completes_after_a_torn_journal_record() {
        let fixture = Fixture::new();
        fixture.assert_fails(80);
        flip_a_bit(&fixture.path("id.journal.staged"), |len| len - 20);
        assert_eq!(fixture.import(&fixture.open_target(), 80).1, 32);
        fixture.assert_completes(65);
    }

    #[test]
    fn an_import_starts_over_if_a_segment_is_missing_or_cut_off() {
        let faults: [fn(PathBuf) -> io::Result<()>; 2] = [fs::remove_file, |file| fs::write(file, "")];
        for fault in faults {
            let fixture = Fixture::new();
            fixture.assert_fails(80);
            fault(fixture.path("id.2.staged")).expect("exists");
            fixture.assert_fails(50);
            fixture.assert_completes(32);
        }
    }

    #[test]
    fn an_import_starts_over_if_the_copy_of_a_segment_is_damaged() {
        let fixture = Fixture::new();
        let ticket = Change::Put { key: vec![6; METADATA_KEY_BYTES], value: vec![7] };
        fixture.source.commit([ticket]).expect("commits");
        fixture.import(&fixture.open_target(), 100).0.expect("staged");

        flip_a_bit(&fixture.path("id.5.staged"), |_| 0);
        assert_eq!(fixture.import(&fixture.open_target(), 100).1, 0);
    }

    #[test]
    fn restored_rows_that_differ_from_the_export_are_rejected() {
        // The first row is replayed. The other one is in a block that the restored rows don't fill.
        for position in [0, LAST_ROW_OF_FIRST_SEGMENT] {
            let fixture = Fixture::new();
            fixture.assert_fails(50);
            fixture.source.commit([Change::Put { key: key(1, position), value: vec![99; 40] }]).expect("commits");
            assert!(matches!(fixture.assert_fails(100), StoreError::BadExport { .. }));
        }
    }

    #[test]
    fn an_import_completes_if_its_segments_cannot_be_linked() {
        let fixture = Fixture::new();
        fs::create_dir(fixture.path("id.2.staged")).expect("created");
        fixture.import(&fixture.open_target(), 100).0.expect("staged");
        fixture.assert_completes(32);
    }

    #[test]
    fn fuzz_journal_records() {
        let segments = vec![RecordedSegment { file_count: 2, manifest_record: vec![5; 20] }];
        let record = Record { segments, in_sled: vec![(vec![1], vec![2; 30])] };
        Target::new("import journals", vec![record.encode()]).run(|input| drop(Record::parse_prefix(input)));
    }
}
