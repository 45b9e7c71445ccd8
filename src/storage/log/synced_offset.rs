//! A separate file with the offset up to which the log is known to be on disk.
//!
//! ```text
//! segment number │ its length │ crc32c        (hexadecimal, one line)
//! ```
//!
//! This offset reveals that the end of a segment, or the newest segment, is missing. It is written after each fsync
//! of the log, but its own file is synced only at startup and when a new segment begins. This offset is never ahead of
//! the log. It lags behind by at most one write after a process crash, and by a few seconds after a power cut. It can
//! lag further if the disk is full, because an update that fails for lack of space is skipped.
//!
//! The file has two lines, so an update needs no additional disk space. One line is synced, and is left alone until the
//! other is synced too. A power cut can therefore damage only one of them.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::error::LogError;
use crate::storage::durable::write_atomically;

const LINE_BYTES: usize = 16 + 1 + 16 + 1 + 8 + 1;

/// An offset in a segment of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogOffset {
    pub(super) segment: u64,
    pub(super) bytes: u64,
}

impl LogOffset {
    fn to_checksummed_line(self) -> String {
        let offset = format!("{:016x} {:016x}", self.segment, self.bytes);
        let crc = crc32c::crc32c(offset.as_bytes());
        format!("{offset} {crc:08x}\n")
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(line).ok()?.split(' ').map(|field| u64::from_str_radix(field, 16));
        let offset = Self { segment: fields.next()?.ok()?, bytes: fields.next()?.ok()? };
        (offset.to_checksummed_line().as_bytes() == line).then_some(offset)
    }
}

#[derive(Debug)]
pub(super) struct SyncedOffsetFile {
    file: File,
    path: PathBuf,
    /// Which of the file's two lines is overwritten: 0 or 1.
    unsynced_line: usize,
}

impl SyncedOffsetFile {
    pub(super) fn path(dir: &Path) -> PathBuf {
        dir.join("end")
    }

    /// Opens the file and reads the offset. Returns `None` if there is no file.
    pub(super) fn open(dir: &Path) -> Result<Option<(Self, LogOffset)>, LogError> {
        let path = Self::path(dir);
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(LogError::io("open", &path)(error)),
        };

        // The valid line with the higher offset is the newer one. The other line is the one to overwrite.
        let bytes = fs::read(&path).map_err(LogError::io("read", &path))?;
        let lines = bytes.chunks(LINE_BYTES).take(2).enumerate();
        let offsets = lines.filter_map(|(number, line)| Some((LogOffset::parse(line)?, number)));
        let Some((offset, number)) = offsets.max() else {
            return Err(LogError::Damaged { file: path, offset: 0, what: "neither line is valid" });
        };
        Ok(Some((Self { file, path, unsynced_line: 1 - number }, offset)))
    }

    /// Creates the file, durably.
    pub(super) fn create(dir: &Path, offset: LogOffset) -> Result<Self, LogError> {
        let path = Self::path(dir);
        let write = |out: &mut File| -> io::Result<()> { write!(out, "{0}{0}", offset.to_checksummed_line()) };
        write_atomically(&path, write).map_err(LogError::io("write", &path))?;
        let file = OpenOptions::new().write(true).open(&path).map_err(LogError::io("open", &path))?;
        Ok(Self { file, path, unsynced_line: 0 })
    }

    /// Records that the log is on disk up to this offset.
    pub(super) fn record(&self, offset: LogOffset) -> Result<(), LogError> {
        let at = self.unsynced_line * LINE_BYTES;
        let line = offset.to_checksummed_line();
        self.file.write_all_at(line.as_bytes(), at as u64).map_err(LogError::io("write", &self.path))
    }

    /// Records that the log is on disk up to this offset, and fsyncs that information too.
    pub(super) fn record_durably(&mut self, offset: LogOffset) -> Result<(), LogError> {
        self.record(offset)?;
        self.sync()?;
        self.unsynced_line = 1 - self.unsynced_line;
        Ok(())
    }

    pub(super) fn sync(&self) -> Result<(), LogError> {
        self.file.sync_data().map_err(LogError::io("sync", &self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offset(segment: u64, bytes: u64) -> LogOffset {
        LogOffset { segment, bytes }
    }

    fn recorded(dir: &Path) -> Option<LogOffset> {
        SyncedOffsetFile::open(dir).expect("one line is valid").map(|(_, offset)| offset)
    }

    #[test]
    fn a_damaged_synced_offset_file_yields_the_latest_or_previous_offset_or_an_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let (dir, path) = (dir.path(), SyncedOffsetFile::path(dir.path()));
        assert_eq!(recorded(dir), None);
        drop(SyncedOffsetFile::create(dir, offset(1, 64)).expect("created"));
        for next in [offset(1, 100), offset(1, 200), offset(2, 64), offset(2, 300)] {
            let (synced_offset, before) = SyncedOffsetFile::open(dir).expect("readable").expect("the file exists");
            synced_offset.record(next).expect("recorded");
            assert_eq!(recorded(dir), Some(next));
            let whole = fs::read(&path).expect("a file");
            for at in 0..whole.len() {
                let mut flipped = whole.clone();
                flipped[at] ^= 1;
                fs::write(&path, flipped).expect("written");
                let found = recorded(dir);
                assert!(found == Some(before) || found == Some(next), "byte {at}: {found:?}");
            }
            fs::write(&path, whole).expect("written");
        }
        for damaged in ["", "7\n", "no line\nat all\n"] {
            fs::write(&path, damaged).expect("written");
            let error = SyncedOffsetFile::open(dir).expect_err("damaged").to_string();
            assert!(error.contains("end is damaged"), "{error}");
        }
    }
}
