//! The rows in sled as of one commit. sled has no snapshots, so they are copied on write: a view reads the live database, and
//! each commit first hands it the old values of the rows that it changes.

use std::collections::BTreeMap;
use std::iter;
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::database::{CHUNK_ROWS, Database, SledChanges};
use super::{Row, Store, StoreError, layout};

/// Takes memory only for the rows that have changed since it was opened, once for each, and none for those that came and went.
#[derive(Debug)]
pub(super) struct View {
    store: Store,
    /// Locked after the store's database.
    past: Arc<Mutex<Past>>,
}

/// The views of the store's current database.
#[derive(Debug, Default)]
pub(super) struct Views(Vec<Weak<Mutex<Past>>>);

/// What a view has that the store no longer has.
#[derive(Debug, Default)]
struct Past {
    rows: BTreeMap<Box<[u8]>, OldValue>,
    /// Rows that it never had, and that the last commit was to delete again.
    short_lived: Vec<Box<[u8]>>,
    /// Its database, once the store has another one.
    database: Option<Arc<Database>>,
    /// Why an old value could not be read. That fails the view, but not the commit, which may be the repair.
    damage: Option<String>,
}

/// `None` if there was no such row.
type OldValue = Option<Box<[u8]>>;

impl Views {
    pub(super) fn open(&mut self, store: Store) -> View {
        let past = Arc::default();
        self.0.push(Arc::downgrade(&past));
        View { store, past }
    }

    /// To be called before these changes are applied.
    pub(super) fn preserve(&mut self, database: &Database, changes: &SledChanges) -> Result<(), StoreError> {
        self.0.retain(|past| past.strong_count() > 0);
        let mut living = self.0.iter().filter_map(Weak::upgrade);
        living.try_for_each(|past| {
            lock(&past).forget_short_lived(database);
            changes.iter().try_for_each(|(key, value)| lock(&past).preserve(database, key, value.is_none()))
        })
    }

    /// Leaves them the database that the store has replaced, before anyone can read the new one.
    pub(super) fn detach(&mut self, old: &Arc<Database>) {
        for past in self.0.drain(..).filter_map(|past| past.upgrade()) {
            lock(&past).database = Some(Arc::clone(old));
        }
    }
}

impl View {
    /// The rows in a range, verified and sorted. It holds no lock between them.
    pub(super) fn range(&self, mut keys: Range<Vec<u8>>) -> impl Iterator<Item = Result<Row, StoreError>> {
        let chunks = iter::from_fn(move || (!keys.is_empty()).then(|| self.take_chunk(&mut keys)));
        chunks.flat_map(|chunk| match chunk {
            Ok(rows) => rows.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    /// Changes a row in this view only.
    pub(super) fn put(&self, key: Vec<u8>, value: Vec<u8>) {
        lock(&self.past).rows.insert(key.into(), Some(value.into()));
    }

    /// Cuts a piece off the start of a range, and returns its rows, which may be none.
    fn take_chunk(&self, keys: &mut Range<Vec<u8>>) -> Result<Vec<Row>, StoreError> {
        let (live, past) = (self.store.database(), lock(&self.past));
        if let Some(what) = &past.damage {
            return Err(self.store.inner.directory.damaged(what.clone()));
        }
        let mut piece = keys.clone();
        if let Some((key, _)) = past.range(keys).nth(CHUNK_ROWS) {
            piece.end = key.to_vec();
        }
        let mut rows = match &past.database {
            Some(replaced) => replaced.chunk(&piece, false)?,
            None => live.chunk(&piece, false).inspect_err(|error| self.store.note_database_damage(error))?,
        };
        if let Some((last, _)) = rows.last() {
            piece.end = layout::key_after(last);
        }
        rows.retain(|(key, _)| !past.rows.contains_key(key.as_slice()));
        rows.extend(past.range(&piece).filter_map(|(key, old)| Some((key.to_vec(), old?.to_vec()))));
        rows.sort();
        keys.start = piece.end;
        Ok(rows)
    }
}

impl Past {
    fn preserve(&mut self, database: &Database, key: &[u8], is_deletion: bool) -> Result<(), StoreError> {
        if !self.rows.contains_key(key) {
            match database.get(key) {
                Err(StoreError::Damaged { what, .. }) => self.damage = Some(what),
                old => drop(self.rows.insert(key.into(), old?.map(Box::from))),
            }
        }
        if is_deletion && self.rows.get(key) == Some(&None) {
            self.short_lived.push(key.into());
        }
        Ok(())
    }

    fn forget_short_lived(&mut self, database: &Database) {
        for key in std::mem::take(&mut self.short_lived) {
            // That commit may have failed.
            if matches!(database.get(&key), Ok(None)) && self.rows.get(&key) == Some(&None) {
                self.rows.remove(&key);
            }
        }
    }

    fn range(&self, keys: &Range<Vec<u8>>) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let bounds = (Bound::Included(keys.start.as_slice()), Bound::Excluded(keys.end.as_slice()));
        self.rows.range::<[u8], _>(bounds).map(|(key, old)| (&**key, old.as_deref()))
    }
}

fn lock(past: &Mutex<Past>) -> MutexGuard<'_, Past> {
    past.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuzz::tmpfs_dir;
    use crate::storage::Change;

    #[test]
    fn rows_that_came_and_went_take_no_memory() {
        let dir = tmpfs_dir();
        let store = Store::open(dir.path()).expect("opens");
        let (put, delete) =
            (|key| Change::Put { key: vec![2, key], value: vec![key] }, |key| Change::Delete { key: vec![2, key] });
        store.commit([put(0)]).expect("commits");
        let view = store.write().expect("is open").views.open(store.clone());
        for key in 1..20 {
            store.commit([put(key), delete(key - 1)]).expect("commits");
            let rows: Result<Vec<_>, _> = view.range(layout::all_keys()).collect();
            assert_eq!(rows.expect("reads"), [(vec![2, 0], vec![0])]);
        }
        assert_eq!(lock(&view.past).rows.len(), 3);
    }
}
