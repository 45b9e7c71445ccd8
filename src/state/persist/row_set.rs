//! Metadata rows, with dirty tracking for checkpoints.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::digest::Digest;
use super::rows;
use crate::state::log::codec;

/// Rows of one kind, numbered in the order of insertion.
#[derive(Debug)]
pub(in crate::state) struct RowSet<T> {
    rows: BTreeMap<u64, T>,
    next_row_id: u64,
    /// The ids of the rows that have changed since the last checkpoint.
    changed: BTreeSet<u64>,
    /// The disk space of the changed rows, not counting deleted ones.
    changed_bytes: u64,
    digest: Digest,
}

/// Changed rows by id: `None` for those to delete.
pub(in crate::state) type RowSetChanges<T> = Vec<(u64, Option<T>)>;

impl<T: Clone + Serialize> RowSet<T> {
    /// An empty set. `next` is the id of the first row to be inserted.
    pub(in crate::state) fn starting_at(next_row_id: u64) -> Self {
        Self {
            rows: BTreeMap::new(),
            next_row_id,
            changed: BTreeSet::new(),
            changed_bytes: 0,
            digest: Digest::default(),
        }
    }

    pub(in crate::state) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The id that the next row will get.
    pub(in crate::state) fn next(&self) -> u64 {
        self.next_row_id
    }

    pub(in crate::state) fn get(&self, row_id: u64) -> Option<&T> {
        self.rows.get(&row_id)
    }

    /// The sum of the digests of all rows.
    pub(in crate::state) fn digest(&self) -> Digest {
        debug_assert_eq!(self.digest, Digest::sum(self.values().map(|row| digest_and_disk_bytes(row).0)));
        self.digest
    }

    /// The rows with their ids, oldest first.
    pub(in crate::state) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.rows.iter().map(|(row_id, row)| (*row_id, row))
    }

    pub(in crate::state) fn values(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.rows.values()
    }

    /// Adds a row, and returns its id.
    pub(in crate::state) fn insert(&mut self, row: T) -> u64 {
        let row_id = self.next_row_id;
        self.next_row_id += 1;
        self.replace(row_id, row);
        row_id
    }

    /// Replaces a row that exists.
    pub(in crate::state) fn replace(&mut self, row_id: u64, row: T) {
        self.remove(row_id);
        self.changed.insert(row_id);
        self.changed_bytes += self.put(row_id, row);
    }

    /// Changes a row in place, if it exists.
    pub(in crate::state) fn update(&mut self, row_id: u64, change: impl FnOnce(&mut T)) {
        let Some(row) = self.rows.get_mut(&row_id) else { return };
        let (old_digest, old_bytes) = digest_and_disk_bytes(row);
        change(row);
        let (digest, bytes) = digest_and_disk_bytes(row);

        self.digest.remove(old_digest);
        self.digest.add(digest);
        self.changed_bytes += bytes;
        if !self.changed.insert(row_id) {
            self.changed_bytes -= old_bytes;
        }
    }

    pub(in crate::state) fn remove(&mut self, row_id: u64) -> Option<T> {
        let row = self.rows.remove(&row_id)?;
        let (digest, bytes) = digest_and_disk_bytes(&row);
        self.digest.remove(digest);
        if !self.changed.insert(row_id) {
            self.changed_bytes -= bytes;
        }
        Some(row)
    }

    pub(in crate::state) fn remove_first(&mut self) -> Option<T> {
        self.remove(*self.rows.keys().next()?)
    }

    /// Adds a row from the store. `false` if its id is taken or was never assigned.
    pub(in crate::state) fn restore(&mut self, row_id: u64, row: T) -> bool {
        let is_valid = row_id < self.next_row_id && !self.rows.contains_key(&row_id);
        if is_valid {
            self.put(row_id, row);
        }
        is_valid
    }

    /// Stores a row under an unused id, and returns the row's disk space.
    fn put(&mut self, row_id: u64, row: T) -> u64 {
        let (digest, bytes) = digest_and_disk_bytes(&row);
        self.digest.add(digest);
        self.rows.insert(row_id, row);
        bytes
    }

    pub(in crate::state) fn changed_rows(&self) -> usize {
        self.changed.len()
    }

    /// Estimates the disk space of the changed rows.
    pub(in crate::state) fn changed_bytes(&self) -> u64 {
        self.changed_bytes
    }

    /// Makes the next checkpoint write this row, or delete it from the store if it doesn't exist.
    pub(in crate::state) fn mark_changed(&mut self, row_id: u64) {
        if self.changed.insert(row_id) {
            self.changed_bytes += self.rows.get(&row_id).map_or(0, |row| digest_and_disk_bytes(row).1);
        }
    }

    /// The changes since the last call, or since the state machine was restored.
    pub(in crate::state) fn take_changes(&mut self) -> RowSetChanges<T> {
        let changed = std::mem::take(&mut self.changed);
        self.changed_bytes = 0;
        changed.into_iter().map(|row_id| (row_id, self.rows.get(&row_id).cloned())).collect()
    }
}

/// The digest of a row, and its disk space.
fn digest_and_disk_bytes<T: Serialize>(row: &T) -> (Digest, u64) {
    let encoded = codec::encode_unversioned(row);
    (Digest::of_row(&[], &encoded), rows::metadata_disk_bytes(encoded.len()))
}
