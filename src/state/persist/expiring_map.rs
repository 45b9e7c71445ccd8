//! A map whose items expire.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::row_set::RowSet;
use crate::domain::{Timestamp, lookup_hash};
use crate::state::holders::RowsByHolder;
use crate::state::topics::expiry::EXPIRY_STEPS_PER_ENTRY_MAX;

/// An entry of the map with its expiry time, as its metadata row stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct Item<K, V> {
    pub(in crate::state) key: K,
    pub(in crate::state) value: V,
    pub(in crate::state) expires_at: Timestamp,
}

/// Returns the names under which a value is indexed, such as a ticket's subject and token id. The first name that is
/// present identifies its owner.
type IndexNamesFn<V> = fn(&V) -> [Option<&str>; 2];

/// A map of tickets or revocations that are removed when they expire. It also indexes them by name, and counts them per
/// owner for quotas.
#[derive(Debug)]
pub(in crate::state) struct ExpiringMap<K, V> {
    pub(in crate::state) rows: RowSet<Item<K, V>>,
    row_ids: BTreeMap<K, u64>,
    by_expiry: BTreeSet<(Timestamp, u64)>,
    names: IndexNamesFn<V>,
    /// An index of the items by names such as a ticket's subject. It holds pairs of a name's hash and a row id.
    by_name: BTreeSet<(u64, u64)>,
    /// The row ids by owner. Items without an owner are listed under the empty name.
    by_owner: RowsByHolder,
}

impl<K: Clone + Ord + Serialize, V: Clone + Serialize> ExpiringMap<K, V> {
    pub(in crate::state) fn starting_at(next_row_id: u64, names: IndexNamesFn<V>) -> Self {
        Self {
            rows: RowSet::starting_at(next_row_id),
            row_ids: BTreeMap::new(),
            by_expiry: BTreeSet::new(),
            names,
            by_name: BTreeSet::new(),
            by_owner: RowsByHolder::default(),
        }
    }

    pub(in crate::state) fn get(&self, key: &K) -> Option<&Item<K, V>> {
        self.rows.get(*self.row_ids.get(key)?)
    }

    pub(in crate::state) fn len(&self) -> u64 {
        self.rows.len() as u64
    }

    /// How many items have the same owner as `value`.
    pub(in crate::state) fn count_for_owner(&self, value: &V) -> u64 {
        self.owner(value).map_or(0, |owner| self.by_owner.count(owner) as u64)
    }

    /// The key of the item to evict to make room for `value`: the oldest item of the owner that
    /// [`RowsByHolder::eviction_victim_for`] selects.
    pub(in crate::state) fn eviction_victim_for(&self, value: &V) -> Option<&K> {
        let owner = self.by_owner.eviction_victim_for(self.owner(value).unwrap_or_default())?;
        let oldest = self.by_owner.rows(owner).next()?;
        Some(&self.rows.get(oldest)?.key)
    }

    /// When the first item expires.
    pub(in crate::state) fn next_expiry_time(&self) -> Option<Timestamp> {
        self.by_expiry.first().map(|(at, _)| *at)
    }

    /// Adds an item, or replaces the one with its key.
    pub(in crate::state) fn insert(&mut self, item: Item<K, V>) {
        self.remove(&item.key);
        let row_id = self.rows.next();
        self.index(row_id, &item);
        self.rows.insert(item);
    }

    pub(in crate::state) fn remove(&mut self, key: &K) {
        if let Some(row_id) = self.row_ids.get(key).copied() {
            self.remove_row(row_id);
        }
    }

    /// Removes the items with this name that meet a condition.
    pub(in crate::state) fn remove_named(&mut self, name: &str, condition: impl Fn(&V) -> bool) {
        let hash = lookup_hash(name);
        let row_ids = self.by_name.range((hash, 0)..=(hash, u64::MAX)).map(|(_, row_id)| *row_id);
        let row_ids = row_ids.filter(|row_id| self.rows.get(*row_id).is_some_and(|item| condition(&item.value)));
        for row_id in row_ids.collect::<Vec<_>>() {
            self.remove_row(row_id);
        }
    }

    /// Removes expired items. The number per call is limited, so that applying a log entry stays fast.
    pub(in crate::state) fn expire(&mut self, now: Timestamp) {
        for _ in 0..EXPIRY_STEPS_PER_ENTRY_MAX {
            let Some((_, row_id)) = self.by_expiry.first().copied().filter(|(at, _)| *at <= now) else { return };
            self.remove_row(row_id);
        }
    }

    /// Adds an item from the store. `false` if its key is taken, or its row id is invalid.
    pub(in crate::state) fn restore(&mut self, row_id: u64, item: Item<K, V>) -> bool {
        let key_is_free = !self.row_ids.contains_key(&item.key);
        self.index(row_id, &item);
        self.rows.restore(row_id, item) && key_is_free
    }

    fn owner<'a>(&self, value: &'a V) -> Option<&'a str> {
        (self.names)(value).into_iter().flatten().next()
    }

    fn index(&mut self, row_id: u64, item: &Item<K, V>) {
        self.row_ids.insert(item.key.clone(), row_id);
        self.by_expiry.insert((item.expires_at, row_id));
        self.by_name.extend((self.names)(&item.value).into_iter().flatten().map(|name| (lookup_hash(name), row_id)));
        self.by_owner.insert(self.owner(&item.value).unwrap_or_default().into(), row_id);
    }

    fn remove_row(&mut self, row_id: u64) {
        let Some(item) = self.rows.remove(row_id) else { return };
        self.row_ids.remove(&item.key);
        self.by_expiry.remove(&(item.expires_at, row_id));
        for name in (self.names)(&item.value).into_iter().flatten() {
            self.by_name.remove(&(lookup_hash(name), row_id));
        }
        self.by_owner.remove(self.owner(&item.value).unwrap_or_default(), row_id);
    }
}

#[cfg(test)]
impl<K: std::fmt::Debug, V> ExpiringMap<K, V> {
    /// The indexes that a restore rebuilds, for tests to compare.
    pub(in crate::state) fn indexes(&self) -> impl std::fmt::Debug {
        let Self { row_ids, by_expiry, by_name, by_owner, rows: _, names: _ } = self;
        (row_ids, by_expiry, by_name, by_owner)
    }
}
