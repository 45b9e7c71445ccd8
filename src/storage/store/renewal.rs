//! Replaces sled's database by a new one: when its file has grown too large, is damaged, or may hold old messages.

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use super::commit::{WriteState, Writer};
use super::database::{CHUNK_ROWS, Database, Flush, SledChanges};
use super::{Change, Store, StoreError};
use crate::state::rows::packed_key;

/// sled reuses its file, but hardly ever shortens it. It is copied when it exceeds this and a multiple of its rows.
const SLACK_BYTES: u64 = 24 * 1024 * 1024;
const GROWTH_MAX: u64 = 12;

/// A database that had no messages left when it was converted was not copied then. If it has grown beyond this, its file is long
/// overwritten, and a copy would delay commits for seconds.
const REMAINS_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// In case the copy is no smaller.
const COPY_PAUSE: Duration = Duration::from_secs(60);

/// What even an empty database takes.
const FILE_BYTES_MIN: u64 = 2 * 1024 * 1024;

impl Store {
    /// Whether sled's files [are damaged](Self::database_damage), and there is room to [replace them](Self::commit_anew).
    pub(crate) fn needs_renewal(&self) -> bool {
        self.database_damage().is_some() && self.space().is_ok_and(|space| self.has_room_for_copy(space.free))
    }

    /// As [`Self::commit`], but nothing is read from sled: the changes must put every row that isn't packed.
    ///
    /// # Errors
    /// As [`Self::commit`].
    pub(crate) fn commit_anew(&self, changes: impl IntoIterator<Item = Change>) -> Result<(), StoreError> {
        let mut writer = self.write()?;
        let (update, rows) = self.prepare(changes, |_| Ok(Vec::new()))?;
        let new = self.new_database(|new| {
            new.fill(SledChanges::new(), update.manifest())?;
            let mut rows = rows.into_iter().peekable();
            while rows.peek().is_some() {
                new.fill(rows.by_ref().take(CHUNK_ROWS).collect(), Vec::new())?;
            }
            Ok(())
        })?;
        update.keep();
        self.switch_to(&mut writer, new)?;
        let emptied = self.segments_mut().apply(update);
        drop(emptied);
        Ok(())
    }

    /// Copies the database if its file is mostly unused, or may have remains of messages. `false` if there was nothing to do.
    pub(super) fn shrink_database(&self, writer: &mut Writer, free_bytes: u64) -> Result<bool, StoreError> {
        let (content, file) = (self.database().content_bytes(), self.database().file_bytes()?);
        let has_remains = content <= REMAINS_BYTES_MAX && self.database().may_have_had_messages();
        let is_due = (has_remains || file > SLACK_BYTES + GROWTH_MAX * content)
            && writer.copied_at.is_none_or(|at| at.elapsed() >= COPY_PAUSE)
            && self.has_room_for_copy(free_bytes);
        if is_due { self.switch_to(writer, self.copy_database()?).map(|()| true) } else { Ok(false) }
    }

    /// A new database with the same rows, except packed ones. It is not in place yet.
    pub(super) fn copy_database(&self) -> Result<Database, StoreError> {
        self.new_database(|copy| {
            self.for_each_chunk_in_sled(|rows| {
                let rows = rows.into_iter().filter(|(key, _)| packed_key(key).is_none());
                let rows: SledChanges = rows.map(|(key, value)| (key, Some(value))).collect();
                if rows.is_empty() { Ok(()) } else { copy.fill(rows, Vec::new()) }
            })
        })
    }

    /// Puts a new database in place.
    pub(super) fn switch_to(&self, writer: &mut Writer, mut new: Database) -> Result<(), StoreError> {
        let directory = &self.inner.directory;
        (writer.state, writer.generation) = (WriteState::Failed, writer.generation + 1);
        directory.install(new.dir(), writer.generation)?;
        new.moved_to(directory.database_path(writer.generation));
        let old = std::mem::replace(&mut *self.inner.database.write().unwrap_or_else(PoisonError::into_inner), new);
        (writer.state, writer.copied_at) = (WriteState::Open, Some(Instant::now()));
        self.set_database_damage(None);
        drop(old);
        // What can't be removed now is removed when the store is opened again.
        let _ = directory.remove_leftovers(writer.generation);
        Ok(())
    }

    /// A synced database with the manifest of the current segments, and what `fill` adds.
    fn new_database(&self, fill: impl FnOnce(&mut Database) -> Result<(), StoreError>) -> Result<Database, StoreError> {
        let directory = &self.inner.directory;
        let filled = Database::create(&directory.reset_staging()?, Flush::Synced).and_then(|mut new| {
            new.fill(SledChanges::new(), self.segments().manifest())?;
            fill(&mut new)?;
            new.sync().map(|()| new)
        });
        filled.inspect_err(|_| drop(directory.reset_staging()))
    }

    fn has_room_for_copy(&self, free_bytes: u64) -> bool {
        FILE_BYTES_MIN + GROWTH_MAX * self.database().content_bytes() < free_bytes
    }
}
