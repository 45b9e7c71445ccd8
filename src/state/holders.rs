//! Tracks who holds the items that a limit counts, so that one user can't exhaust the limit for everyone else.
//!
//! At the limit, a new item evicts an item of the largest holder, provided that this holder has at least two more than
//! the newcomer. So nobody loses their only item, and two users never evict each other's items in turn (max-min
//! fairness).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use crate::domain::{Offset, SortedSet};

/// Row ids by the name of their holder.
#[derive(Debug, Default)]
pub(super) struct RowsByHolder {
    rows: SortedSet<(Arc<str>, u64)>,
    len: usize,
    /// The holders of more than one row, sorted by row count. Most holders have one row, and take no memory here.
    holders_by_row_count: BTreeSet<(usize, Arc<str>)>,
}

impl RowsByHolder {
    /// The total number of rows.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn count(&self, holder: &str) -> usize {
        self.rows.count(&self.range(holder))
    }

    /// The ids of a holder's rows, oldest first.
    pub(super) fn rows(&self, holder: &str) -> impl DoubleEndedIterator<Item = u64> + use<'_> {
        self.rows.range(self.range(holder)).map(|(_, row_id)| *row_id)
    }

    /// The holder with the most rows. A tie goes to the name that sorts last.
    pub(super) fn largest(&self) -> Option<&str> {
        let last_by_name = || self.rows.range(self.rows.all()).next_back().map(|(holder, _)| &**holder);
        self.holders_by_row_count.last().map(|(_, holder)| &**holder).or_else(last_by_name)
    }

    /// The holder who must lose a row to make room for `newcomer`: the one with the most rows, if they have at least
    /// two more than `newcomer`.
    pub(super) fn eviction_victim_for(&self, newcomer: &str) -> Option<&str> {
        let (most, holder) = self.holders_by_row_count.last()?;
        (*most > self.count(newcomer) + 1).then_some(&**holder)
    }

    /// Adds a row, which must not be present yet.
    pub(super) fn insert(&mut self, holder: Arc<str>, row_id: u64) {
        let count = self.count(&holder);
        self.update_ranking(&holder, count, count + 1);
        self.rows.insert((holder, row_id));
        self.len += 1;
    }

    /// Removes a row if it belongs to this holder.
    pub(super) fn remove(&mut self, holder: &str, row_id: u64) {
        let at = self.rows.partition_point(|(other, id)| (&**other, *id) < (holder, row_id));
        let Some(row) = self.rows.get(at).filter(|(other, id)| (&**other, *id) == (holder, row_id)).cloned() else {
            return;
        };

        let count = self.count(holder);
        self.update_ranking(&row.0, count, count - 1);
        self.rows.remove(&row);
        self.len -= 1;
    }

    fn update_ranking(&mut self, holder: &Arc<str>, before: usize, after: usize) {
        if before > 1 {
            self.holders_by_row_count.remove(&(before, Arc::clone(holder)));
        }
        if after > 1 {
            self.holders_by_row_count.insert((after, Arc::clone(holder)));
        }
    }

    fn range(&self, holder: &str) -> Range<Offset> {
        let start = self.rows.partition_point(|(other, _)| &**other < holder);
        start..self.rows.partition_point(|(other, _)| &**other <= holder)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn fair_eviction_picks_the_largest_holder_only_if_it_has_at_least_two_more_rows_than_the_newcomer(steps in prop::collection::vec(("[a-d]", 0..12_u64), 0..60)) {
            let (mut holders, mut model) = (RowsByHolder::default(), BTreeMap::<u64, String>::new());
            for (name, row_id) in steps {
                if let Some(holder) = model.remove(&row_id) {
                    holders.remove(&holder, row_id);
                } else {
                    holders.remove(&name, row_id);
                    holders.insert(name.as_str().into(), row_id);
                    model.insert(row_id, name.clone());
                }
                let rows = |name: &str| Vec::from_iter(model.iter().filter(|(_, holder)| *holder == name).map(|(id, _)| *id));
                let largest = model.values().map(String::as_str).max_by_key(|holder| (rows(holder).len(), *holder));
                prop_assert_eq!((holders.len(), holders.largest()), (model.len(), largest));
                prop_assert_eq!(Vec::from_iter(holders.rows(&name)), rows(&name));
                let giving_way = largest.filter(|holder| rows(holder).len() >= rows(&name).len() + 2);
                prop_assert_eq!(holders.eviction_victim_for(&name), giving_way);
            }
        }
    }
}
