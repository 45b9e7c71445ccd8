//! A store as of one commit, which reads like an [exported file](super::export) without being one. It has
//! [nothing that is evicted](super::trim).

use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::path::Path;

use super::contents::Contents;
use super::export::{self, Block, Export, Trailer};
use super::key::Key;
use super::scrub::ignore_damage;
use super::segments::RowRef;
use super::trim::Boundaries;
use super::{Store, StoreError, bulk, layout};
use crate::state::eviction::{self, LeftOut};
use crate::state::rows::TOPIC_ROWS;
use crate::storage::durable::write_atomically;

/// How much of an export is written at once.
const WRITE_BYTES: usize = 1024 * 1024;

/// The rows of a store at one moment. Commits go on, but the segments that they empty stay on disk until this is dropped. It
/// takes no other disk space, and memory for the blocks of the index that they change.
#[derive(Debug)]
pub(crate) struct FrozenRows {
    contents: Contents,
    /// Other values for rows of topics, which say that their damaged rows are evicted. `None` unless damage is left out.
    shortened: Option<BTreeMap<Vec<u8>, Vec<u8>>>,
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

impl Store {
    /// Reads no row.
    ///
    /// # Errors
    /// [`StoreError::Replaced`], [`StoreError::Io`].
    pub(crate) fn freeze(&self) -> Result<FrozenRows, StoreError> {
        let _between_commits = self.write()?;
        Ok(FrozenRows { contents: self.contents().clone(), shortened: None })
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
    /// [`StoreError::Io`], or [`StoreError::Damaged`] for the row of a topic.
    pub(crate) fn leave_out_damage(&mut self) -> Result<Vec<LeftOut>, StoreError> {
        let segments = &self.contents.segments;
        let newest_first = |keys: Range<Vec<u8>>| {
            let rows: Vec<_> = segments.range(&keys).collect();
            let intact = |row: RowRef| ignore_damage(row.read().map(|value| (row.key.0, value))).transpose();
            rows.into_iter().rev().map_while(intact)
        };
        let (mut left_out, mut shortened) = (Vec::new(), BTreeMap::new());
        for (key, stored) in bulk::read(segments.range(&(TOPIC_ROWS.start.to_vec()..TOPIC_ROWS.end.to_vec()))) {
            let stored = stored?;
            let mut value = stored.clone();
            left_out.extend(eviction::evict_lost(&key, &mut value, newest_first)?);
            shortened.extend((value != stored).then(|| (key.to_vec(), value)));
        }
        self.shortened = Some(shortened);
        Ok(left_out)
    }

    /// Reads and verifies every row, to compute the length and the digest.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub(crate) fn export(self) -> Result<VirtualExport, StoreError> {
        let (mut blocks, mut offset, mut trailer) = (Vec::new(), export::HEADER.len() as u64, Trailer::new());
        let (mut from, mut boundaries) = (Vec::new(), Boundaries::default());
        // The topics come before all packed rows.
        let mut push = |block: &mut Block, key: &[u8], value: Result<Vec<u8>, StoreError>| {
            value.iter().for_each(|value| boundaries.collect(key, value, &self.contents.segments.index));
            self.push_retained(block, key, value, &boundaries)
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
        mut push: impl FnMut(&mut Block, &[u8], Result<Vec<u8>, StoreError>) -> Result<(), StoreError>,
    ) -> Result<Option<(Block, Vec<u8>)>, StoreError> {
        let (mut block, mut rest) = (Block::new(), from.to_vec()..layout::all_keys().end);
        while !block.is_full() {
            let mut last = None;
            for (key, value) in self.contents.chunk(&rest, false, block.room()).read() {
                let shortened = self.shortened.as_ref().and_then(|shortened| shortened.get(&key));
                push(&mut block, &key, shortened.cloned().map_or(value, Ok))?;
                last = Some(key);
                if block.is_full() {
                    break;
                }
            }
            let Some(last) = last else { break };
            rest.start = layout::key_after(&last);
        }
        Ok((!block.is_empty()).then(|| (block.sealed(), rest.start)))
    }

    fn push_retained(
        &self,
        block: &mut Block,
        key: &[u8],
        value: Result<Vec<u8>, StoreError>,
        boundaries: &Boundaries,
    ) -> Result<(), StoreError> {
        match (Key::of(key).filter(|key| boundaries.after(&key.0).is_some()), value) {
            (None, value) => block.push(key, &value?),
            (Some(_), Err(StoreError::Damaged { .. })) if self.shortened.is_some() => {}
            (Some(key), value) => boundaries.trim(key, value?).iter().for_each(|(key, value)| block.push(key, value)),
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
        self.rows.contents.segments.file_bytes()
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
        let found =
            self.rows.block(from, |block, key, value| self.rows.push_retained(block, key, value, &self.boundaries))?;
        Ok(found.expect("rows are frozen").0)
    }
}
