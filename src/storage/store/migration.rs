//! Converts a store of an earlier version by copying rows from sled to segments. Version 2 kept the metadata rows in
//! sled, and version 1 also kept the packed rows there.
//!
//! The old database stays the current one until a rename replaces it. After a crash the new segments are orphans, and
//! the conversion begins again.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use tracing::info;

use super::database::{Database, LoadedDatabase, Reader};
use super::segment::disk_bytes;
use super::{FORMAT_VERSION, Store, StoreError};

/// The free space that a conversion needs in addition to the new segments, for the new database and for the log.
const HEADROOM_BYTES: u64 = 8 * 1024 * 1024;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The marker file with which version 2 flagged a database whose in-place conversion was unfinished.
const INCOMPLETE_MARKER_FILE: &str = "incomplete";

impl Store {
    pub(super) fn convert(&self, mut reader: Reader) -> Result<(), StoreError> {
        let mut writer = self.lock_writer()?;
        let directory = &self.inner.directory;
        let old = directory.database_path(writer.database_number);

        let bytes = reader.segments_bytes;
        let needed = bytes + bytes / 64 + HEADROOM_BYTES;
        if self.space()?.free < needed {
            // The reader may hold a temporary copy of the database. Deleting that copy may free enough space.
            drop(reader);
            let free = self.space()?.free;
            if free < needed {
                let needed_mib = needed.div_ceil(1 << 20);
                let free_mib = free >> 20;
                let why = format!("that needs {needed_mib} MiB of free space, and its disk has {free_mib}");
                return Err(conversion_error(&old, why));
            }
            reader = LoadedDatabase::read(&old, None)?
                .old_format_reader
                .ok_or_else(|| self.missing_data_error("its earlier version"))?;
        }

        info!(bytes, "converting the store to version {FORMAT_VERSION}");
        let mut contents = self.contents().clone();
        let mut copied_bytes = 0;
        let mut last_report = Instant::now();
        let rows = reader.rows().inspect(|row| {
            copied_bytes += row.as_ref().map_or(0, |(key, value)| disk_bytes(key, value));
            if last_report.elapsed() >= PROGRESS_INTERVAL {
                last_report = Instant::now();
                info!(percent = 100 * copied_bytes / bytes.max(1), "converting the store");
            }
        });

        contents.add_rows(directory, rows)?;
        drop(reader);
        if copied_bytes != bytes {
            return Err(self.missing_data_error("a row that it had a moment ago"));
        }

        let new = Database::create(&directory.temporary_path(), writer.flush.clone(), &contents)?;
        contents.segments.keep_files_on_drop();
        *self.inner.contents.write() = contents;
        self.install(&mut writer, new)?;
        info!("converted the store");
        Ok(())
    }
}

/// Rejects a database that an earlier release was converting in place.
pub(super) fn reject_unfinished_conversion(dir: &Path) -> Result<(), StoreError> {
    let why = "an earlier release has begun to convert it: start that one once more";
    if dir.join(INCOMPLETE_MARKER_FILE).exists() { Err(conversion_error(dir, why.to_owned())) } else { Ok(()) }
}

fn conversion_error(dir: &Path, why: String) -> StoreError {
    StoreError::io("cannot convert the store, which stays as it is", dir)(io::Error::other(why))
}
