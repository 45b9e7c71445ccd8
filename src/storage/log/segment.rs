//! Segments: the files of the log.
//!
//! ```text
//! magic │ version u32 │ number u64 │ previous u64 │ first u64 │ next u64 │ body u64 │ salt u32 │ crc32c u32
//! records that repeat the last purge, vote and committed log id
//! body: new records
//! ```
//!
//! Segments are numbered without gaps. Each begins with a *preamble* that holds everything that recovery needs from
//! earlier segments, so that those can be deleted. A segment gets its final name only after its preamble is synced, so
//! a missing preamble means corruption.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Instant;

use bytes::Bytes;

use super::error::LogError;
use super::record::{RawRecord, Record};
use super::view::LogState;
use crate::domain::LogIndex;
use crate::storage::descriptors;
use crate::storage::durable::sync_directory;

/// The only version that this build reads and writes.
pub(super) const FORMAT_VERSION: u32 = 1;

const MAGIC: [u8; 8] = *b"repl-log";
const SUFFIX: &str = ".seg";
/// The extension of a segment that is still being created. Recovery ignores such files.
const TEMP_EXTENSION: &str = "new";

/// The location of an entry's record on disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Location {
    pub(super) segment: u64,
    pub(super) offset: u64,
    /// The length of the record.
    pub(super) bytes: usize,
}

/// One file of the log. Only the writer keeps a file open, so that a long log doesn't use up the descriptors that
/// clients need.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) path: PathBuf,
    pub(super) salt: u32,
    /// The segment's final length and closing time, which are set when the next segment begins.
    pub(super) closed: OnceLock<ClosedSegment>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ClosedSegment {
    pub(super) bytes: u64,
    pub(super) at: Instant,
}

/// The fixed-length beginning of a segment.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) number: u64,
    /// The length of the previous segment, or 0 if there is none. Recovery uses it to detect that the previous segment
    /// was truncated.
    pub(super) previous_segment_bytes: u64,
    /// The indexes of the log's oldest entry and of its next entry, at the time when this segment was created.
    pub(super) first: LogIndex,
    pub(super) next: LogIndex,
    /// The offset at which appended records begin. Everything before it was synced before the file got its final name.
    pub(super) body_offset: u64,
    pub(super) salt: u32,
}

impl Header {
    const SALT_OFFSET: usize = 8 + 4 + 5 * 8;
    pub(super) const BYTES: usize = Self::SALT_OFFSET + 4 + 4;

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        for field in [self.number, self.previous_segment_bytes, self.first.get(), self.next.get(), self.body_offset] {
            bytes.extend_from_slice(&field.to_le_bytes());
        }
        bytes.extend_from_slice(&self.salt.to_le_bytes());
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Decodes a header. The version is checked before the checksum, because other versions may have a different
    /// layout.
    fn decode(bytes: &[u8]) -> Result<Self, BadHeader> {
        let mut rest = bytes;
        if take_bytes(&mut rest)? != MAGIC {
            return Err(BadHeader::Damaged);
        }
        let version = u32::from_le_bytes(take_bytes(&mut rest)?);
        if version != FORMAT_VERSION {
            return Err(BadHeader::Version(version));
        }

        let header = Self {
            number: u64::from_le_bytes(take_bytes(&mut rest)?),
            previous_segment_bytes: u64::from_le_bytes(take_bytes(&mut rest)?),
            first: LogIndex::new(u64::from_le_bytes(take_bytes(&mut rest)?)),
            next: LogIndex::new(u64::from_le_bytes(take_bytes(&mut rest)?)),
            body_offset: u64::from_le_bytes(take_bytes(&mut rest)?),
            salt: u32::from_le_bytes(take_bytes(&mut rest)?),
        };

        let covered = bytes.get(..Self::BYTES - 4).ok_or(BadHeader::Damaged)?;
        let crc = u32::from_le_bytes(take_bytes(&mut rest)?);
        if crc32c::crc32c(covered) == crc { Ok(header) } else { Err(BadHeader::Damaged) }
    }
}

enum BadHeader {
    Damaged,
    Version(u32),
}

fn take_bytes<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], BadHeader> {
    let (taken, rest) = bytes.split_first_chunk().ok_or(BadHeader::Damaged)?;
    *bytes = rest;
    Ok(*taken)
}

impl Segment {
    /// Creates a segment that begins in `state` and has these `entries`, atomically and durably. Returns its file and
    /// the offset of its body. The caller must update the [saved fsync offset](super::synced_offset) before anything in
    /// the segment is acknowledged.
    pub(super) fn create(
        dir: &Path,
        number: u64,
        previous_segment_bytes: u64,
        state: &LogState,
        entries: Vec<Record>,
    ) -> Result<(Self, File, u64), LogError> {
        let salt = fastrand::u32(..);
        let mut preamble = Vec::new();
        for record in state.records().into_iter().chain(entries) {
            record.encode(salt, 0, &mut preamble);
        }
        let body_offset = (Header::BYTES + preamble.len()) as u64;
        let header = Header { number, previous_segment_bytes, first: state.first, next: state.next, body_offset, salt };

        let path = path(dir, number);
        let temp = path.with_extension(TEMP_EXTENSION);
        // This overwrites any temporary file that a crash has left.
        let create = || OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temp);
        let file = descriptors::retry_while_exhausted(create).map_err(LogError::io("create", &temp))?;
        file.write_all_at(&[header.encode(), preamble].concat(), 0).map_err(LogError::io("write", &temp))?;
        file.sync_all().map_err(LogError::io("sync", &temp))?;

        fs::rename(&temp, &path).map_err(LogError::io("rename", &path))?;
        sync_dir(dir)?;
        Ok((Self { number, path, salt, closed: OnceLock::new() }, file, body_offset))
    }

    /// Fails if the segment's path no longer leads to `file`. Writes and fsyncs keep succeeding in a directory that was
    /// deleted or lazily unmounted, but the data would be gone after a restart.
    pub(super) fn check_file_still_exists(&self, file: &File) -> Result<(), LogError> {
        let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let is_gone = match (file.metadata().map(id), fs::metadata(&self.path).map(id)) {
            (Ok(open), Ok(found)) => open != found,
            // Errors other than `NotFound` may be transient. If they affect the open file, a write reports them.
            (_, found) => found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound),
        };

        if is_gone {
            let gone = io::Error::new(io::ErrorKind::NotFound, "it was deleted, moved or unmounted while in use");
            return Err(LogError::io("find", &self.path)(gone));
        }
        Ok(())
    }

    /// Reads all of a segment.
    pub(super) fn load(dir: &Path, number: u64) -> Result<(Self, Header, Vec<u8>), LogError> {
        let path = path(dir, number);
        let bytes = fs::read(&path).map_err(LogError::io("read", &path))?;
        let header = match Header::decode(&bytes) {
            Ok(header) if header.number == number => header,
            Ok(_) => return Err(damaged(&path, 0, "its header doesn't match its file name")),
            Err(BadHeader::Damaged) => return Err(damaged(&path, 0, "its header is damaged")),
            Err(BadHeader::Version(found)) => return Err(LogError::Version { file: path, found }),
        };
        Ok((Self { number, path, salt: header.salt, closed: OnceLock::new() }, header, bytes))
    }

    /// Reads a segment that may be damaged, and returns `None` in place of a damaged header. The header's checksum salt
    /// is then used unverified, which is safe because no record is valid under a wrong salt. A file counts as empty if
    /// the disk can't read it, or if its header belongs to another segment.
    pub(super) fn load_possibly_damaged(dir: &Path, number: u64) -> Result<(Self, Option<Header>, Vec<u8>), LogError> {
        let path = path(dir, number);
        let bytes = match Self::load(dir, number) {
            Ok((segment, header, bytes)) => return Ok((segment, Some(header), bytes)),
            Err(error) if !error.is_damage() => return Err(error),
            Err(_) => fs::read(&path).ok().filter(|bytes| Header::decode(bytes).is_err()).unwrap_or_default(),
        };

        let salt =
            bytes.get(Header::SALT_OFFSET..).and_then(<[u8]>::first_chunk).copied().map_or(0, u32::from_le_bytes);
        Ok((Self { number, path, salt, closed: OnceLock::new() }, None, bytes))
    }

    pub(super) fn open(&self) -> Result<File, LogError> {
        let open = || OpenOptions::new().read(true).write(true).open(&self.path);
        descriptors::retry_while_exhausted(open).map_err(LogError::io("open", &self.path))
    }

    /// Reads the payload of the entry `index`, whose record is at `location`.
    pub(super) fn read(&self, file: &File, index: LogIndex, location: Location) -> Result<Bytes, LogError> {
        let mut bytes = vec![0; location.bytes];
        file.read_exact_at(&mut bytes, location.offset).map_err(LogError::io("read", &self.path))?;
        match RawRecord::parse(&bytes, self.salt).and_then(|raw_record| raw_record.decode()) {
            Some(Record::Entry { index: found, payload }) if found == index => Ok(payload),
            _ => Err(self.damaged(location.offset, "the entry is damaged")),
        }
    }

    pub(super) fn damaged(&self, offset: u64, what: &'static str) -> LogError {
        damaged(&self.path, offset, what)
    }
}

fn damaged(path: &Path, offset: u64, what: &'static str) -> LogError {
    LogError::Damaged { file: path.to_path_buf(), offset, what }
}

pub(super) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016}{SUFFIX}"))
}

/// The numbers of the segments in a directory, sorted. Ignores other files.
pub(super) fn list(dir: &Path) -> Result<Vec<u64>, LogError> {
    let cannot_list = |error| LogError::io("list", dir)(error);
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir).map_err(cannot_list)? {
        let name = entry.map_err(cannot_list)?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(SUFFIX)?.parse().ok());
        numbers.extend(number.filter(|number| path(dir, *number).file_name() == Some(&name)));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Deletes a segment, durably, so that a crash can't leave a gap in the numbers.
pub(super) fn delete(dir: &Path, number: u64) -> Result<(), LogError> {
    let path = path(dir, number);
    fs::remove_file(&path).map_err(LogError::io("delete", &path))?;
    sync_dir(dir)
}

/// Fsyncs the directory, so that the creation and deletion of its files are durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), LogError> {
    sync_directory(dir).map_err(LogError::io("sync", dir))
}
