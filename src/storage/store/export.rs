//! Exports: all rows (key-value pairs) of a store in one file, for backups and for other nodes.
//!
//! ```text
//! "REPLROWS"  version u32
//! block       length u32  rows u32  crc32c u32 (of the length, the number of rows and the payload)  payload
//! …           payload: key length u32  value length u32  key  value, row after row, in the order of the keys
//! end         a block of length 0, then rows u64  SHA-256 of everything before it
//! ```
//!
//! Numbers are little-endian. With the block checksums a reader can use each block as it arrives. The digest covers and
//! identifies the whole file.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read};
use std::iter;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};

use super::error::StoreError;
use super::{KEY_BYTES_MAX, Row, VALUE_BYTES_MAX};
use crate::platform;

const MAGIC: &[u8; 8] = b"REPLROWS";

/// The version of the file format.
const VERSION: u32 = 1;

/// The first bytes of an export: [`MAGIC`], followed by [`VERSION`].
pub(super) const HEADER: [u8; 12] = *b"REPLROWS\x01\0\0\0";

/// A block is closed when it reaches this length.
pub(super) const BLOCK_BYTES: usize = 256 * 1024;

/// The size of the two length fields that precede a row's key and value.
pub(super) const ROW_HEADER_BYTES: usize = 8;

/// The length of a nearly full block plus the largest row. A block that claims to be longer is damaged, and is not read
/// into memory.
const BLOCK_BYTES_MAX: usize = BLOCK_BYTES + ROW_HEADER_BYTES + KEY_BYTES_MAX + VALUE_BYTES_MAX;

/// How many bytes a reader consumes before it [frees their disk space](Reader::with_hole_punching).
const HOLE_PUNCH_STEP_BYTES: u64 = 1024 * 1024;

/// An exported file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    pub file: PathBuf,
    pub bytes: u64,
    pub rows: u64,
    /// SHA-256 of the file, without its last 32 bytes, which are this digest.
    pub digest: [u8; 32],
}

/// A block of an export that is being encoded.
pub(super) struct Block {
    bytes: Vec<u8>,
    rows: u32,
}

impl Block {
    /// The size of a block's header, which holds the length, the number of rows, and the checksum.
    pub(super) const HEADER_BYTES: usize = 12;

    pub(super) fn new() -> Self {
        Self { bytes: vec![0; Self::HEADER_BYTES], rows: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.remaining_bytes() == 0
    }

    /// The number of bytes that can be added before the block is full.
    pub(super) fn remaining_bytes(&self) -> usize {
        (Self::HEADER_BYTES + BLOCK_BYTES).saturating_sub(self.bytes.len())
    }

    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        for length in [key.len(), value.len()] {
            self.bytes.extend_from_slice(&length_u32(length).to_le_bytes());
        }
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.rows += 1;
    }

    /// Completes the block by writing its length, row count and checksum into its header.
    pub(super) fn sealed(mut self) -> Self {
        let (head, payload) = self.bytes.split_at_mut(Self::HEADER_BYTES);
        let header = BlockHeader { length: length_u32(payload.len()), rows: self.rows };
        head.copy_from_slice(&[header.encode().as_slice(), &header.crc(payload).to_le_bytes()].concat());
        self
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Computes an export's trailer (the row count and the digest) from its blocks.
#[derive(Clone)]
pub(super) struct Trailer {
    hash: Context,
    blocks: usize,
    rows: u64,
}

impl fmt::Debug for Trailer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Trailer").field("blocks", &self.blocks).finish_non_exhaustive()
    }
}

impl Trailer {
    /// The size of an encoded trailer: an empty block, the row count, and the digest.
    pub(super) const BYTES: usize = Block::HEADER_BYTES + size_of::<u64>() + 32;

    pub(super) fn new() -> Self {
        let mut hash = Context::new(&SHA256);
        hash.update(&HEADER);
        Self { hash, blocks: 0, rows: 0 }
    }

    pub(super) fn add(&mut self, block: &Block) {
        self.hash.update(&block.bytes);
        self.blocks += 1;
        self.rows += u64::from(block.rows);
    }

    /// The number of blocks that were added.
    pub(super) fn blocks(&self) -> usize {
        self.blocks
    }

    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the encoded trailer and the export's digest, which is also the trailer's last field.
    pub(super) fn finish(mut self) -> (Vec<u8>, [u8; 32]) {
        let end = [Block::new().sealed().bytes(), &self.rows.to_le_bytes()].concat();
        self.hash.update(&end);
        let digest = digest_of(self.hash);
        ([end.as_slice(), &digest].concat(), digest)
    }
}

/// The rows of an exported file, sorted by key. Reads one block at a time. If no item is an error, the whole file is
/// valid.
pub(crate) fn exported_rows(file: &Path) -> Result<impl Iterator<Item = Result<Row, StoreError>>, StoreError> {
    Ok(Reader::open(file)?.rows())
}

/// Reads an export, and verifies each block before returning its rows.
pub(super) struct Reader<'a, R = BufReader<File>> {
    /// The path that errors name.
    file: &'a Path,
    input: R,
    /// How many bytes were read from `input`.
    offset: u64,
    hash: Context,
    rows: u64,
    /// The key of the previous row. Keys must be strictly increasing, which rules out duplicates.
    last_key: Option<Vec<u8>>,
    /// A writable handle to the file, and the offset up to which its disk space is freed. Only
    /// [`Self::with_hole_punching`] sets this.
    hole_punching: Option<(File, u64)>,
}

impl<'a> Reader<'a> {
    pub(super) fn open(file: &'a Path) -> Result<Self, StoreError> {
        let input = BufReader::new(File::open(file).map_err(StoreError::io("cannot open", file))?);
        Self::new(file, input)
    }

    /// Makes the reader free the disk space of what it has read by punching holes, if the file system supports that.
    /// This destroys the file.
    pub(super) fn with_hole_punching(self) -> Result<Self, StoreError> {
        let file = OpenOptions::new().write(true).open(self.file).map_err(StoreError::io("cannot open", self.file))?;
        Ok(Self { hole_punching: Some((file, 0)), ..self })
    }

    /// An upper bound on the disk space that the file still takes after it was read with [`Self::with_hole_punching`].
    pub(super) fn unfreed_bytes(&self) -> Result<u64, StoreError> {
        let file = OpenOptions::new().write(true).open(self.file).map_err(StoreError::io("cannot open", self.file))?;
        let bytes = file.metadata().map_err(StoreError::io("cannot read", self.file))?.len();
        // Punching a hole past the end of the file tests for support without changing any data.
        let can_free = platform::punch_hole(&file, &(bytes..bytes + 1)).is_ok();
        Ok(if can_free { bytes.min(HOLE_PUNCH_STEP_BYTES + BLOCK_BYTES as u64) } else { bytes })
    }
}

impl<'a, R: Read> Reader<'a, R> {
    pub(super) fn new(file: &'a Path, input: R) -> Result<Self, StoreError> {
        let mut reader =
            Self { file, input, offset: 0, hash: Context::new(&SHA256), rows: 0, last_key: None, hole_punching: None };

        if reader.read_array::<8>()? != *MAGIC {
            return Err(reader.bad_export("its file format is not recognized"));
        }
        match u32::from_le_bytes(reader.read_array()?) {
            VERSION => Ok(reader),
            found => Err(StoreError::Version { path: file.to_owned(), found, known: VERSION }),
        }
    }

    pub(super) fn rows(mut self) -> impl Iterator<Item = Result<Row, StoreError>> {
        let blocks = iter::from_fn(move || self.next_block().transpose()).map(|block| match block {
            Ok(rows) => rows.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        });
        blocks.flatten().fuse()
    }

    fn free_what_was_read(&mut self) {
        if let Some((file, freed)) = &mut self.hole_punching
            && self.offset - *freed >= HOLE_PUNCH_STEP_BYTES
        {
            let _ = platform::punch_hole(file, &(*freed..self.offset));
            *freed = self.offset;
        }
    }

    /// The rows of the next block, or `None` when the whole file has been read and verified.
    fn next_block(&mut self) -> Result<Option<Vec<Row>>, StoreError> {
        self.free_what_was_read();

        let header = BlockHeader::decode(self.read_array()?);
        let crc = u32::from_le_bytes(self.read_array()?);
        let length = usize::try_from(header.length).unwrap_or(usize::MAX);
        if length > BLOCK_BYTES_MAX {
            return Err(self.bad_export("a block is too long"));
        }

        let mut block = Vec::new();
        let taken = self.input.by_ref().take(u64::from(header.length)).read_to_end(&mut block);
        taken.map_err(StoreError::io("cannot read", self.file))?;
        self.offset += block.len() as u64;
        self.hash.update(&block);
        if block.len() != length || header.crc(&block) != crc {
            return Err(self.bad_export("a block doesn't match its checksum"));
        }

        if block.is_empty() {
            return self.finish().map(|()| None);
        }
        self.decode_rows(&block, header.rows).map(Some)
    }

    fn decode_rows(&mut self, mut block: &[u8], count: u32) -> Result<Vec<Row>, StoreError> {
        let mut rows = Vec::new();
        while !block.is_empty() {
            let (key, value, rest) =
                split_row(block).ok_or_else(|| self.bad_export("a row is longer than its block"))?;
            if self.last_key.as_ref().is_some_and(|last| last.as_slice() >= key) {
                return Err(self.bad_export("its rows are not sorted"));
            }
            key.clone_into(self.last_key.get_or_insert_default());
            rows.push((key.to_vec(), value.to_vec()));
            block = rest;
        }

        if u32::try_from(rows.len()) != Ok(count) {
            return Err(self.bad_export("a block has a wrong number of rows"));
        }
        self.rows += u64::from(count);
        Ok(rows)
    }

    fn finish(&mut self) -> Result<(), StoreError> {
        let rows = u64::from_le_bytes(self.read_array()?);
        let digest = digest_of(self.hash.clone());
        if rows != self.rows || self.read_array::<32>()? != digest {
            return Err(self.bad_export("it doesn't match its digest"));
        }

        let rest = self.input.read(&mut [0]).map_err(StoreError::io("cannot read", self.file))?;
        if rest == 0 { Ok(()) } else { Err(self.bad_export("it has data after its end")) }
    }

    fn read_array<const LEN: usize>(&mut self) -> Result<[u8; LEN], StoreError> {
        let mut bytes = [0; LEN];
        self.input.read_exact(&mut bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.bad_export("it is incomplete"),
            _ => StoreError::io("cannot read", self.file)(error),
        })?;
        self.offset += LEN as u64;
        self.hash.update(&bytes);
        Ok(bytes)
    }

    fn bad_export(&self, what: &str) -> StoreError {
        StoreError::BadExport { file: self.file.to_owned(), what: what.to_owned() }
    }
}

struct BlockHeader {
    length: u32,
    rows: u32,
}

impl BlockHeader {
    fn encode(&self) -> [u8; 8] {
        (u64::from(self.rows) << 32 | u64::from(self.length)).to_le_bytes()
    }

    fn decode(bytes: [u8; 8]) -> Self {
        let [a, b, c, d, rows @ ..] = bytes;
        Self { length: u32::from_le_bytes([a, b, c, d]), rows: u32::from_le_bytes(rows) }
    }

    fn crc(&self, block: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&self.encode()), block)
    }
}

fn digest_of(hash: Context) -> [u8; 32] {
    hash.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn split_row(block: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (key_len, rest) = split_length(block)?;
    let (value_len, rest) = split_length(rest)?;
    let (key, rest) = rest.split_at_checked(key_len)?;
    let (value, rest) = rest.split_at_checked(value_len)?;
    Some((key, value, rest))
}

fn split_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    Some((usize::try_from(u32::from_le_bytes(*length)).ok()?, rest))
}

fn length_u32(length: usize) -> u32 {
    u32::try_from(length).expect("a block exceeds 256 KiB by one row at most, and rows are far smaller than 4 GiB")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::fuzz::{Target, tmpfs_dir};

    /// An export of one block, whose header claims `rows` rows. Its checksums and its digest match.
    fn export_of(keys: &[u8], rows: u32) -> Vec<u8> {
        let mut block = Block::new();
        keys.iter().for_each(|key| block.push(&[*key], b"value"));
        let block = Block { rows, ..block }.sealed();
        let mut trailer = Trailer::new();
        trailer.add(&block);
        [&HEADER, block.bytes(), &trailer.finish().0].concat()
    }

    /// The number of rows that a reader returns before it refuses `input`, and its reason.
    fn refusal(input: impl Read) -> (usize, String) {
        let mut rows = 0;
        let read = Reader::new(Path::new("export"), input)
            .and_then(|reader| reader.rows().try_for_each(|row| row.map(|_| rows += 1)));
        match read {
            Err(StoreError::BadExport { what, .. }) => (rows, what),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_malformed_export_is_refused_before_any_row_of_a_bad_block_is_returned() {
        let intact = export_of(&[1, 2], 2);
        let flipped = |at: usize| {
            let mut bytes = intact.clone();
            bytes[at] ^= 1;
            bytes
        };

        for (bytes, rows, what) in [
            (b"some other kind of file".to_vec(), 0, "its file format is not recognized"),
            (flipped(intact.len() - Trailer::BYTES - 1), 0, "a block doesn't match its checksum"),
            (export_of(&[2, 1], 2), 0, "its rows are not sorted"),
            (export_of(&[1, 1], 2), 0, "its rows are not sorted"),
            (export_of(&[1, 2], 3), 0, "a block has a wrong number of rows"),
            (flipped(intact.len() - 1), 2, "it doesn't match its digest"),
        ] {
            assert_eq!(refusal(bytes.as_slice()), (rows, what.to_owned()));
        }
    }

    #[test]
    fn a_block_with_an_impossible_length_is_not_read_into_memory() {
        const REST_BYTES: u64 = 1024 * 1024;
        let start = [HEADER, [u8::MAX; Block::HEADER_BYTES]].concat();
        let mut rest = io::repeat(0).take(REST_BYTES);
        assert_eq!(refusal(start.as_slice().chain(&mut rest)), (0, "a block is too long".to_owned()));
        assert_eq!(rest.limit(), REST_BYTES);
    }

    #[test]
    fn fuzz_exports() {
        let dir = tmpfs_dir();
        let path = dir.path().join("export");
        let (mut block, mut trailer) = (Block::new(), Trailer::new());
        (0_u8..40).for_each(|number| block.push(&[1, number], &[number; 30]));
        let block = block.sealed();
        trailer.add(&block);
        let corpus = vec![[&HEADER, block.bytes(), &trailer.finish().0].concat()];
        Target { iterations_divisor: 10, ..Target::new("exports and backups", corpus) }.run(|input| {
            for checksum_matches in [false, true] {
                let mut bytes = input.to_vec();
                if checksum_matches
                    && let Some((header, rest)) = bytes.split_first_chunk_mut::<20>()
                    && let Some((crc, rest)) = rest.split_first_chunk_mut::<4>()
                {
                    let block = BlockHeader::decode(*header.last_chunk().expect("8 of 20 bytes"));
                    let length = usize::try_from(block.length).unwrap_or(usize::MAX).min(rest.len());
                    *crc = block.crc(rest.get(..length).unwrap_or_default()).to_le_bytes();
                }
                fs::write(&path, bytes).expect("written");
                let _ = exported_rows(&path).and_then(|mut rows| rows.try_for_each(|row| row.map(drop)));
            }
        });
    }
}
