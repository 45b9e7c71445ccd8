//! The Mercure hub's subscriptions by topic selector, so that listing those of one selector doesn't read the others.

use serde::Deserialize;

use super::{MemberRow, PresentUser};
use crate::domain::{SortedSet, UserId};
use crate::state::Machine;

/// A selector, the member that represents the subscription, and its row id.
type SelectorIndexEntry = (Box<str>, UserId, u64);

/// An index of the members of the hub's topic.
#[derive(Debug, Default)]
pub(super) struct Selectors(SortedSet<SelectorIndexEntry>);

/// The indexed part of the member data that `mercure::ActiveSubscription` writes.
#[derive(Deserialize)]
struct Subscription {
    selector: Box<str>,
}

impl Selectors {
    pub(super) fn insert(&mut self, row_id: u64, row: &MemberRow) {
        if let Some(entry) = index_entry(row_id, row) {
            self.0.insert(entry);
        }
    }

    pub(super) fn remove(&mut self, row_id: u64, row: &MemberRow) {
        if let Some(entry) = index_entry(row_id, row) {
            self.0.remove(&entry);
        }
    }
}

impl Machine {
    /// The hub's subscriptions to a selector whose member ids begin with `prefix` and come after `after`, sorted by id.
    pub(crate) fn subscriptions_to(
        &self,
        selector: &str,
        prefix: &str,
        after: Option<&UserId>,
    ) -> impl Iterator<Item = PresentUser> {
        let index = &self.presence.selectors.0;
        let after = after.map_or(prefix, UserId::as_str);
        let start = index.partition_point(|(other, id, _)| (&**other, id.as_str()) <= (selector, after));

        index
            .range(start..index.all().end)
            .take_while(move |(other, id, _)| &**other == selector && id.as_str().starts_with(prefix))
            .filter_map(|(_, _, row_id)| Some(self.presence.rows.get(*row_id)?.member()))
    }
}

fn index_entry(row_id: u64, row: &MemberRow) -> Option<SelectorIndexEntry> {
    let Subscription { selector } = serde_json::from_str(row.data.as_ref()?.as_str()).ok()?;
    Some((selector, row.user.clone(), row_id))
}
