//! Converts a store of version 1, by moving its packed rows from sled into segments.
//!
//! If the disk has room for a copy, the old database stays as it is until a new one replaces it. Otherwise a new one with the
//! other rows replaces it first, and has a mark that it is incomplete. The packed rows follow in ordinary commits, and their
//! place in the [old file](SledFile) is freed after each. After a crash, that goes on behind the last committed key.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;

use super::database::{Database, Unconverted};
use super::layout::{self, RowHeader, StoreChecksum};
use super::segments::Edit;
use super::sled_file::{Cursor, SledFile};
use super::{Change, Row, Store, StoreError};
use crate::state::rows::PACKED_ROWS;
use crate::storage::durable::sync_directory;

/// What one step moves. It is all the free space that a conversion in place needs, besides that for the other rows.
const STEP_BYTES: usize = 8 * 1024 * 1024;

/// A file in the directory of a database that lacks some packed rows of the one before it.
const INCOMPLETE: &str = "incomplete";

impl Store {
    pub(super) fn convert(self, unconverted: &Unconverted) -> Result<Self, StoreError> {
        let bytes = self.database().content_bytes();
        // The tables of segments add half as much again to very short messages.
        let in_place = self.space()?.free < 2 * bytes + STEP_BYTES as u64;
        info!(bytes, in_place, "converting the store to version 2");
        if in_place { self.convert_in_place(unconverted) } else { self.convert_by_copy(unconverted).map(|()| self) }
    }

    fn convert_by_copy(&self, unconverted: &Unconverted) -> Result<(), StoreError> {
        let (mut writer, mut progress) = (self.write()?, Progress::new());
        let mut keys = unconverted.keys.iter().peekable();
        while keys.peek().is_some() {
            let segments = self.segments();
            let (mut edit, mut bytes) = (Edit::new(&segments, &self.inner.directory), 0);
            while let Some(key) = keys.next_if(|_| bytes < STEP_BYTES) {
                let value = self.database().existing(key)?;
                edit.put(key, &value)?;
                bytes += value.len();
            }
            let update = edit.finish()?;
            drop(segments);
            // Only the new database will name these segments.
            update.keep();
            self.segments_mut().apply(update);
            progress.report(self);
        }
        self.switch_to(&mut writer, self.copy_database()?)
    }

    fn convert_in_place(self, unconverted: &Unconverted) -> Result<Self, StoreError> {
        let (directory, generation) = (Arc::clone(&self.inner.directory), self.write()?.generation);
        let new = self.copy_database()?;
        File::create(new.dir().join(INCOMPLETE)).map_err(StoreError::io("cannot write to", new.dir()))?;
        sync_directory(new.dir()).map_err(StoreError::io("cannot sync", new.dir()))?;
        let staged = new.dir().to_owned();
        drop((self, new));
        let old = directory.database_path(generation);
        Database::write_snapshot(&old)?;
        // Nothing is destroyed unless all rows can be read without sled.
        let doing = "needs as much free space as its messages take, to be converted";
        rehearse(&old, unconverted.checksum).map_err(StoreError::io(doing, &old))?;
        directory.install(&staged, generation + 1)?;
        Self::open_intact(&directory, super::Flush::Synced)
    }

    /// Completes a conversion in place, if this store is in the middle of one.
    pub(super) fn finish_conversion(&self, generation: u64) -> Result<(), StoreError> {
        let directory = &self.inner.directory;
        let dir = directory.database_path(generation);
        if !dir.join(INCOMPLETE).try_exists().map_err(StoreError::io("cannot read", &dir))? {
            return Ok(());
        }
        let old = directory.database_path(generation - 1);
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidData => StoreError::Damaged { dir: old.clone(), what: error.to_string() },
            _ => StoreError::io("cannot convert", &old)(error),
        };
        let last = self.segments().index.range(&layout::all_keys()).next_back();
        let from = last.map_or_else(|| PACKED_ROWS.start.to_vec(), |(key, _)| layout::key_after(&key));
        let (mut rows, mut progress) = (OldRows::open(&old, &from).map_err(failed)?, Progress::new());
        rows.file.free_all_but([&rows.headers, &rows.parts]).map_err(failed)?;
        loop {
            let (mut step, mut bytes) = (Vec::new(), 0);
            while bytes < STEP_BYTES
                && let Some((_, (key, value))) = rows.next().map_err(failed)?
            {
                bytes += value.len();
                step.push((key, value));
            }
            let Some(last) = step.last().map(|(key, _)| key.clone()) else { break };
            self.commit(step.into_iter().map(|(key, value)| Change::Put { key, value }))?;
            rows.free_up_to(&last).map_err(failed)?;
            progress.report(self);
        }
        fs::remove_file(dir.join(INCOMPLETE)).and_then(|()| sync_directory(&dir)).map_err(failed)
    }
}

/// Reads all packed rows as the conversion will.
fn rehearse(dir: &Path, expected: StoreChecksum) -> io::Result<()> {
    let (mut rows, mut found) = (OldRows::open(dir, &PACKED_ROWS.start)?, StoreChecksum::default());
    rows.file.check_freeing()?;
    while let Some((header, (key, _))) = rows.next()? {
        found.add(&key, header);
    }
    if found == expected { Ok(()) } else { Err(io::Error::other("its rows can't be read without sled")) }
}

/// The packed rows in sled's file, put together as [`layout`] describes.
struct OldRows {
    file: SledFile,
    headers: Cursor,
    parts: Cursor,
}

impl OldRows {
    /// `from`: the smallest key to return.
    fn open(dir: &Path, from: &[u8]) -> io::Result<Self> {
        let file = SledFile::open(dir)?;
        let headers = file.cursor(layout::header_key(from)..layout::header_key(&PACKED_ROWS.end))?;
        let parts = file.cursor(layout::parts_from(from)..layout::parts_from(&PACKED_ROWS.end))?;
        Ok(Self { file, headers, parts })
    }

    fn next(&mut self) -> io::Result<Option<(RowHeader, Row)>> {
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "a row is damaged");
        let Some((key, stored)) = self.file.next(&mut self.headers)? else { return Ok(None) };
        let (key, (header, first)) = (layout::row_key(&key), RowHeader::decode(&stored).ok_or_else(damaged)?);
        let mut value = first.to_vec();
        for wanted in header.parts().map(|number| layout::part_key(key, number)) {
            // Those of the last committed row may come first.
            while let Some((found, part)) = self.file.next(&mut self.parts)? {
                if found >= wanted {
                    value.extend(part);
                    break;
                }
            }
        }
        if header.verifies(key, &value) { Ok(Some((header, (key.to_vec(), value)))) } else { Err(damaged()) }
    }

    /// Frees the pages that hold nothing after the beginning of this row.
    fn free_up_to(&mut self, key: &[u8]) -> io::Result<()> {
        self.file.free_up_to(&mut self.headers, &layout::header_key(key))?;
        self.file.free_up_to(&mut self.parts, &layout::parts_from(key))
    }
}

/// Logs every few seconds how far a conversion is.
struct Progress(Instant);

impl Progress {
    const INTERVAL: Duration = Duration::from_secs(5);

    fn new() -> Self {
        Self(Instant::now())
    }

    fn report(&mut self, store: &Store) {
        if self.0.elapsed() >= Self::INTERVAL {
            self.0 = Instant::now();
            info!(converted_bytes = store.segments_bytes(), "converting the store");
        }
    }
}
