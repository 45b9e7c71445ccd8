//! Replaces sled's database by a new one: when its file has grown too large, is damaged, or may hold old messages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::commit::{WriteState, Writer};
use super::database::{Database, Flush, SledChanges};
use super::{Change, Store, StoreError};
use crate::state::rows::packed_key;

/// sled reuses its file, but hardly ever shortens it. It is copied when it exceeds this and a multiple of its rows.
const SLACK_BYTES: u64 = 24 * 1024 * 1024;
const GROWTH_MAX: u64 = 12;

/// Copying more rows than this delays commits for seconds.
const QUICKLY_COPIED_BYTES_MAX: u64 = 16 * 1024 * 1024;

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
        let new = self.new_database(|new| new.fill(rows, update.manifest()))?;
        update.keep();
        self.switch_to(&mut writer, new)?;
        drop(self.apply(update));
        Ok(())
    }

    /// Copies the database if its file is mostly unused, or may have remains of messages. A large one is copied only if the disk
    /// is filling up. `false` if there was nothing to do.
    pub(super) fn shrink_database(&self, writer: &mut Writer, free_bytes: u64) -> Result<bool, StoreError> {
        let (content, file) = (self.database().content_bytes(), self.database().file_bytes()?);
        let is_quick = content <= QUICKLY_COPIED_BYTES_MAX;
        // One that had no messages left when it was converted was not copied then. If it has grown large, they are overwritten.
        let has_remains = is_quick && self.database().may_have_had_messages();
        let is_wasteful = file > SLACK_BYTES + GROWTH_MAX * content && (is_quick || free_bytes < file);
        let is_due = (has_remains || is_wasteful)
            && writer.copied_at.is_none_or(|at| at.elapsed() >= COPY_PAUSE)
            && self.has_room_for_copy(free_bytes);
        if is_due { self.switch_to(writer, self.copy_database()?).map(|()| true) } else { Ok(false) }
    }

    /// A new database with the same rows, except packed ones. It is not in place yet.
    pub(super) fn copy_database(&self) -> Result<Database, StoreError> {
        self.new_database(|copy| {
            self.for_each_chunk_in_sled(|rows| {
                let rows = rows.into_iter().filter(|(key, _)| packed_key(key).is_none());
                copy.fill(rows.map(|(key, value)| (key, Some(value))).collect(), Vec::new())
            })
        })
    }

    /// Puts a new database in place.
    pub(super) fn switch_to(&self, writer: &mut Writer, mut new: Database) -> Result<(), StoreError> {
        let directory = &self.inner.directory;
        (writer.state, writer.generation) = (WriteState::Failed, writer.generation + 1);
        directory.install(new.dir(), writer.generation)?;
        new.moved_to(directory.database_path(writer.generation));
        let mut database = self.database_mut();
        let old = Arc::new(std::mem::replace(&mut *database, new));
        writer.views.detach(&old);
        drop(database);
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
