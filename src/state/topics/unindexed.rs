//! The topics during a restore.

use std::ops::Range;

use super::name_index::NameIndex;
use super::topic::{Topic, TopicId};
use super::topic_table::TopicTable;

/// The topics of an earlier state, which a restore overwrites in the order of their ids. A topic that exists in both
/// states keeps its entries in the name index.
///
/// Freeing the old topics first wouldn't save memory, because the allocator keeps freed memory for the thread that
/// allocated it.
#[derive(Debug, Default)]
pub(crate) struct UnindexedTopics {
    pub(in crate::state) by_id: TopicTable,
    /// The name index. New names are added only at the end, because until then a topic of the earlier state may still
    /// have the same name.
    names: NameIndex,
    /// The id of the first restored topic that is not in the name index yet, and the number of such topics.
    first_unindexed_and_count: Option<(TopicId, usize)>,
}

impl UnindexedTopics {
    pub(super) fn new(by_id: TopicTable, names: NameIndex) -> Self {
        Self { by_id, names, first_unindexed_and_count: None }
    }

    /// Inserts a topic that has no messages yet. If an earlier topic has the same id, its memory is reused.
    pub(in crate::state) fn overwrite(&mut self, topic: Topic) {
        let id = topic.id;
        if let Some(slot) = self.by_id.get_mut(id) {
            let old = std::mem::replace(slot, topic);
            slot.kept.reuse_allocation(old.kept);
            if old.name == slot.name {
                slot.name = old.name;
                return;
            }
            self.names.remove(&old.name);
        } else {
            self.by_id.insert(topic);
        }

        let (_, new_count) = self.first_unindexed_and_count.get_or_insert((id, 0));
        *new_count += 1;
    }

    /// Removes the topics with these ids, which are left over from the state that the restore replaces.
    pub(in crate::state) fn remove_range(&mut self, ids: &Range<TopicId>) {
        let first =
            |table: &TopicTable| table.from(ids.start).next().map(|topic| topic.id).filter(|id| ids.contains(id));
        while !ids.is_empty()
            && let Some(topic) = first(&self.by_id).and_then(|id| self.by_id.remove(id))
        {
            self.names.remove(&topic.name);
        }
    }

    /// Adds the new names to the index. If most names are new, the index is rebuilt in bulk, which is faster but needs
    /// memory to sort all names.
    ///
    /// # Errors
    /// If two topics have the same name, returns the higher of their ids.
    pub(super) fn index(self) -> Result<(TopicTable, NameIndex), TopicId> {
        let Self { mut by_id, mut names, first_unindexed_and_count } = self;
        by_id.reindex();

        let Some((first, count)) = first_unindexed_and_count else { return Ok((by_id, names)) };
        if count > by_id.len() / 2 {
            let ids = by_id.all().map(|topic| (topic.name.clone(), topic.id.get()));
            names.rebuild(by_id.len(), ids).map_err(TopicId::new)?;
        } else {
            for topic in by_id.from(first) {
                match names.get(&topic.name).map(TopicId::new) {
                    None => names.insert(&topic.name, topic.id.get()),
                    Some(other) if other != topic.id => return Err(other.max(topic.id)),
                    Some(_) => {}
                }
            }
        }
        Ok((by_id, names))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound;
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::super::tombstones::DeletedTopicPositions;
    use super::*;
    use crate::domain::{Pattern, Timestamp, TopicName};

    fn name(number: u64) -> TopicName {
        TopicName::parse(&format!("n{number}:{}", number % 2)).expect("a name")
    }

    fn restore(mut topics: UnindexedTopics, names: &BTreeMap<u64, u64>) -> Result<(TopicTable, NameIndex), TopicId> {
        for id in 0..30 {
            match names.get(&id).copied().map(name) {
                Some(name) => topics.overwrite(Topic::new(
                    TopicId::new(id),
                    name,
                    Arc::default(),
                    Timestamp::default(),
                    DeletedTopicPositions::default(),
                )),
                None => topics.remove_range(&(TopicId::new(id)..TopicId::new(id + 1))),
            }
        }
        topics.index()
    }

    proptest! {
        #[test]
        fn a_restore_over_existing_topics_indexes_the_same_names_as_a_fresh_restore(
            earlier in 0..20_u64,
            changes in prop::collection::vec((0..24_u64, prop::option::of(0..60_u64)), 0..12),
        ) {
            let mut wanted: BTreeMap<_, _> = (0..earlier).zip(0..).collect();
            let (by_id, names) = restore(UnindexedTopics::default(), &wanted).expect("distinct names");
            for (id, name) in changes {
                wanted.remove(&id);
                wanted.extend(name.map(|name| (id, name)));
            }
            let odd = Pattern::parse("*:1").expect("a pattern");
            let [over, fresh] = [UnindexedTopics::new(by_id, names), UnindexedTopics::default()].map(|topics| {
                let (by_id, names) = restore(topics, &wanted).ok()?;
                let candidates: Vec<_> = names.candidates(&odd, "", None).map(|(name, _)| name.clone()).collect();
                Some((by_id.len(), names.from(Bound::Unbounded).cloned().collect::<Vec<_>>(), candidates))
            });
            prop_assert_eq!(over, fresh);
        }
    }
}
