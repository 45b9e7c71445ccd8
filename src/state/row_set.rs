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

/// Changed rows by number: `None` for those to delete.
pub(super) type Changes<T> = Vec<(u64, Option<T>)>;

impl<T: Clone> RowSet<T> {
    /// An empty set. `next` is the number of the first row to be inserted.
    pub(super) fn starting_at(next: u64) -> Self {
        Self { rows: BTreeMap::new(), next, changed: BTreeSet::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// The number that the next row will get.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn get(&self, number: u64) -> Option<&T> {
        self.rows.get(&number)
    }

    /// Call [`Self::mark_changed`] after a change.
    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        self.rows.get_mut(&number)
    }

    pub(super) fn mark_changed(&mut self, number: u64) {
        self.changed.insert(number);
    }

    /// Oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.rows.iter().map(|(number, row)| (*number, row))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.rows.values()
    }

    /// Returns the row's number.
    pub(super) fn insert(&mut self, row: T) -> u64 {
        let number = self.next;
        self.next += 1;
        self.changed.insert(number);
        self.rows.insert(number, row);
        number
    }

    /// Replaces a row that exists.
    pub(super) fn replace(&mut self, number: u64, row: T) {
        self.changed.insert(number);
        self.rows.insert(number, row);
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<T> {
        let row = self.rows.remove(&number)?;
        self.changed.insert(number);
        Some(row)
    }

    pub(super) fn remove_first(&mut self) -> Option<T> {
        let (number, row) = self.rows.pop_first()?;
        self.changed.insert(number);
        Some(row)
    }

    /// Adds a row from the store. `false` if its number is taken or was never assigned.
    pub(super) fn restore(&mut self, number: u64, row: T) -> bool {
        self.rows.insert(number, row).is_none() && number < self.next
    }

    pub(super) fn changed_rows(&self) -> usize {
        self.changed.len()
    }

    /// The changes since the last call, or since the state machine was restored.
    pub(super) fn take_changes(&mut self) -> Changes<T> {
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().map(|number| (number, self.rows.get(&number).cloned())).collect()
    }
}
