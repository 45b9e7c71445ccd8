//! Segments: files of rows that never change once they are written.
//!
//! ```text
//! row     crc32c u32 (of the key and the value)  value
//! …
//! table   for each row, in postcard: key, length, summary
//! ```
//!
//! A segment holds either packed rows or metadata rows, because metadata rows are replaced far sooner. A segment of
//! metadata rows is written to two files: these rows are small, and a topic's messages can't be read without its
//! metadata row.
//!
//! The *table* is the segment's table of contents, from which the index is built when the store is opened. The table's
//! location and checksum are in the [manifest](super::segments).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::directory::{Directory, RetiredSegment};
use super::error::StoreError;
use super::index::RowLocation;
use super::key::Key;
use crate::platform::{self, PacedWriter};
use crate::state::rows;
use crate::storage::descriptors;
use crate::storage::durable::as_instant;

/// The length of a full segment, unless the disk is small. It bounds the work and the free space that rewriting a
/// segment needs.
pub(super) const SEGMENT_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The maximum number of rows in a segment. The segment's manifest record has a bit for each row, and must stay below
/// the 4 KiB that sled stores safely.
pub(super) const ROWS_MAX: usize = 16 * 1024;

const CRC_BYTES: usize = 4;

const WRITE_BUFFER_BYTES: usize = 256 * 1024;

/// The largest gap between two rows that are read together. Reading such a gap is cheaper than another system call.
const COALESCED_READ_GAP_BYTES_MAX: u32 = 2048;

/// The largest gap between two rows that are prefetched together. Reading such a gap is cheaper than another request
/// to a volume.
const PREFETCH_GAP_BYTES_MAX: u32 = 32 * 1024;

/// The location and checksum of a segment's table of contents.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct TableLocation {
    offset: u32,
    len: u32,
    crc: u32,
}

/// A row's entry in a segment's table of contents.
#[derive(Debug)]
pub(super) struct TableEntry<'a> {
    pub(super) key: Key,
    /// The length of the stored row, including its checksum.
    len: u32,
    /// A [summary](rows::encode_message_index) of the messages in a packed row, which can be read at startup without
    /// reading the row. It is empty for a metadata row.
    pub(super) summary: &'a [u8],
}

impl<'a> TableEntry<'a> {
    /// Decodes the entry at the start of `bytes`, and also returns the remaining bytes.
    fn parse_prefix(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (key, rest) = Key::parse_prefix(bytes)?;
        let ((len, summary), rest) = postcard::take_from_bytes(rest).ok()?;
        Some((Self { key, len, summary }, rest))
    }

    fn append(table: &mut Vec<u8>, key: Key, value: &[u8]) {
        table.extend_from_slice(&key);
        let summary = key.packed().map(|key| rows::encode_message_index(key, value)).unwrap_or_default();
        postcard::to_extend(&(CRC_BYTES + value.len(), summary.as_slice()), table).expect("a vector can grow");
    }
}

/// An immutable file of rows. The file is opened for each read, so that a large store doesn't use up the descriptors
/// that clients need.
#[derive(Debug)]
pub(super) struct Segment {
    file: SegmentFile,
    /// Where each row begins, and where the last one ends.
    offsets: Vec<u32>,
    pub(super) table: TableLocation,
    damage: Mutex<Damage>,
}

/// The damage that reads have found in a segment.
#[derive(Debug, Default)]
pub(super) struct Damage {
    pub(super) in_table: bool,
    pub(super) rows: BTreeMap<u16, Key>,
    /// Whether damage was found in one of a metadata segment's two files.
    pub(super) in_one_file: bool,
    /// Whether a row that was not yet known to be damaged failed a read since the whole segment was last scanned.
    pub(super) needs_rescan: bool,
}

impl Damage {
    pub(super) fn has_any(&self) -> bool {
        self.is_hidden_by_redundancy() || !self.rows.is_empty()
    }

    /// Whether there is damage that redundancy hides from readers: in the table of contents, or in one of two files.
    pub(super) fn is_hidden_by_redundancy(&self) -> bool {
        self.in_table || self.in_one_file
    }
}

/// A segment's file, and its copy if it has one. Dropping this value deletes the files, unless `keep_on_drop` is set.
#[derive(Debug)]
struct SegmentFile {
    number: u64,
    paths: Vec<PathBuf>,
    keep_on_drop: AtomicBool,
    /// Keeps the store's directory locked for as long as the files are in use.
    directory: Arc<Directory>,
}

impl Drop for SegmentFile {
    fn drop(&mut self) {
        if !*self.keep_on_drop.get_mut() {
            // If this fails, or a crash undoes it, the files are removed when the store is opened again.
            for path in &self.paths {
                let _ = fs::remove_file(path);
            }
            self.directory.retired_segments().remove(&self.number);
        }
    }
}

impl SegmentFile {
    fn new(directory: &Arc<Directory>, number: u64, is_metadata: bool, keep_on_drop: bool) -> Self {
        let file_count = if is_metadata { 2 } else { 1 };
        let paths = directory.segment_paths(number).into_iter().take(file_count).collect();
        Self { number, paths, keep_on_drop: keep_on_drop.into(), directory: Arc::clone(directory) }
    }

    fn path(&self) -> &Path {
        self.paths.first().expect("a segment has a file")
    }

    /// Reads `len` bytes with `fill` from the first file that has them intact. Also returns whether it found damage.
    ///
    /// `crc_xor` returns the XOR of the actual and the expected checksum. If no file is intact and `may_correct_bit`
    /// is set, a single flipped bit is corrected. `describe_mismatch` provides the error text for a wrong checksum.
    fn read(
        &self,
        len: u32,
        fill: impl Fn(&File, &mut [u8]) -> io::Result<()>,
        may_correct_bit: bool,
        crc_xor: impl Fn(&[u8]) -> u32,
        describe_mismatch: impl Fn() -> String,
    ) -> Result<(Vec<u8>, bool), StoreError> {
        let mut corrected = None;
        let mut problems = Vec::new();

        for path in &self.paths {
            let mut bytes = vec![0; len as usize];
            let problem = match File::open(path).and_then(|file| fill(&file, &mut bytes)) {
                Ok(()) if crc_xor(&bytes) == 0 => return Ok((bytes, !problems.is_empty())),
                Ok(()) => {
                    if may_correct_bit
                        && correct_bit_flip(crc_xor(&bytes), &mut bytes).is_some()
                        && crc_xor(&bytes) == 0
                    {
                        corrected.get_or_insert(bytes);
                    }
                    describe_mismatch()
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => "is missing".to_owned(),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => "is cut off".to_owned(),
                Err(error) if is_bad_sector(&error) => "has a bad sector".to_owned(),
                Err(error) => return Err(StoreError::io("cannot read", path)(error)),
            };
            problems.push(problem);
        }

        match corrected {
            Some(bytes) => Ok((bytes, true)),
            None => Err(self.damaged(&problems.join(", and its copy "))),
        }
    }

    /// Reads the table of contents, and corrects a single flipped bit, which would otherwise make all of the segment's
    /// rows unreachable. A wrong correction can't go unnoticed: rows have their own checksums, and the table's message
    /// summaries are checked against the digests of their topics.
    fn read_table(&self, TableLocation { offset, len, crc }: TableLocation) -> Result<Table, StoreError> {
        let fill = |file: &File, bytes: &mut [u8]| self.directory.pacer.read_exact_at(file, bytes, offset.into());
        let read = self.read(len, fill, true, |bytes| crc32c::crc32c(bytes) ^ crc, || "has a damaged table".into());
        read.map(|(bytes, was_damaged)| Table { bytes, was_damaged })
    }

    fn damaged(&self, how: &str) -> StoreError {
        self.directory.damaged(format!("{} {how}", self.path().display()))
    }
}

/// Corrects the one bit that changes the CRC-32C of these bytes by `crc_xor`, if there is one.
fn correct_bit_flip(crc_xor: u32, bytes: &mut [u8]) -> Option<()> {
    const POLYNOMIAL: u32 = 0x82f6_3b78;

    // `change` is the effect on the CRC of flipping `bit`. Each step of the CRC's shift register moves it one bit
    // towards the start.
    let mut change = 1_u32;
    for bit in (0..8 * bytes.len()).rev() {
        change = (change >> 1) ^ ((change & 1) * POLYNOMIAL);
        if change == crc_xor {
            *bytes.get_mut(bit / 8)? ^= 1 << (bit % 8);
            return Some(());
        }
    }
    None
}

/// A segment's table of contents, verified against its checksum.
#[derive(Debug)]
pub(super) struct Table {
    bytes: Vec<u8>,
    /// Whether the table had to be corrected, or read from the segment's copy.
    was_damaged: bool,
}

impl Table {
    /// The entries, with the numbers of their rows.
    pub(super) fn entries(&self) -> impl Iterator<Item = (u16, TableEntry<'_>)> {
        let mut rest = self.bytes.as_slice();
        (0..=u16::MAX).map_while(move |row| {
            let (entry, after) = TableEntry::parse_prefix(rest)?;
            rest = after;
            Some((row, entry))
        })
    }
}

impl Segment {
    /// Opens a segment that the manifest lists, and reads its table of contents.
    pub(super) fn open(
        directory: &Arc<Directory>,
        number: u64,
        at: TableLocation,
        is_metadata: bool,
    ) -> Result<(Self, Table), StoreError> {
        let file = SegmentFile::new(directory, number, is_metadata, true);
        let table = file.read_table(at)?;

        let ends = table.entries().scan(0_u32, |end, (_, entry)| {
            *end = end.saturating_add(entry.len);
            Some(*end)
        });
        let offsets: Vec<u32> = [0].into_iter().chain(ends).collect();
        if offsets.last() != Some(&at.offset) {
            return Err(file.damaged("doesn't match its table"));
        }

        let segment = Self::new(file, offsets, at);
        segment.damage().in_table = table.was_damaged;
        Ok((segment, table))
    }

    fn new(file: SegmentFile, mut offsets: Vec<u32>, table: TableLocation) -> Self {
        offsets.shrink_to_fit();
        Self { file, offsets, table, damage: Mutex::default() }
    }

    pub(super) fn number(&self) -> u64 {
        self.file.number
    }

    /// Whether the segment holds metadata rows rather than packed rows.
    pub(super) fn is_metadata(&self) -> bool {
        self.file_count() > 1
    }

    /// The number of files that store the segment: two for metadata rows, and one for packed rows.
    pub(super) fn file_count(&self) -> u64 {
        self.file.paths.len() as u64
    }

    pub(super) fn paths(&self) -> &[PathBuf] {
        &self.file.paths
    }

    pub(super) fn rows(&self) -> usize {
        self.offsets.len() - 1
    }

    /// The total length of the segment's rows in bytes, without the table of contents.
    pub(super) fn total_row_bytes(&self) -> u64 {
        self.table.offset.into()
    }

    /// The total length of the segment's files, including its copy.
    pub(super) fn file_bytes(&self) -> u64 {
        self.file_count() * (self.total_row_bytes() + u64::from(self.table.len))
    }

    pub(super) fn row_bytes(&self, row: u16) -> u64 {
        self.row_offset_and_len(row).1.into()
    }

    /// The length of a row's value, without its checksum.
    pub(super) fn value_bytes(&self, row: u16) -> usize {
        (self.row_offset_and_len(row).1 as usize).saturating_sub(CRC_BYTES)
    }

    /// When the segment's file was written.
    pub(super) fn written_at(&self) -> Result<Instant, StoreError> {
        let path = self.file.paths.iter().find(|path| path.exists()).map_or(self.file.path(), PathBuf::as_path);
        let modified = fs::metadata(path).and_then(|metadata| metadata.modified());
        modified.map(as_instant).map_err(StoreError::io("cannot read", path))
    }

    /// Keeps the files when the segment is dropped. This must be called before any manifest that lists the segment can
    /// reach the disk.
    pub(super) fn keep_files_on_drop(&self) {
        self.file.keep_on_drop.store(true, Ordering::Relaxed);
    }

    pub(super) fn delete_files_on_drop(&self) {
        self.file.keep_on_drop.store(false, Ordering::Relaxed);
    }

    /// Marks the files for deletion, which happens when the last reader drops the segment.
    pub(super) fn retire(&self, unswept_since: Instant) {
        self.delete_files_on_drop();
        self.file
            .directory
            .retired_segments()
            .insert(self.number(), RetiredSegment { bytes: self.file_bytes(), unswept_since });
    }

    /// Reads and verifies the value of a row, and records whether the row is damaged.
    pub(super) fn read(&self, row: u16, key: Key) -> Result<Vec<u8>, StoreError> {
        let (offset, len) = self.row_offset_and_len(row);
        let fill = |file: &File, bytes: &mut [u8]| file.read_exact_at(bytes, offset.into());
        let crc_xor = |bytes: &[u8]| crc_difference(key, bytes);
        let describe_mismatch = || format!("has a damaged row at offset {offset}");

        match self.file.read(len, fill, self.is_metadata(), crc_xor, describe_mismatch) {
            Ok((mut bytes, was_damaged)) => {
                bytes.drain(..CRC_BYTES.min(bytes.len()));

                let mut damage = self.damage();
                damage.in_one_file |= was_damaged;
                damage.rows.remove(&row);
                Ok(bytes)
            }
            Err(error @ StoreError::Damaged { .. }) => {
                let mut damage = self.damage();
                damage.needs_rescan |= damage.rows.insert(row, key).is_none();
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Reads and verifies the values of `rows`, which must be in file order. Rows that are close together are read as
    /// one range. The reads are paced.
    pub(super) fn read_many(&self, rows: &[(u16, Key)]) -> Vec<Result<Vec<u8>, StoreError>> {
        let file = File::open(self.file.path()).ok();
        let mut values = Vec::with_capacity(rows.len());

        for region in rows.chunk_by(|one, next| self.gap_bytes(one.0, next.0) <= PREFETCH_GAP_BYTES_MAX) {
            let region_end = self.byte_range(region).end;
            let mut prefetched_end = 0;

            for run in region.chunk_by(|one, next| self.gap_bytes(one.0, next.0) <= COALESCED_READ_GAP_BYTES_MAX) {
                let range = self.byte_range(run);
                if let Some(file) = &file
                    && range.end > prefetched_end
                {
                    let remaining = range.start.max(prefetched_end)..region_end;
                    prefetched_end = self.file.directory.pacer.prefetch(file, &remaining);
                }

                match file.as_ref().and_then(|file| self.read_coalesced(file, run)) {
                    Some(intact) => values.extend(intact.into_iter().map(Ok)),
                    // Read the rows one by one, to find out which of them fail and why.
                    None => values.extend(run.iter().map(|(row, key)| self.read(*row, *key))),
                }
            }
        }
        values
    }

    /// The distance between the end of `row` and the start of `later_row`.
    fn gap_bytes(&self, row: u16, later_row: u16) -> u32 {
        self.row_offset_and_len(later_row).0.saturating_sub(self.row_end_offset(row))
    }

    /// The part of the file that spans `rows`, which must be in file order.
    fn byte_range(&self, rows: &[(u16, Key)]) -> Range<u64> {
        let start = rows.first().map_or(0, |(row, _)| self.row_offset_and_len(*row).0);
        let end = rows.last().map_or(0, |(row, _)| self.row_end_offset(*row));
        u64::from(start)..u64::from(end)
    }

    /// Reads nearby rows as one range. Returns `None` if the read fails, if a requested row is damaged, or if
    /// any row from the first to the last, requested or not, was damaged when it was last read.
    fn read_coalesced(&self, file: &File, run: &[(u16, Key)]) -> Option<Vec<Vec<u8>>> {
        let first = run.first()?.0;
        let last = run.last()?.0;
        if self.damage().rows.range(first..=last).next().is_some() {
            return None;
        }

        let (start, _) = self.row_offset_and_len(first);
        let mut bytes = vec![0; (self.row_end_offset(last) - start) as usize];
        self.file.directory.pacer.read_exact_at(file, &mut bytes, start.into()).ok()?;

        let verified = |(row, key): &(u16, Key)| {
            let (offset, len) = self.row_offset_and_len(*row);
            let bytes = bytes.get((offset - start) as usize..)?.get(..len as usize)?;
            if crc_difference(*key, bytes) != 0 {
                return None;
            }
            bytes.get(CRC_BYTES..).map(<[u8]>::to_vec)
        };
        run.iter().map(verified).collect()
    }

    pub(super) fn read_table(&self) -> Result<Table, StoreError> {
        let table = self.file.read_table(self.table);
        self.damage().in_table = matches!(table, Ok(Table { was_damaged: true, .. }) | Err(StoreError::Damaged { .. }));
        table
    }

    pub(super) fn damage(&self) -> MutexGuard<'_, Damage> {
        self.damage.lock()
    }

    /// Builds a [`StoreError::Damaged`] that names the segment's file, followed by the description `how`.
    pub(super) fn damaged(&self, how: &str) -> StoreError {
        self.file.damaged(how)
    }

    /// Asks the kernel to drop the files from the page cache, so that the next reads come from the disk.
    pub(super) fn evict_from_cache(&self) {
        for file in self.file.paths.iter().flat_map(File::open) {
            platform::evict_from_cache(&file);
        }
    }

    /// Records damage if the segment's two files differ. Ordinary reads would miss damage in the copy, because they use
    /// it only when the first file fails.
    pub(super) fn compare_files(&self) -> Result<(), StoreError> {
        let [file, copy] = self.file.paths.as_slice() else { return Ok(()) };
        let read = |path: &Path| -> io::Result<Vec<u8>> {
            let file = File::open(path)?;
            let mut bytes = vec![0; self.table.offset as usize + self.table.len as usize];
            self.file.directory.pacer.read_exact_at(&file, &mut bytes, 0)?;
            Ok(bytes)
        };

        let differ = match read(file).and_then(|bytes| Ok(bytes != read(copy)?)) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => true,
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_bad_sector(&error) => true,
            compared => compared.map_err(StoreError::io("cannot read", file))?,
        };
        self.damage().in_one_file |= differ;
        Ok(())
    }

    /// Returns the corrupt value of a damaged row from each readable file. The result is empty if any file has the row
    /// intact.
    pub(super) fn corrupt_values(&self, row: u16, key: Key) -> Vec<Vec<u8>> {
        let (offset, len) = self.row_offset_and_len(row);
        let read = |file: File| {
            let mut bytes = vec![0; len as usize];
            file.read_exact_at(&mut bytes, offset.into()).ok().map(|()| bytes)
        };
        let stored: Vec<_> = self.file.paths.iter().flat_map(File::open).filter_map(read).collect();

        if stored.iter().any(|bytes| crc_difference(key, bytes) == 0) {
            return Vec::new();
        }
        stored.iter().filter_map(|bytes| Some(bytes.get(CRC_BYTES..)?.to_vec())).collect()
    }

    /// The offset and the length of a row.
    fn row_offset_and_len(&self, row: u16) -> (u32, u32) {
        let rest = self.offsets.get(row.into()..).unwrap_or_default();
        let [start, end] = rest.first_chunk().expect("row numbers refer to existing rows");
        (*start, end - start)
    }

    /// The offset after a row.
    fn row_end_offset(&self, row: u16) -> u32 {
        let (offset, len) = self.row_offset_and_len(row);
        offset + len
    }
}

/// Writes a new segment. Dropping an unfinished writer deletes its files.
#[derive(Debug)]
pub(super) struct SegmentWriter {
    outputs: Vec<BufWriter<PacedWriter>>,
    file: SegmentFile,
    offsets: Vec<u32>,
    end: u32,
    table: Vec<u8>,
}

impl SegmentWriter {
    pub(super) fn create(directory: &Arc<Directory>, is_metadata: bool) -> Result<Self, StoreError> {
        let file = SegmentFile::new(directory, directory.next_segment_number(), is_metadata, false);
        let create = |path: &PathBuf| {
            let out = descriptors::retry_while_exhausted(|| File::create_new(path));
            let out = out.map_err(StoreError::io("cannot create", path))?;
            Ok(BufWriter::with_capacity(WRITE_BUFFER_BYTES, directory.pacer.writer(out)))
        };
        let outputs = file.paths.iter().map(create).collect::<Result<_, StoreError>>()?;
        Ok(Self { outputs, file, offsets: vec![0], end: 0, table: Vec::new() })
    }

    pub(super) fn is_full(&self) -> bool {
        u64::from(self.end) * self.outputs.len() as u64 >= self.file.directory.segment_bytes
            || self.offsets.len() > ROWS_MAX
    }

    /// Appends a row and returns its location. The segment must not be [full](Self::is_full).
    pub(super) fn append(&mut self, key: Key, value: &[u8]) -> Result<RowLocation, StoreError> {
        let crc = crc(key, value).to_le_bytes();
        for out in &mut self.outputs {
            let written = out.write_all(&crc).and_then(|()| out.write_all(value));
            written.map_err(StoreError::io("cannot write", self.file.path()))?;
        }

        let row = u16::try_from(self.offsets.len() - 1).expect("a segment has at most ROWS_MAX rows");
        TableEntry::append(&mut self.table, key, value);
        self.end += u32::try_from(CRC_BYTES + value.len()).expect("values are at most VALUE_BYTES_MAX");
        self.offsets.push(self.end);
        Ok(RowLocation::new(self.file.number, row))
    }

    /// Writes the table of contents and syncs the files. The caller must sync their directory.
    pub(super) fn finish(mut self) -> Result<Segment, StoreError> {
        let cannot_write = || StoreError::io("cannot write", self.file.path());
        for out in &mut self.outputs {
            out.write_all(&self.table).map_err(cannot_write())?;
            out.flush().map_err(cannot_write())?;
        }
        for out in &self.outputs {
            out.get_ref().file().sync_data().map_err(cannot_write())?;
        }

        let len = u32::try_from(self.table.len()).expect("a table is a few times as long as its rows at most");
        let table = TableLocation { offset: self.end, len, crc: crc32c::crc32c(&self.table) };
        Ok(Segment::new(self.file, self.offsets, table))
    }
}

/// The disk space that a row takes in a segment's files, or zero if the row belongs in sled.
pub(super) fn disk_bytes(key: &[u8], value: &[u8]) -> u64 {
    let Some(key) = Key::parse(key) else { return 0 };
    let mut entry = Vec::new();
    TableEntry::append(&mut entry, key, value);
    ((CRC_BYTES + value.len() + entry.len()) * (1 + usize::from(key.is_metadata()))) as u64
}

fn crc(key: Key, value: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&key), value)
}

/// The XOR of a row's stored and computed checksums, which is zero if the row is intact.
fn crc_difference(key: Key, stored: &[u8]) -> u32 {
    stored.split_first_chunk().map_or(u32::MAX, |(found, value)| u32::from_le_bytes(*found) ^ crc(key, value))
}

pub(super) fn is_bad_sector(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}
