//! A store as of one commit, which reads like an [exported file](super::export) without being one. It has
//! [nothing that is evicted](super::trim).

use std::io::Write;
use std::ops::Range;
use std::path::Path;

use super::bulk::{self, ReadRow};
use super::export::{self, Block, Export, Trailer};
use super::scrub::ignore_damage;
use super::segments::{RowRef, Segments};
use super::trim::Boundaries;
use super::view::View;
use super::{Row, Store, StoreError, layout};
use crate::state::eviction::{self, LeftOut};
use crate::storage::durable::write_atomically;

/// How much of an export is written at once.
const WRITE_BYTES: usize = 1024 * 1024;

/// The rows of a store at one moment. Commits go on, but the segments that they empty stay on disk until this is dropped. It
/// takes no other disk space, and memory for what they change.
#[derive(Debug)]
pub(crate) struct FrozenRows {
    in_sled: View,
    segments: Segments,
    /// Whether the rows of topics say that all damaged rows are evicted.
    skips_damage: bool,
}

/// The export of [`FrozenRows`]. Its blocks are encoded whenever they are read.
#[derive(Debug)]
pub(crate) struct VirtualExport {
    rows: FrozenRows,
    boundaries: Boundaries,
    /// The offset of each block, and a key at which it begins.
    blocks: Vec<(u64, Vec<u8>)>,
    trailer_offset: u64,
    trailer: Vec<u8>,
    pub(crate) row_count: u64,
    /// See [`Export::digest`].
    pub(crate) digest: [u8; 32],
}

/// A row as the store has it.
enum Stored {
    InSled(Row),
    Packed(ReadRow),
}

impl Store {
    /// Reads no row.
    ///
    /// # Errors
    /// [`StoreError::Replaced`], [`StoreError::Io`].
    pub(crate) fn freeze(&self) -> Result<FrozenRows, StoreError> {
        let mut writer = self.write()?;
        let in_sled = writer.views.open(self.clone());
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
    /// [`StoreError::Io`], or [`StoreError::Damaged`] for a row in sled.
    pub(crate) fn leave_out_damage(&mut self) -> Result<Vec<LeftOut>, StoreError> {
        let newest_first = |keys: Range<Vec<u8>>| {
            let rows: Vec<_> = self.segments.range(&keys).collect();
            let intact = |row: RowRef| ignore_damage(row.read().map(|value| (row.key, value))).transpose();
            rows.into_iter().rev().map_while(intact)
        };
        let mut left_out = Vec::new();
        for row in self.in_sled.range(layout::all_keys()) {
            let (key, stored) = row?;
            let mut value = stored.clone();
            left_out.extend(eviction::evict_lost(&key, &mut value, newest_first)?);
            if value != stored {
                self.in_sled.put(key, value);
            }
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
        let (mut from, mut boundaries) = (Vec::new(), Boundaries::default());
        let mut push = |block: &mut Block, row| {
            if let Stored::InSled((key, value)) = &row {
                boundaries.collect(key, value, &self.segments.index);
            }
            self.push_retained(block, row, &boundaries)
        };
        while let Some((block, next)) = self.block(&from, &mut push)? {
            trailer.add(&block);
            blocks.push((offset, std::mem::replace(&mut from, next)));
            offset += block.bytes().len() as u64;
        }
        let row_count = trailer.rows();
        let (trailer, digest) = trailer.finish();
        Ok(VirtualExport { rows: self, boundaries, blocks, trailer_offset: offset, trailer, row_count, digest })
    }

    /// The block that begins at a key, and where the next one begins. `None` after the last row.
    fn block(
        &self,
        from: &[u8],
        mut push: impl FnMut(&mut Block, Stored) -> Result<(), StoreError>,
    ) -> Result<Option<(Block, Vec<u8>)>, StoreError> {
        let keys = from.to_vec()..layout::all_keys().end;
        let (mut in_sled, mut packed) = (self.in_sled.range(keys.clone()), self.segments.range(&keys).peekable());
        let (mut next_in_sled, mut read_ahead) = (in_sled.next().transpose()?, Vec::<ReadRow>::new().into_iter());
        let (mut block, mut last) = (Block::new(), Vec::new());
        while !block.is_full() {
            let is_first =
                |row: &RowRef| next_in_sled.as_ref().is_none_or(|(key, _)| row.key.as_slice() < key.as_slice());
            if let Some((key, value)) = read_ahead.next() {
                key.as_slice().clone_into(&mut last);
                push(&mut block, Stored::Packed((key, value)))?;
            } else if packed.peek().is_some_and(is_first) {
                read_ahead = bulk::read_batch(&bulk::take(&mut packed, block.room(), is_first)).into_iter();
            } else if let Some((key, value)) = next_in_sled {
                last.clone_from(&key);
                push(&mut block, Stored::InSled((key, value)))?;
                next_in_sled = in_sled.next().transpose()?;
            } else {
                break;
            }
        }
        Ok((!block.is_empty()).then(|| (block.sealed(), layout::key_after(&last))))
    }

    fn push_retained(&self, block: &mut Block, row: Stored, boundaries: &Boundaries) -> Result<(), StoreError> {
        match row {
            Stored::InSled((key, value)) => block.push(&key, &value),
            Stored::Packed((key, value)) => match (boundaries.after(&key), value) {
                (None, value) => block.push(&key, &value?),
                (Some(_), Err(StoreError::Damaged { .. })) if self.skips_damage => {}
                (Some(boundary), value) => {
                    eviction::trim(key, value?, boundary).inspect(|(key, value)| block.push(key, value));
                }
            },
        }
        Ok(())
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
                Some((start, from)) => append(*start, self.block(from)?.bytes()),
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

    fn block(&self, from: &[u8]) -> Result<Block, StoreError> {
        let found = self.rows.block(from, |block, row| self.rows.push_retained(block, row, &self.boundaries))?;
        Ok(found.expect("rows are frozen").0)
    }
}
