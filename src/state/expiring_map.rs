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
    numbers: BTreeMap<K, u64>,
    due: BTreeSet<(Timestamp, u64)>,
    /// The owner of an item, if it has one.
    owner: fn(&V) -> Option<&str>,
    /// Number of items by owner.
    owned: BTreeMap<String, u64>,
}

impl<K: Clone + Ord, V: Clone> ExpiringMap<K, V> {
    pub(super) fn starting_at(next: u64, owner: fn(&V) -> Option<&str>) -> Self {
        let (rows, numbers, due) = (RowSet::starting_at(next), BTreeMap::new(), BTreeSet::new());
        Self { rows, numbers, due, owner, owned: BTreeMap::new() }
    }

    pub(super) fn get(&self, key: &K) -> Option<&Item<K, V>> {
        self.rows.get(*self.numbers.get(key)?)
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
        let number = self.rows.next();
        self.index(number, &item);
        self.rows.insert(item);
    }

    pub(super) fn remove(&mut self, key: &K) {
        if let Some(number) = self.numbers.get(key).copied() {
            self.remove_number(number);
        }
    }

    pub(super) fn remove_where(&mut self, condition: impl Fn(&Item<K, V>) -> bool) {
        let numbers = self.rows.iter().filter(|(_, item)| condition(item)).map(|(number, _)| number);
        for number in numbers.collect::<Vec<_>>() {
            self.remove_number(number);
        }
    }

    /// Removes expired items, within the limit for one log entry.
    pub(super) fn expire(&mut self, now: Timestamp) {
        for _ in 0..EXPIRY_STEPS_PER_ENTRY_MAX {
            let Some((_, number)) = self.due.first().copied().filter(|(at, _)| *at <= now) else { return };
            self.remove_number(number);
        }
    }

    /// Adds an item from the store. `false` if its key is taken, or its number is invalid.
    pub(super) fn restore(&mut self, number: u64, item: Item<K, V>) -> bool {
        let key_is_free = !self.numbers.contains_key(&item.key);
        self.index(number, &item);
        self.rows.restore(number, item) && key_is_free
    }

    fn index(&mut self, number: u64, item: &Item<K, V>) {
        self.numbers.insert(item.key.clone(), number);
        self.due.insert((item.expires_at, number));
        if let Some(owner) = (self.owner)(&item.value) {
            *self.owned.entry(owner.to_owned()).or_default() += 1;
        }
    }

    fn remove_number(&mut self, number: u64) {
        let Some(item) = self.rows.remove(number) else { return };
        self.numbers.remove(&item.key);
        self.due.remove(&(item.expires_at, number));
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
