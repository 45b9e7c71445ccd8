//! A map whose items expire.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::expiry::EXPIRY_STEPS_PER_ENTRY_MAX;
use super::row_set::RowSet;
use crate::domain::Timestamp;

/// An item, as it is stored in its numbered row (key-value record) of the checkpoint store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Item<K, V> {
    pub(super) key: K,
    pub(super) value: V,
    pub(super) expires_at: Timestamp,
}

/// Items by key, counted by owner.
#[derive(Debug)]
pub(super) struct ExpiringMap<K, V> {
    pub(super) rows: RowSet<Item<K, V>>,
    row_ids: BTreeMap<K, u64>,
    due: BTreeSet<(Timestamp, u64)>,
    /// The owner of an item, if it has one.
    owner: fn(&V) -> Option<&str>,
    /// Number of items by owner.
    owned: BTreeMap<String, u64>,
}

impl<K: Clone + Ord, V: Clone> ExpiringMap<K, V> {
    pub(super) fn starting_at(next: u64, owner: fn(&V) -> Option<&str>) -> Self {
        let (rows, row_ids, due) = (RowSet::starting_at(next), BTreeMap::new(), BTreeSet::new());
        Self { rows, row_ids, due, owner, owned: BTreeMap::new() }
    }

    pub(super) fn get(&self, key: &K) -> Option<&Item<K, V>> {
        self.rows.get(*self.row_ids.get(key)?)
    }

    pub(super) fn len(&self) -> u64 {
        self.rows.len() as u64
    }

    /// How many items have the same owner as this one.
    pub(super) fn count_for_owner(&self, value: &V) -> u64 {
        (self.owner)(value).and_then(|owner| self.owned.get(owner)).copied().unwrap_or(0)
    }

    /// When the first item expires.
    pub(super) fn next_due(&self) -> Option<Timestamp> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Adds an item, or replaces the one with its key.
    pub(super) fn insert(&mut self, item: Item<K, V>) {
        self.remove(&item.key);
        let row_id = self.rows.next();
        self.index(row_id, &item);
        self.rows.insert(item);
    }

    pub(super) fn remove(&mut self, key: &K) {
        if let Some(row_id) = self.row_ids.get(key).copied() {
            self.remove_row(row_id);
        }
    }

    pub(super) fn remove_where(&mut self, condition: impl Fn(&Item<K, V>) -> bool) {
        let row_ids = self.rows.iter().filter(|(_, item)| condition(item)).map(|(row_id, _)| row_id);
        for row_id in row_ids.collect::<Vec<_>>() {
            self.remove_row(row_id);
        }
    }

    /// Removes expired items, within the limit for one log entry.
    pub(super) fn expire(&mut self, now: Timestamp) {
        for _ in 0..EXPIRY_STEPS_PER_ENTRY_MAX {
            let Some((_, row_id)) = self.due.first().copied().filter(|(at, _)| *at <= now) else { return };
            self.remove_row(row_id);
        }
    }

    /// Adds an item from the store. `false` if its key is taken, or its row id is invalid.
    pub(super) fn restore(&mut self, row_id: u64, item: Item<K, V>) -> bool {
        let key_is_free = !self.row_ids.contains_key(&item.key);
        self.index(row_id, &item);
        self.rows.restore(row_id, item) && key_is_free
    }

    fn index(&mut self, row_id: u64, item: &Item<K, V>) {
        self.row_ids.insert(item.key.clone(), row_id);
        self.due.insert((item.expires_at, row_id));
        if let Some(owner) = (self.owner)(&item.value) {
            *self.owned.entry(owner.to_owned()).or_default() += 1;
        }
    }

    fn remove_row(&mut self, row_id: u64) {
        let Some(item) = self.rows.remove(row_id) else { return };
        self.row_ids.remove(&item.key);
        self.due.remove(&(item.expires_at, row_id));
        if let Some(owner) = (self.owner)(&item.value)
            && let Some(count) = self.owned.get_mut(owner)
        {
            *count -= 1;
            if *count == 0 {
                self.owned.remove(owner);
            }
        }
    }
}
