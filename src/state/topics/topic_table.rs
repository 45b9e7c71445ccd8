//! The topics by id, and by when they are due for an expiry check.

use std::collections::{BTreeMap, BTreeSet};

use super::topic::{Topic, TopicId};
use crate::domain::{Position, Timestamp};

/// The number of ids per page, chosen so that a full page fills the allocator's 8 KiB size class.
const TOPIC_IDS_PER_PAGE: usize = 8 * 1024 / size_of::<Topic>();

const _: () = assert!(TOPIC_IDS_PER_PAGE <= u64::BITS as usize, "a page has a bit for each id");

/// A sparse array. Topics with neighbouring ids share a page, so a topic needs no allocation and no entry of its own.
#[derive(Debug, Default)]
pub(in crate::state) struct TopicTable {
    pages: BTreeMap<u64, Page>,
    len: usize,
    /// The earliest expiry check of each page.
    expiry_checks: BTreeSet<ScheduledExpiryCheck>,
}

/// The time of a topic's expiry check, and its id.
type ScheduledExpiryCheck = (Timestamp, TopicId);

#[derive(Debug)]
struct Page {
    /// A bit for each id that has a topic.
    occupied_bitmap: u64,
    /// The page's topics, sorted by id. An empty page is removed.
    topics: Vec<Topic>,
    first_expiry_check: Option<ScheduledExpiryCheck>,
    /// No topic of this page has a message or a gap after this position, so streams that resume from here on can skip
    /// the page.
    caught_up_position: Position,
}

impl TopicTable {
    pub(in crate::state) fn len(&self) -> usize {
        self.len
    }

    pub(in crate::state) fn get(&self, id: TopicId) -> Option<&Topic> {
        let page = self.pages.get(&page_number_of(id))?;
        page.topics.get(page.find(id)?)
    }

    /// The topic whose expiry check comes first.
    pub(super) fn first_expiry_check(&self) -> Option<ScheduledExpiryCheck> {
        self.expiry_checks.first().copied()
    }

    /// Changes a topic, and updates its page's newest position and earliest expiry check.
    pub(super) fn update<R>(&mut self, id: TopicId, change: impl FnOnce(&mut Topic) -> R) -> Option<R> {
        let page = self.pages.get_mut(&page_number_of(id))?;
        let topic = page.find(id).and_then(|index| page.topics.get_mut(index))?;
        let check = topic.expiry_check;
        let result = change(topic);

        page.caught_up_position = page.caught_up_position.max(topic.caught_up_position());
        if topic.expiry_check != check {
            page.update_first_expiry_check(&mut self.expiry_checks);
        }
        Some(result)
    }

    /// Recomputes `caught_up_position` and `first_expiry_check` of all pages after a restore, which bypasses
    /// [`Self::update`].
    pub(super) fn reindex(&mut self) {
        for page in self.pages.values_mut() {
            page.caught_up_position = page.topics.iter().map(Topic::caught_up_position).max().unwrap_or_default();
            page.update_first_expiry_check(&mut self.expiry_checks);
        }
    }

    /// Borrows a topic without updating its page. Use this only during a restore, or for changes that affect neither
    /// messages nor the expiry check.
    pub(in crate::state) fn get_mut(&mut self, id: TopicId) -> Option<&mut Topic> {
        let page = self.pages.get_mut(&page_number_of(id))?;
        page.find(id).and_then(|index| page.topics.get_mut(index))
    }

    /// All topics, sorted by id.
    pub(in crate::state) fn all(&self) -> impl Iterator<Item = &Topic> {
        self.pages.values().flat_map(|page| &page.topics)
    }

    /// Borrows all topics in the order of their ids, without updating their pages. Use this only during a restore.
    pub(in crate::state) fn all_mut(&mut self) -> impl Iterator<Item = &mut Topic> {
        self.pages.values_mut().flat_map(|page| &mut page.topics)
    }

    /// Adds a topic whose id is unused. The caller must then set the topic's expiry check through [`Self::update`], or
    /// call [`Self::reindex`].
    pub(super) fn insert(&mut self, topic: Topic) {
        let id = topic.id;
        if let Some((_, newest)) = self.pages.iter_mut().next_back().filter(|(number, _)| **number < page_number_of(id))
        {
            // Ids only increase, so the previous page will get no more topics.
            newest.topics.shrink_to_fit();
        }

        let page = self.pages.entry(page_number_of(id)).or_insert_with(Page::new);
        page.occupied_bitmap |= occupancy_bit(id);
        self.len += 1;
        page.topics.insert(page.index_in_page(id), topic);
    }

    pub(in crate::state) fn remove(&mut self, id: TopicId) -> Option<Topic> {
        let page = self.pages.get_mut(&page_number_of(id))?;
        let topic = page.topics.remove(page.find(id)?);
        page.occupied_bitmap &= !occupancy_bit(id);
        self.len -= 1;

        if page.first_expiry_check.is_some_and(|(_, first)| first == id) {
            page.update_first_expiry_check(&mut self.expiry_checks);
        }
        if page.topics.is_empty() {
            self.pages.remove(&page_number_of(id));
        } else if page.topics.len() < page.topics.capacity() / 2 {
            page.topics.shrink_to_fit();
        }
        Some(topic)
    }

    /// Yields the number and the topics of each page from `first` on. The topics are `None` if the page is known to
    /// have no message or gap after the cursor.
    pub(in crate::state) fn pages_from(
        &self,
        first: u64,
        cursor: Position,
    ) -> impl Iterator<Item = (u64, Option<&[Topic]>)> {
        self.pages
            .range(first..)
            .map(move |(number, page)| (*number, (cursor < page.caught_up_position).then_some(&*page.topics)))
    }

    pub(in crate::state) fn page_count(&self) -> usize {
        self.pages.len()
    }

    /// The topics from an id on, sorted by id.
    pub(in crate::state) fn from(&self, start: TopicId) -> impl Iterator<Item = &Topic> {
        let topics = self.pages.range(page_number_of(start)..).flat_map(|(_, page)| &page.topics);
        topics.skip_while(move |topic| topic.id < start)
    }
}

impl Page {
    fn new() -> Self {
        Self {
            occupied_bitmap: 0,
            topics: Vec::with_capacity(TOPIC_IDS_PER_PAGE),
            first_expiry_check: None,
            caught_up_position: Position::ZERO,
        }
    }

    fn update_first_expiry_check(&mut self, expiry_checks: &mut BTreeSet<ScheduledExpiryCheck>) {
        let first = self.topics.iter().filter_map(|topic| Some((topic.expiry_check.at()?, topic.id))).min();
        if first != self.first_expiry_check {
            if let Some(earlier) = std::mem::replace(&mut self.first_expiry_check, first) {
                expiry_checks.remove(&earlier);
            }
            expiry_checks.extend(first);
        }
    }

    fn find(&self, id: TopicId) -> Option<usize> {
        if self.occupied_bitmap & occupancy_bit(id) == 0 { None } else { Some(self.index_in_page(id)) }
    }

    /// The number of topics in this page that have a lower id.
    fn index_in_page(&self, id: TopicId) -> usize {
        (self.occupied_bitmap & (occupancy_bit(id) - 1)).count_ones() as usize
    }
}

fn page_number_of(id: TopicId) -> u64 {
    id.get() / TOPIC_IDS_PER_PAGE as u64
}

fn occupancy_bit(id: TopicId) -> u64 {
    1 << (id.get() % TOPIC_IDS_PER_PAGE as u64)
}

#[cfg(test)]
impl TopicTable {
    /// The indexes that a restore rebuilds, for tests to compare.
    pub(in crate::state) fn indexes(&self) -> impl std::fmt::Debug {
        // Each page has its own upper bound for `caught_up_position`, which a restore may lower.
        let covers =
            |page: &Page| page.topics.iter().all(|topic| topic.caught_up_position() <= page.caught_up_position);
        let pages: Vec<_> =
            self.pages.values().map(|page| (page.occupied_bitmap, page.first_expiry_check, covers(page))).collect();
        (self.len, &self.expiry_checks, pages)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::domain::TopicName;
    use crate::state::topics::expiry::ExpiryCheck;
    use crate::state::topics::tombstones::DeletedTopicPositions;

    proptest! {
        #[test]
        fn expiry_checks_are_ordered_by_time_and_then_by_topic_id(
            steps in prop::collection::vec((0..4, 0..20_u64, prop::option::of(prop_oneof![0..9_u64, Just(u64::MAX)])), 0..100),
        ) {
            let (mut table, mut model) = (TopicTable::default(), BTreeMap::new());
            for (kind, id, millis) in steps {
                let (id, at) = (TopicId::new(10 * id), millis.map(Timestamp::from_millis));
                let mut topic = Topic::new(id, TopicName::hub(), Arc::default(), Timestamp::default(), DeletedTopicPositions::default());
                let exists = model.insert(id, at).is_some();
                match kind {
                    0 => drop((table.remove(id), model.remove(&id))),
                    1 => {
                        topic.expiry_check = ExpiryCheck::new(at);
                        match table.get_mut(id) { Some(old) => *old = topic, None => table.insert(topic) }
                        table.reindex();
                    }
                    _ => {
                        if !exists {
                            table.insert(topic);
                        }
                        table.update(id, |topic| topic.expiry_check = ExpiryCheck::new(at));
                    }
                }
                prop_assert_eq!(table.first_expiry_check(), model.iter().filter_map(|(id, at)| Some(((*at)?, *id))).min());
            }
        }
    }
}
