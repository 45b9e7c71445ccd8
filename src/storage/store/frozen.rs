//! A store as of one commit, which reads like an [exported file](super::export) without being one. It has
//! [nothing that is evicted](super::trim).

use std::io::Write;
use std::ops::Range;
use std::path::Path;

use super::export::{self, Block, Export, Trailer};
use super::scrub::ignore_damage;
use super::segments::{RowRef, Segments};
use super::trim::Trimmer;
use super::{Row, Store, StoreError, layout};
use crate::state::eviction::{self, LeftOut};
use crate::storage::durable::write_atomically;

/// How much of an export is written at once.
const WRITE_BYTES: usize = 1024 * 1024;

/// The rows of a store at one moment. Commits go on, but the segments that they empty stay on disk until this is dropped. It
/// takes no other disk space, and memory for a copy of the index and of the rows that aren't packed.
#[derive(Debug)]
pub(crate) struct FrozenRows {
    in_sled: Vec<Row>,
    segments: Segments,
    /// Whether the rows of topics say that all damaged rows are evicted.
    skips_damage: bool,
}

/// The export of [`FrozenRows`]. Its blocks are encoded whenever they are read.
#[derive(Debug)]
pub(crate) struct VirtualExport {
    rows: FrozenRows,
    /// The offset of each block, and a key at which it begins.
    blocks: Vec<(u64, Vec<u8>)>,
    trailer_offset: u64,
    trailer: Vec<u8>,
    pub(crate) row_count: u64,
    /// See [`Export::digest`].
    pub(crate) digest: [u8; 32],
}

impl Store {
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Replaced`], [`StoreError::Io`].
    pub(crate) fn freeze(&self) -> Result<FrozenRows, StoreError> {
        let _commits_wait = self.write()?;
        let mut in_sled = Vec::new();
        let read = self.for_each_chunk_in_sled(|rows| {
            in_sled.extend(rows);
            Ok(())
        });
        read.inspect_err(|error| self.note_database_damage(error))?;
        Ok(FrozenRows { in_sled, segments: self.segments().clone(), skips_damage: false })
    }

    /// Writes all rows to one file, durably. An existing file is replaced when the new one is complete. Commits and readers go
    /// on meanwhile.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Replaced`], [`StoreError::Io`].
    pub fn export(&self, file: &Path) -> Result<Export, StoreError> {
        self.damage().map_or(Ok(()), Err)?;
        let export = self.freeze()?.export()?;
        write_atomically(file, |out| export.write_to(out)).map_err(|error| {
            error.downcast().unwrap_or_else(|error| StoreError::io("cannot export to", file)(error))
        })?;
        Ok(Export { file: file.to_owned(), bytes: export.bytes(), rows: export.row_count, digest: export.digest })
    }
}

impl FrozenRows {
    /// Lets each topic begin after the last of its messages that can't be read, and likewise its keys. Reads all rows.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub(crate) fn leave_out_damage(&mut self) -> Result<Vec<LeftOut>, StoreError> {
        let newest_first = |keys: Range<Vec<u8>>| {
            let rows: Vec<_> = self.segments.range(&keys).collect();
            let intact = |row: RowRef| ignore_damage(row.read().map(|value| (row.key, value))).transpose();
            rows.into_iter().rev().map_while(intact)
        };
        let mut left_out = Vec::new();
        for (key, value) in &mut self.in_sled {
            left_out.extend(eviction::evict_lost(key, value, newest_first)?);
        }
        self.skips_damage = true;
        Ok(left_out)
    }

    /// Reads and verifies every row, to compute the length and the digest.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub(crate) fn export(self) -> Result<VirtualExport, StoreError> {
        let (mut blocks, mut offset, mut trailer) = (Vec::new(), export::HEADER.len() as u64, Trailer::new());
        let mut from = Vec::new();
        while let Some((block, next)) = self.block(&from)? {
            trailer.add(&block);
            blocks.push((offset, std::mem::replace(&mut from, next)));
            offset += block.bytes().len() as u64;
        }
        let row_count = trailer.rows();
        let (trailer, digest) = trailer.finish();
        Ok(VirtualExport { rows: self, blocks, trailer_offset: offset, trailer, row_count, digest })
    }

    /// The block that begins at a key, and where the next one begins. `None` after the last row.
    fn block(&self, from: &[u8]) -> Result<Option<(Block, Vec<u8>)>, StoreError> {
        let keys = from.to_vec()..layout::all_keys().end;
        let skipped = self.in_sled.partition_point(|(key, _)| *key < keys.start);
        let mut in_sled = self.in_sled.get(skipped..).unwrap_or_default().iter().peekable();
        let mut packed = self.segments.range(&keys).peekable();
        let (mut block, mut next) = (Block::new(), None);
        let mut trimmer = Trimmer::new(|key: &[u8]| Ok(self.get(key)));
        while !block.is_full() {
            let is_first = |(key, _): &&Row| packed.peek().is_none_or(|row| key.as_slice() < row.key.as_slice());
            if let Some((key, value)) = in_sled.next_if(is_first) {
                block.push(key, value);
                next = Some(layout::key_after(key));
            } else if let Some(row) = packed.next() {
                let retained = match trimmer.read(&row) {
                    Err(StoreError::Damaged { .. })
                        if self.skips_damage && trimmer.boundary_after(&row.key)?.is_some() =>
                    {
                        None
                    }
                    read => read?,
                };
                retained.inspect(|(key, value)| block.push(key, value));
                next = Some(layout::key_after(&row.key));
            } else {
                break;
            }
        }
        Ok(next.filter(|_| !block.is_empty()).map(|next| (block.sealed(), next)))
    }

    fn get(&self, wanted: &[u8]) -> Option<Vec<u8>> {
        let found = self.in_sled.binary_search_by(|(key, _)| key.as_slice().cmp(wanted)).ok()?;
        self.in_sled.get(found).map(|(_, value)| value.clone())
    }
}

impl VirtualExport {
    pub(crate) fn bytes(&self) -> u64 {
        self.trailer_offset + self.trailer.len() as u64
    }

    /// The size of the segments that it keeps on disk.
    pub(crate) fn segments_bytes(&self) -> u64 {
        self.rows.segments.file_bytes()
    }

    /// The bytes from an offset on, in whole blocks: at least `wanted`, unless the export ends before. Blocks.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub(crate) fn read(&self, offset: u64, wanted: usize) -> Result<Vec<u8>, StoreError> {
        let mut out = Vec::new();
        while out.len() < wanted && offset.saturating_add(out.len() as u64) < self.bytes() {
            let at = offset + out.len() as u64;
            let mut append = |start: u64, part: &[u8]| {
                let skipped = usize::try_from(at - start).unwrap_or(usize::MAX);
                out.extend_from_slice(part.get(skipped..).expect("the part contains the offset"));
            };
            let begun = self.blocks.partition_point(|(start, _)| *start <= at);
            match begun.checked_sub(1).and_then(|index| self.blocks.get(index)) {
                _ if at >= self.trailer_offset => append(self.trailer_offset, &self.trailer),
                None => append(0, &export::HEADER),
                Some((start, from)) => append(*start, self.rows.block(from)?.expect("rows are frozen").0.bytes()),
            }
        }
        Ok(out)
    }

    /// # Errors
    /// Those of `out`, or a wrapped [`StoreError`].
    pub(crate) fn write_to(&self, out: &mut impl Write) -> std::io::Result<()> {
        let mut offset = 0;
        while offset < self.bytes() {
            let bytes = self.read(offset, WRITE_BYTES).map_err(std::io::Error::other)?;
            out.write_all(&bytes)?;
            offset += bytes.len() as u64;
        }
        Ok(())
    }
}
