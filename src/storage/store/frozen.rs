//! A snapshot of a store as of one commit, which can be read like an [exported file](super::export) without writing
//! that file. The export [omits evicted records](super::trim).

use std::collections::BTreeMap;
use std::io::Write;
use std::iter;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::contents::Contents;
use super::export::{self, Block, Export, Trailer};
use super::iter::CHUNK_BYTES;
use super::key::Key;
use super::scrub::ignore_damage;
use super::segments::RowRef;
use super::trim::EvictionBoundaries;
use super::{Store, StoreError, bulk, layout};
use crate::state::eviction::{self, OmittedRecords};
use crate::state::rows::{RESERVED_CONSENSUS, TOPIC_ROWS};
use crate::storage::durable::write_atomically;

/// How much of an export is written at once.
const EXPORT_WRITE_CHUNK_BYTES: usize = 1024 * 1024;

/// The rows of a store at one moment. Commits continue, but the segments that they empty stay on disk until this value
/// is dropped. The index blocks that those commits replace stay in memory for as long.
#[derive(Debug)]
pub(crate) struct FrozenRows {
    contents: Contents,
    /// Replacements for the metadata rows of topics, which mark damaged messages and idempotency keys as evicted, so
    /// that the export can omit them. It is `None` unless [`Self::leave_out_damage`] was called.
    topic_row_overrides: Option<BTreeMap<Vec<u8>, Vec<u8>>>,
}

/// A snapshot of the store that reads like an exported file, although no such file exists. Its blocks are encoded from
/// [`FrozenRows`] whenever they are read.
#[derive(Debug)]
pub(crate) struct VirtualExport {
    rows: FrozenRows,
    eviction_boundaries: EvictionBoundaries,
    /// For each block, its offset in the export and the key from which to read its rows.
    blocks: Vec<(u64, Vec<u8>)>,
    trailer_offset: u64,
    /// Covers the blocks from the start of the export that have been read so far.
    trailer: Mutex<Trailer>,
}

impl Store {
    /// Takes a snapshot of the store between two commits, without reading any row.
    ///
    /// # Errors
    /// [`StoreError::Replaced`], [`StoreError::Io`].
    pub(crate) fn freeze(&self) -> Result<FrozenRows, StoreError> {
        let _between_commits = self.lock_writer()?;
        Ok(FrozenRows::new(self.contents().clone()))
    }

    /// Writes all rows to one file, durably. An existing file is replaced when the new one is complete. Commits and
    /// readers go on meanwhile.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Replaced`], [`StoreError::Io`].
    pub fn export(&self, file: &Path) -> Result<Export, StoreError> {
        if let Some(damage) = self.damage() {
            return Err(damage);
        }

        let export = self.freeze()?.export()?;
        write_atomically(file, |out| export.write_to(out)).map_err(|error| {
            error.downcast().unwrap_or_else(|error| StoreError::io("cannot export to", file)(error))
        })?;

        let digest = export.digest().expect("every block was read");
        Ok(Export { file: file.to_owned(), bytes: export.bytes(), rows: export.verified_rows(), digest })
    }
}

impl FrozenRows {
    pub(super) fn new(contents: Contents) -> Self {
        Self { contents, topic_row_overrides: None }
    }

    /// Replaces the row of Raft's metadata in the export. The store doesn't change.
    pub(crate) fn set_consensus_row(&mut self, value: Vec<u8>) {
        Arc::make_mut(&mut self.contents.in_sled).insert(vec![RESERVED_CONSENSUS], value.into());
    }

    /// Excludes damaged rows from the export, by treating each topic's messages as evicted up to its last unreadable
    /// one. Idempotency keys are handled in the same way. This reads all rows.
    ///
    /// # Errors
    /// [`StoreError::Io`], or [`StoreError::Damaged`] if the metadata row of a topic is damaged.
    pub(crate) fn leave_out_damage(&mut self) -> Result<Vec<OmittedRecords>, StoreError> {
        let segments = &self.contents.segments;
        let newest_first = |keys: Range<Vec<u8>>| {
            let rows: Vec<_> = segments.range(&keys).collect();
            let intact = |row: RowRef| ignore_damage(row.read().map(|value| (row.key.0, value))).transpose();
            rows.into_iter().rev().map_while(intact)
        };

        let mut left_out = Vec::new();
        let mut overrides = BTreeMap::new();
        for (key, stored) in bulk::read(segments.range(&(TOPIC_ROWS.start.to_vec()..TOPIC_ROWS.end.to_vec()))) {
            let stored = stored?;
            let mut value = stored.clone();
            left_out.extend(eviction::evict_up_to_lost_records(&key, &mut value, newest_first)?);
            if value != stored {
                overrides.insert(key.to_vec(), value);
            }
        }

        self.topic_row_overrides = Some(overrides);
        Ok(left_out)
    }

    /// Reads and verifies every row, to compute the export's length and digest.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub(crate) fn export(self) -> Result<VirtualExport, StoreError> {
        // A topic's metadata row says which of its messages are evicted and must be omitted. It sorts before all packed
        // rows, so a single pass is enough.
        let mut eviction_boundaries = EvictionBoundaries::default();
        let mut push = |block: &mut Block, key: &[u8], value: Result<Vec<u8>, StoreError>| {
            if let Ok(value) = &value {
                eviction_boundaries.note_topic_row(key, value, &self.contents.segments.index);
            }
            self.push_retained(block, key, value, &eviction_boundaries)
        };

        let mut blocks = Vec::new();
        let mut trailer = Trailer::new();
        let mut offset = export::HEADER.len() as u64;
        let mut from = Vec::new();
        while let Some((block, next)) = self.encode_block(&from, &mut push)? {
            trailer.add(&block);
            blocks.push((offset, std::mem::replace(&mut from, next)));
            offset += block.bytes().len() as u64;
        }

        Ok(VirtualExport {
            rows: self,
            eviction_boundaries,
            blocks,
            trailer_offset: offset,
            trailer: Mutex::new(trailer),
        })
    }

    /// Prepares the same export as [`Self::export`], but reads only the rows of topics and the rows that must be
    /// trimmed. The other rows are verified, and the digest is computed, while the export is read.
    ///
    /// # Errors
    /// [`StoreError::Damaged`], [`StoreError::Io`].
    pub(crate) fn export_lazily(self) -> Result<VirtualExport, StoreError> {
        debug_assert!(self.topic_row_overrides.is_none(), "the index doesn't have the lengths of overrides");

        let segments = &self.contents.segments;
        let mut eviction_boundaries = EvictionBoundaries::default();
        for (key, value) in bulk::read(segments.range(&(TOPIC_ROWS.start.to_vec()..TOPIC_ROWS.end.to_vec()))) {
            eviction_boundaries.note_topic_row(&key, &value?, &segments.index);
        }

        let mut blocks = Vec::new();
        let mut offset = export::HEADER.len() as u64;
        let mut room_in_block = 0_usize;
        let mut rest = layout::all_keys();
        loop {
            let rows = self.measure_first_rows(&rest, &eviction_boundaries)?;
            let Some((last, _)) = rows.last() else { break };
            rest.start = layout::key_after(last);

            // As in `encode_block`, a block ends with the row that fills it.
            for (key, bytes) in rows {
                if room_in_block == 0 && bytes > 0 {
                    blocks.push((offset, key));
                    offset += Block::HEADER_BYTES as u64;
                    room_in_block = export::BLOCK_BYTES;
                }
                offset += bytes as u64;
                room_in_block = room_in_block.saturating_sub(bytes);
            }
        }

        let trailer = Mutex::new(Trailer::new());
        Ok(VirtualExport { rows: self, eviction_boundaries, blocks, trailer_offset: offset, trailer })
    }

    /// Encodes the blocks that these rows fill completely, up to the first row that can't be read. Nothing is trimmed.
    pub(super) fn into_full_blocks(self) -> impl Iterator<Item = Block> {
        let mut from = Vec::new();
        iter::from_fn(move || {
            let encoded = self.encode_block(&from, |block, key, value| value.map(|value| block.push(key, &value)));
            let (block, next) = encoded.ok()??;
            from = next;
            block.is_full().then_some(block)
        })
    }

    /// Returns the first keys of a range in order, each with its row's size in the export, which is zero if the row is
    /// omitted. The result is empty only if the range has no rows.
    fn measure_first_rows(
        &self,
        keys: &Range<Vec<u8>>,
        eviction_boundaries: &EvictionBoundaries,
    ) -> Result<Vec<(Vec<u8>, usize)>, StoreError> {
        let mut chunk = self.contents.chunk(keys, false, CHUNK_BYTES);
        let mut sizes = Vec::new();

        let is_exported_whole = |row: &RowRef| eviction_boundaries.first_retained_key_after(&row.key.0).is_none();
        for RowRef { key, segment, row } in chunk.extract_unread(is_exported_whole) {
            sizes.push((key.to_vec(), export::ROW_HEADER_BYTES + key.len() + segment.value_bytes(row)));
        }

        for (key, value) in chunk.read() {
            let mut block = Block::new();
            self.push_retained(&mut block, &key, value, eviction_boundaries)?;
            sizes.push((key, block.bytes().len() - Block::HEADER_BYTES));
        }

        sizes.sort_unstable();
        Ok(sizes)
    }

    /// Encodes the block that begins at the key `from`, and also returns the key at which the next block begins.
    /// Returns `None` if no rows are left.
    fn encode_block(
        &self,
        from: &[u8],
        mut push: impl FnMut(&mut Block, &[u8], Result<Vec<u8>, StoreError>) -> Result<(), StoreError>,
    ) -> Result<Option<(Block, Vec<u8>)>, StoreError> {
        let mut block = Block::new();
        let mut rest = from.to_vec()..layout::all_keys().end;

        while !block.is_full() {
            let mut last = None;
            for (key, value) in self.contents.chunk(&rest, false, block.remaining_bytes()).read() {
                let replacement = self.topic_row_overrides.as_ref().and_then(|overrides| overrides.get(&key));
                push(&mut block, &key, replacement.cloned().map_or(value, Ok))?;
                last = Some(key);
                if block.is_full() {
                    break;
                }
            }

            let Some(last) = last else { break };
            rest.start = layout::key_after(&last);
        }

        if block.is_empty() { Ok(None) } else { Ok(Some((block.sealed(), rest.start))) }
    }

    /// Adds a row to `block`, without any evicted messages or idempotency keys that the row still contains.
    fn push_retained(
        &self,
        block: &mut Block,
        key: &[u8],
        value: Result<Vec<u8>, StoreError>,
        eviction_boundaries: &EvictionBoundaries,
    ) -> Result<(), StoreError> {
        let key_to_trim = Key::parse(key).filter(|key| eviction_boundaries.first_retained_key_after(&key.0).is_some());
        match (key_to_trim, value) {
            (None, value) => block.push(key, &value?),
            // The damaged row can be skipped, because `leave_out_damage` has marked its contents as evicted.
            (Some(_), Err(StoreError::Damaged { .. })) if self.topic_row_overrides.is_some() => {}
            (Some(key), value) => {
                if let Some((key, value)) = eviction_boundaries.trim(key, value?) {
                    block.push(&key, &value);
                }
            }
        }
        Ok(())
    }
}

impl VirtualExport {
    pub(crate) fn bytes(&self) -> u64 {
        self.trailer_offset + Trailer::BYTES as u64
    }

    /// The digest of the export, as in [`Export::digest`]. It is known once every row has been read and verified.
    pub(crate) fn digest(&self) -> Option<[u8; 32]> {
        let trailer = self.trailer.lock().clone();
        if trailer.blocks() == self.blocks.len() { Some(trailer.finish().1) } else { None }
    }

    /// The number of rows that have been read and verified so far.
    pub(super) fn verified_rows(&self) -> u64 {
        self.trailer.lock().rows()
    }

    /// The total size of the segments that this export keeps from being deleted.
    pub(crate) fn segments_bytes(&self) -> u64 {
        self.rows.contents.segments.file_bytes()
    }

    /// Reads at least `wanted` bytes from `offset` on, unless the export ends first. The result extends to the end of a
    /// block. Does blocking I/O.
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

            let started_blocks = self.blocks.partition_point(|(start, _)| *start <= at);
            match started_blocks.checked_sub(1).and_then(|index| self.blocks.get(index)) {
                _ if at >= self.trailer_offset => append(self.trailer_offset, &self.encode_trailer()?),
                None => append(0, &export::HEADER),
                Some((start, _)) => append(*start, self.encode_block(started_blocks - 1)?.bytes()),
            }
        }
        Ok(out)
    }

    /// Writes the whole export to `out`.
    ///
    /// # Errors
    /// An error of `out`, or a wrapped [`StoreError`].
    pub(crate) fn write_to(&self, out: &mut impl Write) -> std::io::Result<()> {
        let mut offset = 0;
        while offset < self.bytes() {
            let bytes = self.read(offset, EXPORT_WRITE_CHUNK_BYTES).map_err(std::io::Error::other)?;
            out.write_all(&bytes)?;
            offset += bytes.len() as u64;
        }
        Ok(())
    }

    /// Encodes a block, and adds it to the digest if it is the next one that the digest lacks.
    fn encode_block(&self, index: usize) -> Result<Block, StoreError> {
        let (_, from) = self.blocks.get(index).expect("the block exists");
        let found = self.rows.encode_block(from, |block, key, value| {
            self.rows.push_retained(block, key, value, &self.eviction_boundaries)
        })?;
        let (block, _) = found.expect("rows are frozen");

        let mut trailer = self.trailer.lock();
        if trailer.blocks() == index {
            trailer.add(&block);
        }
        Ok(block)
    }

    /// Encodes the trailer. If readers have skipped blocks, this first reads what the digest lacks.
    fn encode_trailer(&self) -> Result<Vec<u8>, StoreError> {
        let hashed_blocks = self.trailer.lock().blocks();
        for index in hashed_blocks..self.blocks.len() {
            self.encode_block(index)?;
        }

        let trailer = self.trailer.lock().clone();
        Ok(trailer.finish().0)
    }
}
