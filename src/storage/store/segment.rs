//! Segments: files of packed rows that never change once they are written.
//!
//! ```text
//! row     crc32c u32 (of the key and the value)  value
//! …
//! table   for each row, in postcard: key, length, summary
//! ```
//!
//! Opening the store reads only the tables. Where a table is, and its checksum, are in the [manifest](super::segments).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::directory::{Directory, Retired};
use super::error::StoreError;
use super::index::Place;
use crate::platform;
use crate::state::rows::{self, PackedKey};
use crate::storage::descriptors;
use crate::storage::durable::as_instant;

/// A segment is closed when it reaches this length. That bounds the work and the free space to rewrite one.
pub(super) const BYTES_MAX: u64 = 16 * 1024 * 1024;

/// With a bit for each row, a segment's record in the manifest stays below the 4 KiB that sled can take.
pub(super) const ROWS_MAX: usize = 16 * 1024;

const CRC_BYTES: usize = 4;

const WRITE_BUFFER_BYTES: usize = 256 * 1024;

/// Rows with no more than this between them are read together: copying it is cheaper than another system call.
const GAP_BYTES_MAX: u32 = 2048;

/// Where a segment's table is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct TableRef {
    offset: u32,
    len: u32,
    crc: u32,
}

/// What the table says about a row.
#[derive(Debug, Serialize)]
pub(super) struct TableEntry<'a> {
    pub(super) key: PackedKey,
    /// With the checksum.
    len: u32,
    /// See [`rows::summarize`].
    pub(super) summary: &'a [u8],
}

impl<'a> TableEntry<'a> {
    /// Also returns the bytes after it. serde would read the key byte by byte.
    fn take(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (key, rest) = bytes.split_first_chunk()?;
        let ((len, summary), rest) = postcard::take_from_bytes(rest).ok()?;
        Some((Self { key: *key, len, summary }, rest))
    }
}

/// A segment. Its file is opened for each read, so that gigabytes take no descriptors from clients.
#[derive(Debug)]
pub(super) struct Segment {
    file: SegmentFile,
    /// Where each row begins, and where the last one ends.
    offsets: Vec<u32>,
    pub(super) table: TableRef,
    damage: Mutex<Damage>,
}

/// What the last attempt to read has found damaged.
#[derive(Debug, Default)]
pub(super) struct Damage {
    pub(super) table: bool,
    pub(super) rows: BTreeMap<u16, PackedKey>,
    /// Whether a row was added since the whole segment was read.
    pub(super) is_new: bool,
}

impl Damage {
    pub(super) fn is_any(&self) -> bool {
        self.table || !self.rows.is_empty()
    }
}

/// A segment's file. Unless it is needed, it is deleted with the last reader.
#[derive(Debug)]
struct SegmentFile {
    number: u64,
    path: PathBuf,
    is_needed: AtomicBool,
    /// Stays locked until then.
    directory: Arc<Directory>,
}

impl Drop for SegmentFile {
    fn drop(&mut self) {
        if !*self.is_needed.get_mut() {
            // If this fails, or a crash undoes it, the file is removed when the store is opened again.
            let _ = fs::remove_file(&self.path);
            self.directory.retired().remove(&self.number);
        }
    }
}

impl SegmentFile {
    fn new(directory: &Arc<Directory>, number: u64, is_needed: bool) -> Self {
        let (path, is_needed) = (directory.segment_path(number), is_needed.into());
        Self { number, path, is_needed, directory: Arc::clone(directory) }
    }

    fn read(&self, offset: u32, len: u32) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; len as usize];
        match File::open(&self.path).and_then(|file| file.read_exact_at(&mut bytes, offset.into())) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(self.damaged("is missing")),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(self.damaged("is cut off")),
            Err(error) if is_bad_sector(&error) => Err(self.damaged("has a bad sector")),
            Err(error) => Err(StoreError::io("cannot read", &self.path)(error)),
        }
    }

    fn read_table(&self, table: TableRef) -> Result<Table, StoreError> {
        let mut bytes = self.read(table.offset, table.len)?;
        let difference = crc32c::crc32c(&bytes) ^ table.crc;
        let was_damaged = difference != 0;
        if was_damaged && flip_back(&mut bytes, difference).is_none() {
            return Err(self.damaged("has a damaged table"));
        }
        Ok(Table { bytes, was_damaged })
    }

    fn damaged(&self, how: &str) -> StoreError {
        self.directory.damaged(format!("{} {how}", self.path.display()))
    }
}

/// Corrects the one bit that changes the CRC-32C of these bytes by `difference`, if there is one. Without its table no row of
/// a segment can be found, so one bit there would cost them all. A wrong guess does no harm: rows have their own checksums,
/// and summaries add up to the digests of their topics.
fn flip_back(bytes: &mut [u8], difference: u32) -> Option<()> {
    const POLYNOMIAL: u32 = 0x82f6_3b78;
    // What a flip of the last bit changes, then of the one before it, and so on.
    let mut change = 1_u32;
    let bit = (0..8 * bytes.len()).rfind(|_| {
        change = (change >> 1) ^ ((change & 1) * POLYNOMIAL);
        change == difference
    })?;
    *bytes.get_mut(bit / 8)? ^= 1 << (bit % 8);
    Some(())
}

/// A table that matches its checksum.
#[derive(Debug)]
pub(super) struct Table {
    bytes: Vec<u8>,
    /// Whether it does so only after a correction.
    was_damaged: bool,
}

impl Table {
    /// The entries, with the numbers of their rows.
    pub(super) fn entries(&self) -> impl Iterator<Item = (u16, TableEntry<'_>)> {
        let mut rest = self.bytes.as_slice();
        (0..=u16::MAX).map_while(move |row| {
            let entry;
            (entry, rest) = TableEntry::take(rest)?;
            Some((row, entry))
        })
    }
}

impl Segment {
    /// Opens a segment of the manifest.
    pub(super) fn open(directory: &Arc<Directory>, number: u64, at: TableRef) -> Result<(Self, Table), StoreError> {
        let file = SegmentFile::new(directory, number, true);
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
        segment.damage().table = table.was_damaged;
        Ok((segment, table))
    }

    /// Opens a segment that no manifest names, by looking for where its table begins. `None` if it is torn or damaged.
    pub(super) fn find(directory: &Arc<Directory>, number: u64) -> Result<Option<(Self, Table)>, StoreError> {
        let path = directory.segment_path(number);
        let bytes = fs::read(&path).map_err(StoreError::io("cannot read", &path))?;
        let table_at = |offset: usize| {
            let (table, mut rows_bytes) = (bytes.get(offset..)?, 0);
            let mut rest = table;
            while !rest.is_empty() {
                let entry: TableEntry<'_>;
                rows::packed_key(rest.first_chunk::<{ size_of::<PackedKey>() }>()?)?;
                (entry, rest) = TableEntry::take(rest)?;
                rows_bytes = Some(rows_bytes + entry.len as usize).filter(|bytes| *bytes <= offset)?;
            }
            let (offset, len) = (u32::try_from(offset).ok()?, u32::try_from(table.len()).ok()?);
            (rows_bytes == offset as usize).then(|| TableRef { offset, len, crc: crc32c::crc32c(table) })
        };
        (1..bytes.len()).find_map(table_at).map(|table| Self::open(directory, number, table)).transpose()
    }

    fn new(file: SegmentFile, mut offsets: Vec<u32>, table: TableRef) -> Self {
        offsets.shrink_to_fit();
        Self { file, offsets, table, damage: Mutex::default() }
    }

    pub(super) fn number(&self) -> u64 {
        self.file.number
    }

    pub(super) fn rows(&self) -> usize {
        self.offsets.len() - 1
    }

    /// The length of all rows.
    pub(super) fn rows_bytes(&self) -> u64 {
        self.table.offset.into()
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.rows_bytes() + u64::from(self.table.len)
    }

    pub(super) fn row_bytes(&self, row: u16) -> u64 {
        self.span(row).1.into()
    }

    /// When its file was written.
    pub(super) fn written_at(&self) -> Result<Instant, StoreError> {
        let modified = fs::metadata(&self.file.path).and_then(|metadata| metadata.modified());
        modified.map(as_instant).map_err(StoreError::io("cannot read", &self.file.path))
    }

    /// Makes the file outlive this value. It must as soon as a manifest on disk may name it.
    pub(super) fn keep(&self) {
        self.file.is_needed.store(true, Ordering::Relaxed);
    }

    /// Lets the file go with its last reader.
    pub(super) fn retire(&self, unswept_since: Instant) {
        self.file.is_needed.store(false, Ordering::Relaxed);
        self.file.directory.retired().insert(self.number(), Retired { bytes: self.file_bytes(), unswept_since });
    }

    /// The value of a row, verified.
    pub(super) fn read(&self, row: u16, key: &PackedKey) -> Result<Vec<u8>, StoreError> {
        let (offset, len) = self.span(row);
        let value = self.file.read(offset, len).and_then(|mut bytes| match bytes.split_first_chunk() {
            Some((found, value)) if *found == crc(key, value) => {
                bytes.drain(..CRC_BYTES);
                Ok(bytes)
            }
            _ => Err(self.file.damaged(&format!("has a damaged row at offset {offset}"))),
        });
        match value {
            Ok(_) => drop(self.damage().rows.remove(&row)),
            Err(StoreError::Damaged { .. }) => {
                let mut damage = self.damage();
                damage.is_new |= damage.rows.insert(row, *key).is_none();
            }
            Err(_) => {}
        }
        value
    }

    /// As [`Self::read`] for each of these rows, which are in the order of the file. Neighbours take one system call together.
    pub(super) fn read_many(&self, rows: &[(u16, &PackedKey)]) -> Vec<Result<Vec<u8>, StoreError>> {
        let file = File::open(&self.file.path).ok();
        let mut values = Vec::with_capacity(rows.len());
        for run in rows.chunk_by(|(one, _), (next, _)| self.span(*next).0 <= self.end(*one) + GAP_BYTES_MAX) {
            match file.as_ref().and_then(|file| self.read_intact(file, run)) {
                Some(intact) => values.extend(intact.into_iter().map(Ok)),
                // To find out which of them fail, and why.
                None => values.extend(run.iter().map(|(row, key)| self.read(*row, key))),
            }
        }
        values
    }

    /// The values of neighbouring rows. `None` if anything is wrong with one, or was the last time.
    fn read_intact(&self, file: &File, run: &[(u16, &PackedKey)]) -> Option<Vec<Vec<u8>>> {
        let (first, last) = (run.first()?.0, run.last()?.0);
        if self.damage().rows.range(first..=last).next().is_some() {
            return None;
        }
        let (start, _) = self.span(first);
        let mut bytes = vec![0; (self.end(last) - start) as usize];
        file.read_exact_at(&mut bytes, start.into()).ok()?;
        let verified = |(row, key): &(u16, &PackedKey)| {
            let (offset, len) = self.span(*row);
            let (found, value) = bytes.get((offset - start) as usize..)?.get(..len as usize)?.split_first_chunk()?;
            (*found == crc(key, value)).then(|| value.to_vec())
        };
        run.iter().map(verified).collect()
    }

    pub(super) fn read_table(&self) -> Result<Table, StoreError> {
        let table = self.file.read_table(self.table);
        self.damage().table = matches!(table, Ok(Table { was_damaged: true, .. }) | Err(StoreError::Damaged { .. }));
        table
    }

    pub(super) fn damage(&self) -> MutexGuard<'_, Damage> {
        self.damage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The error for a segment whose damage is known.
    pub(super) fn damaged(&self) -> StoreError {
        self.file.damaged("has rows that can't be read")
    }

    /// Makes the next reads come from the disk, if the kernel agrees.
    pub(super) fn evict_from_cache(&self) {
        if let Ok(file) = File::open(&self.file.path) {
            platform::evict_from_cache(&file);
        }
    }

    /// The offset and the length of a row.
    fn span(&self, row: u16) -> (u32, u32) {
        let rest = self.offsets.get(row.into()..).unwrap_or_default();
        let [start, end] = rest.first_chunk().expect("places are those of existing rows");
        (*start, end - start)
    }

    /// The offset after a row.
    fn end(&self, row: u16) -> u32 {
        let (offset, len) = self.span(row);
        offset + len
    }
}

/// Writes a segment. If it is dropped, so is its file.
#[derive(Debug)]
pub(super) struct SegmentWriter {
    out: BufWriter<File>,
    file: SegmentFile,
    offsets: Vec<u32>,
    end: u32,
    table: Vec<u8>,
}

impl SegmentWriter {
    pub(super) fn create(directory: &Arc<Directory>) -> Result<Self, StoreError> {
        let file = SegmentFile::new(directory, directory.next_segment(), false);
        let out = descriptors::when_available(|| File::create_new(&file.path));
        let out = out.map_err(StoreError::io("cannot create", &file.path))?;
        let out = BufWriter::with_capacity(WRITE_BUFFER_BYTES, out);
        Ok(Self { out, file, offsets: vec![0], end: 0, table: Vec::new() })
    }

    pub(super) fn is_full(&self) -> bool {
        u64::from(self.end) >= BYTES_MAX || self.offsets.len() > ROWS_MAX
    }

    /// The segment must not be [full](Self::is_full).
    pub(super) fn append(&mut self, key: &PackedKey, value: &[u8]) -> Result<Place, StoreError> {
        let written = self.out.write_all(&crc(key, value)).and_then(|()| self.out.write_all(value));
        written.map_err(StoreError::io("cannot write", &self.file.path))?;
        let row = u16::try_from(self.offsets.len() - 1).expect("a segment has at most ROWS_MAX rows");
        let len = u32::try_from(CRC_BYTES + value.len()).expect("values are at most VALUE_BYTES_MAX");
        let entry = TableEntry { key: *key, len, summary: &rows::summarize(key, value) };
        postcard::to_io(&entry, &mut self.table).expect("a vector can grow");
        self.end += len;
        self.offsets.push(self.end);
        Ok(Place::new(self.file.number, row))
    }

    /// Writes the table, and syncs the file but not its name.
    pub(super) fn finish(mut self) -> Result<Segment, StoreError> {
        let written = self.out.write_all(&self.table).and_then(|()| self.out.flush());
        let synced = written.and_then(|()| self.out.get_ref().sync_data());
        synced.map_err(StoreError::io("cannot write", &self.file.path))?;
        let len = u32::try_from(self.table.len()).expect("a table is a few times as long as its rows at most");
        let table = TableRef { offset: self.end, len, crc: crc32c::crc32c(&self.table) };
        Ok(Segment::new(self.file, self.offsets, table))
    }
}

fn crc(key: &PackedKey, value: &[u8]) -> [u8; CRC_BYTES] {
    crc32c::crc32c_append(crc32c::crc32c(key), value).to_le_bytes()
}

pub(super) fn is_bad_sector(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}
