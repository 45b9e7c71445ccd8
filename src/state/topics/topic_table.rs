//! The topics by id.

use std::collections::BTreeMap;
use std::ops::Range;

use super::topic::{Topic, TopicId};

/// The ids of a page: as many as fill one of the allocator's sizes.
const PAGE_IDS: usize = 8 * 1024 / size_of::<Topic>();

const _: () = assert!(PAGE_IDS <= u64::BITS as usize, "a page has a bit for each id");

/// A sparse array. Topics with neighbouring ids share a page, so a topic needs no allocation and no entry of its own.
#[derive(Debug, Default)]
pub(in crate::state) struct TopicTable {
    pages: BTreeMap<u64, Page>,
    len: usize,
}

#[derive(Debug)]
struct Page {
    /// A bit for each id that has a topic.
    taken: u64,
    /// Sorted by id, and not empty.
    topics: Vec<Topic>,
}

impl TopicTable {
    pub(in crate::state) fn len(&self) -> usize {
        self.len
    }

    pub(in crate::state) fn get(&self, id: TopicId) -> Option<&Topic> {
        let page = self.pages.get(&page_of(id))?;
        page.topics.get(page.find(id)?)
    }

    pub(in crate::state) fn get_mut(&mut self, id: TopicId) -> Option<&mut Topic> {
        let page = self.pages.get_mut(&page_of(id))?;
        page.find(id).and_then(|index| page.topics.get_mut(index))
    }

    /// Sorted by id.
    pub(in crate::state) fn all(&self) -> impl Iterator<Item = &Topic> {
        self.pages.values().flat_map(|page| &page.topics)
    }

    /// Sorted by id.
    pub(in crate::state) fn all_mut(&mut self) -> impl Iterator<Item = &mut Topic> {
        self.pages.values_mut().flat_map(|page| &mut page.topics)
    }

    /// Its id must be free.
    pub(in crate::state) fn insert(&mut self, topic: Topic) -> &mut Topic {
        let id = topic.id;
        if let Some((_, newest)) = self.pages.iter_mut().next_back().filter(|(number, _)| **number < page_of(id)) {
            // Ids only rise, so it gets no more.
            newest.topics.shrink_to_fit();
        }
        let page = self.pages.entry(page_of(id)).or_insert_with(Page::new);
        page.taken |= bit_of(id);
        self.len += 1;
        let index = page.rank(id);
        page.topics.insert(index, topic);
        page.topics.get_mut(index).expect("just inserted")
    }

    /// Inserts a topic without messages. It takes the memory of any other with its id.
    pub(in crate::state) fn overwrite(&mut self, new: Topic) {
        let Some(topic) = self.get_mut(new.id) else {
            self.insert(new);
            return;
        };
        let old = std::mem::replace(topic, new);
        topic.retained.reuse(old.retained);
        if old.name == topic.name {
            topic.name = old.name;
        }
    }

    pub(in crate::state) fn remove(&mut self, id: TopicId) -> Option<Topic> {
        let page = self.pages.get_mut(&page_of(id))?;
        let topic = page.topics.remove(page.find(id)?);
        page.taken &= !bit_of(id);
        self.len -= 1;
        if page.topics.is_empty() {
            self.pages.remove(&page_of(id));
        } else if page.topics.len() < page.topics.capacity() / 2 {
            page.topics.shrink_to_fit();
        }
        Some(topic)
    }

    pub(in crate::state) fn remove_range(&mut self, ids: &Range<TopicId>) {
        let first = |table: &Self| table.from(ids.start).next().map(|topic| topic.id).filter(|id| ids.contains(id));
        while !ids.is_empty()
            && let Some(id) = first(self)
        {
            self.remove(id);
        }
    }

    /// The topics from an id on, sorted by id.
    pub(in crate::state) fn from(&self, start: TopicId) -> impl Iterator<Item = &Topic> {
        let topics = self.pages.range(page_of(start)..).flat_map(|(_, page)| &page.topics);
        topics.skip_while(move |topic| topic.id < start)
    }
}

impl Page {
    fn new() -> Self {
        Self { taken: 0, topics: Vec::with_capacity(PAGE_IDS) }
    }

    fn find(&self, id: TopicId) -> Option<usize> {
        (self.taken & bit_of(id) != 0).then(|| self.rank(id))
    }

    /// How many of its topics have a lower id.
    fn rank(&self, id: TopicId) -> usize {
        (self.taken & (bit_of(id) - 1)).count_ones() as usize
    }
}

fn page_of(id: TopicId) -> u64 {
    id.get() / PAGE_IDS as u64
}

fn bit_of(id: TopicId) -> u64 {
    1 << (id.get() % PAGE_IDS as u64)
}
