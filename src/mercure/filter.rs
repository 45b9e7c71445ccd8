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

    /// Whether the stream gets this update. It must subscribe to one of the update's topics and, if the update is
    /// private, its token must allow one of them. These needn't be the same topic: applications address a user by
    /// adding a topic that only this user may read.
    pub(crate) fn includes(&self, update: &Envelope) -> bool {
        let matches_update = |selectors: &[Selector]| {
            update.topics().any(|topic| selectors.iter().any(|selector| selector.matches(&topic)))
        };
        matches_update(&self.subscribed) && (!update.is_private() || matches_update(&self.readable))
    }

    /// Returns the internal broker topics that can contain updates for this filter.
    pub(crate) fn hub_topics(&self) -> impl Iterator<Item = TopicName> + use<> {
        let is_for_subscriptions =
            |selectors: &[Selector]| selectors.iter().any(|selector| selector.may_match_below(PATH));
        let has_subscriptions = self.selectors().into_iter().all(is_for_subscriptions);
        std::iter::once(TopicName::hub()).chain(has_subscriptions.then(TopicName::hub_subscriptions))
    }

    /// Estimates the maximum time that [`Self::includes`] takes, in microseconds.
    pub(crate) fn cost(&self) -> usize {
        let selectors = self.selectors().into_iter().flatten();
        1 + selectors.clone().count() / 16 + selectors.map(Selector::weight).sum::<usize>()
    }

    /// The texts of the selectors that the stream subscribes to.
    pub(crate) fn subscribed(&self) -> impl Iterator<Item = &str> {
        self.subscribed.iter().map(Selector::as_str)
    }

    /// Returns the selectors that the stream subscribes to, and the selectors that its token may read.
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
        Self {
            ids: BTreeMap::new(),
            entries: Slab::new(),
            subscribed: SelectorIndex::default(),
            readable: SelectorIndex::default(),
        }
    }
}

impl<T> FilterIndex<T> {
    /// Increments a filter's reference count. Returns the shared copy of the filter, and its value.
    pub(crate) fn acquire(&mut self, filter: StreamFilter, value: impl FnOnce() -> T) -> (Arc<StreamFilter>, &T) {
        let id = *self.ids.entry(Arc::new(filter)).or_insert_with_key(|filter| {
            let id = self.entries.insert(Entry { filter: Arc::clone(filter), value: value(), ref_count: 0 });
            for selector in &filter.subscribed {
                self.subscribed.insert(selector, id);
            }
            for selector in &filter.readable {
                self.readable.insert(selector, id);
            }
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
            for selector in &filter.subscribed {
                self.subscribed.remove(selector, id);
            }
            for selector in &filter.readable {
                self.readable.remove(selector, id);
            }
        }
    }

    /// Returns the value of each filter that may [include](StreamFilter::includes) an update, and whether it certainly
    /// does. The work of matching one update is limited, and a match is uncertain if that limit was reached before the
    /// filter's selectors were tried.
    pub(crate) fn matching(&self, update: &Envelope) -> impl Iterator<Item = (&T, bool)> {
        let topics: Vec<Topic<'_>> = update.topics().collect();
        let subscribed = self.subscribed.matching(&topics);
        let readable = if update.is_private() { Some(self.readable.matching(&topics)) } else { None };
        let certain = match &readable {
            Some(readable) => intersection([&subscribed.found, &readable.found]),
            None => subscribed.found.iter().copied().flatten().copied().collect(),
        };

        let undecided =
            subscribed.undecided.into_iter().chain(readable.into_iter().flat_map(|matches| matches.undecided));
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

/// Returns the filter ids that occur in both lists of sets. Iterates over the list with fewer ids, since the sizes can
/// differ greatly: all users may subscribe to a topic that only one of them may read.
fn intersection(mut unions: [&[&FilterIds]; 2]) -> FilterIds {
    unions.sort_by_key(|sets| sets.iter().map(|set| set.len()).sum::<usize>());
    let [smaller, larger] = unions;
    smaller.iter().copied().flatten().copied().filter(|id| larger.iter().any(|set| set.contains(id))).collect()
}
