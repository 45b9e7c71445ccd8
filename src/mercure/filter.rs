//! The filter of a Mercure stream: the topic selectors that decide which updates it gets.

use std::collections::BTreeMap;
use std::sync::Arc;

use slab::Slab;

use super::selector_index::{FilterIds, SelectorIndex};
use super::{Envelope, PATH, Selector, Topic};
use crate::domain::TopicName;

/// What a stream subscribes to, and what its token may read. Streams with equal filters get the same bytes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamFilter {
    subscribed: Box<[Selector]>,
    readable: Box<[Selector]>,
}

impl StreamFilter {
    pub(crate) fn new(subscribed: Vec<Selector>, readable: Vec<Selector>) -> Self {
        let [subscribed, readable] = [subscribed, readable].map(|mut selectors| {
            selectors.sort_unstable();
            selectors.dedup();
            selectors.into_boxed_slice()
        });
        Self { subscribed, readable }
    }

    /// Whether the filter subscribes to one of the update's topics and, for a private update, may read one. The two may
    /// differ: applications address a user by adding a topic that only this user may read.
    pub(crate) fn includes(&self, update: &Envelope) -> bool {
        let any = |selectors: &[Selector]| update.topics().any(|topic| selectors.iter().any(|one| one.matches(&topic)));
        any(&self.subscribed) && (!update.is_private() || any(&self.readable))
    }

    /// The topics of the broker that can have updates for it.
    pub(crate) fn hub_topics(&self) -> impl Iterator<Item = TopicName> + use<> {
        let is_for_subscriptions = |selectors: &[Selector]| selectors.iter().any(|one| one.may_match_below(PATH));
        let has_subscriptions = self.selectors().into_iter().all(is_for_subscriptions);
        std::iter::once(TopicName::hub()).chain(has_subscriptions.then(TopicName::hub_subscriptions))
    }

    /// About how many microseconds [`Self::includes`] takes at most.
    pub(crate) fn cost(&self) -> usize {
        let selectors = self.selectors().into_iter().flatten();
        1 + selectors.clone().count() / 16 + selectors.map(Selector::weight).sum::<usize>()
    }

    /// The texts of the selectors that it subscribes to.
    pub(crate) fn subscribed(&self) -> impl Iterator<Item = &str> {
        self.subscribed.iter().map(Selector::as_str)
    }

    /// What it subscribes to, and what it may read.
    pub(super) fn selectors(&self) -> [&[Selector]; 2] {
        [&self.subscribed, &self.readable]
    }
}

/// Maps each filter in use to a value, and finds the filters that include an update.
#[derive(Debug)]
pub(crate) struct FilterIndex<T> {
    ids: BTreeMap<Arc<StreamFilter>, usize>,
    entries: Slab<Entry<T>>,
    subscribed: SelectorIndex,
    readable: SelectorIndex,
}

#[derive(Debug)]
struct Entry<T> {
    filter: Arc<StreamFilter>,
    value: T,
    ref_count: usize,
}

impl<T> Default for FilterIndex<T> {
    fn default() -> Self {
        let (subscribed, readable) = Default::default();
        Self { ids: BTreeMap::new(), entries: Slab::new(), subscribed, readable }
    }
}

impl<T> FilterIndex<T> {
    /// Increments a filter's reference count. Returns the shared copy of the filter, and its value.
    pub(crate) fn acquire(&mut self, filter: StreamFilter, value: impl FnOnce() -> T) -> (Arc<StreamFilter>, &T) {
        let id = *self.ids.entry(Arc::new(filter)).or_insert_with_key(|filter| {
            let id = self.entries.insert(Entry { filter: Arc::clone(filter), value: value(), ref_count: 0 });
            filter.subscribed.iter().for_each(|selector| self.subscribed.insert(selector, id));
            filter.readable.iter().for_each(|selector| self.readable.insert(selector, id));
            id
        });
        let entry = self.entries.get_mut(id).expect("each filter has an entry");
        entry.ref_count += 1;
        (Arc::clone(&entry.filter), &entry.value)
    }

    /// Decrements the reference count, and removes the filter at zero.
    pub(crate) fn release(&mut self, filter: &StreamFilter) {
        let Some(&id) = self.ids.get(filter) else { return };
        let entry = self.entries.get_mut(id).expect("each filter has an entry");
        entry.ref_count -= 1;
        if entry.ref_count == 0 {
            self.entries.remove(id);
            self.ids.remove(filter);
            filter.subscribed.iter().for_each(|selector| self.subscribed.remove(selector, id));
            filter.readable.iter().for_each(|selector| self.readable.remove(selector, id));
        }
    }

    /// The values of the filters that may [include](StreamFilter::includes) an update, each once, and whether that is certain.
    /// It is, unless finding out would take too long.
    pub(crate) fn matching(&self, update: &Envelope) -> impl Iterator<Item = (&T, bool)> {
        let topics: Vec<Topic<'_>> = update.topics().collect();
        let subscribed = self.subscribed.matching(&topics);
        let readable = update.is_private().then(|| self.readable.matching(&topics));
        let certain = match &readable {
            Some(readable) => intersection([&subscribed.found, &readable.found]),
            None => subscribed.found.iter().copied().flatten().copied().collect(),
        };
        let undecided = subscribed.undecided.into_iter().chain(readable.into_iter().flat_map(|one| one.undecided));
        let mut undecided: Vec<usize> = undecided.flatten().copied().filter(|id| !certain.contains(id)).collect();
        undecided.sort_unstable();
        undecided.dedup();
        let all = certain.into_iter().map(|id| (id, true)).chain(undecided.into_iter().map(|id| (id, false)));
        all.filter_map(|(id, is_certain)| Some((&self.entries.get(id)?.value, is_certain)))
    }

    pub(crate) fn values(&self) -> impl ExactSizeIterator<Item = &T> {
        self.entries.iter().map(|(_, entry)| &entry.value)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// The filter ids in both unions. Iterates over the smaller one: all users may subscribe to a topic that only one of
/// them may read.
fn intersection(mut unions: [&[&FilterIds]; 2]) -> FilterIds {
    unions.sort_by_key(|sets| sets.iter().map(|set| set.len()).sum::<usize>());
    let [smaller, larger] = unions;
    smaller.iter().copied().flatten().copied().filter(|id| larger.iter().any(|set| set.contains(id))).collect()
}
