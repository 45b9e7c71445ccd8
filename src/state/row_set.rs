//! Numbered rows (key-value records) with dirty tracking for checkpoints.

use std::collections::{BTreeMap, BTreeSet};

/// Rows of one kind, numbered in the order of insertion.
#[derive(Debug)]
pub(super) struct RowSet<T> {
    rows: BTreeMap<u64, T>,
    next: u64,
    /// Numbers of the rows that differ from the store's.
    changed: BTreeSet<u64>,
}

/// Changed rows by id: `None` for those to delete.
pub(super) type Changes<T> = Vec<(u64, Option<T>)>;

impl<T: Clone> RowSet<T> {
    /// An empty set. `next` is the id of the first row to be inserted.
    pub(super) fn starting_at(next: u64) -> Self {
        Self { rows: BTreeMap::new(), next, changed: BTreeSet::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The id that the next row will get.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn get(&self, row_id: u64) -> Option<&T> {
        self.rows.get(&row_id)
    }

    /// Call [`Self::mark_changed`] after a change.
    pub(super) fn get_mut(&mut self, row_id: u64) -> Option<&mut T> {
        self.rows.get_mut(&row_id)
    }

    pub(super) fn mark_changed(&mut self, row_id: u64) {
        self.changed.insert(row_id);
    }

    /// Oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.rows.iter().map(|(row_id, row)| (*row_id, row))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.rows.values()
    }

    /// Returns the row's id.
    pub(super) fn insert(&mut self, row: T) -> u64 {
        let row_id = self.next;
        self.next += 1;
        self.changed.insert(row_id);
        self.rows.insert(row_id, row);
        row_id
    }

    /// Replaces a row that exists.
    pub(super) fn replace(&mut self, row_id: u64, row: T) {
        self.changed.insert(row_id);
        self.rows.insert(row_id, row);
    }

    pub(super) fn remove(&mut self, row_id: u64) -> Option<T> {
        let row = self.rows.remove(&row_id)?;
        self.changed.insert(row_id);
        Some(row)
    }

    pub(super) fn remove_first(&mut self) -> Option<T> {
        let (row_id, row) = self.rows.pop_first()?;
        self.changed.insert(row_id);
        Some(row)
    }

    /// Adds a row from the store. `false` if its id is taken or was never assigned.
    pub(super) fn restore(&mut self, row_id: u64, row: T) -> bool {
        self.rows.insert(row_id, row).is_none() && row_id < self.next
    }

    pub(super) fn changed_rows(&self) -> usize {
        self.changed.len()
    }

    /// The changes since the last call, or since the state machine was restored.
    pub(super) fn take_changes(&mut self) -> Changes<T> {
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().map(|row_id| (row_id, self.rows.get(&row_id).cloned())).collect()
    }
}
