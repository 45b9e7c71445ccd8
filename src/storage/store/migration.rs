//! Converts a store of an earlier version, by copying rows from sled to segments: the numbered ones of version 2, and also the
//! packed ones of version 1.
//!
//! The old database stays the current one until a rename replaces it. After a crash the new segments are leftovers, and the
//! conversion begins again.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use tracing::info;

use super::database::{Database, Found, Reader};
use super::segment::disk_bytes;
use super::{FORMAT_VERSION, Store, StoreError};

/// For the new database, and for the log when the node starts.
const SLACK_BYTES: u64 = 8 * 1024 * 1024;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A file of version 2, in a database that lacks rows of the one before it.
const INCOMPLETE: &str = "incomplete";

impl Store {
    pub(super) fn convert(&self, mut reader: Reader) -> Result<(), StoreError> {
        let (mut writer, directory, bytes) = (self.write()?, &self.inner.directory, reader.segments_bytes);
        let (old, needed) = (directory.database_path(writer.generation), bytes + bytes / 64 + SLACK_BYTES);
        if self.space()?.free < needed {
            // It may be reading a copy that takes the room.
            drop(reader);
            let free = self.space()?.free;
            if free < needed {
                let [needed, free] = [needed.div_ceil(1 << 20), free >> 20];
                return Err(refusal(&old, format!("that needs {needed} MiB of free space, and its disk has {free}")));
            }
            reader = Found::read(&old, None)?.unconverted.ok_or_else(|| self.lacks("its earlier version"))?;
        }
        info!(bytes, "converting the store to version {FORMAT_VERSION}");
        let mut contents = self.contents().clone();
        let (mut done, mut reported) = (0, Instant::now());
        let rows = reader.rows().inspect(|row| {
            done += row.as_ref().map_or(0, |(key, value)| disk_bytes(key, value));
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                info!(percent = 100 * done / bytes.max(1), "converting the store");
            }
        });
        contents.fill(directory, rows)?;
        drop(reader);
        if done != bytes {
            return Err(self.lacks("a row that it had a moment ago"));
        }
        let new = Database::create(&directory.temporary_path(), writer.flush.clone(), &contents)?;
        contents.segments.keep();
        *self.inner.contents.write() = contents;
        self.install(&mut writer, new).inspect(|()| info!("converted the store"))
    }
}

/// Refuses a database that an earlier release was converting in place.
pub(super) fn check_complete(dir: &Path) -> Result<(), StoreError> {
    let why = "an earlier release has begun to convert it: start that one once more";
    if dir.join(INCOMPLETE).exists() { Err(refusal(dir, why.to_owned())) } else { Ok(()) }
}

fn refusal(dir: &Path, why: String) -> StoreError {
    StoreError::io("cannot convert the store, which stays as it is", dir)(io::Error::other(why))
}
