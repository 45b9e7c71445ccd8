//! The filter of a Mercure stream: the topic selectors that decide which updates it gets.

use std::collections::BTreeMap;
use std::sync::Arc;

use slab::Slab;

use super::selector::Literal;
use super::selector_index::{FilterIds, SelectorIndex};
use super::{Envelope, Selector, Topic};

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

    /// The topics that it subscribes to, unless it has a pattern.
    pub(crate) fn exact_topics(&self) -> Option<Vec<&str>> {
        let literals = self.subscribed.iter().map(Selector::literal);
        literals.map(|literal| if let Literal::Exact(topic) = literal { Some(topic) } else { None }).collect()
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

    /// The values of the filters that [include](StreamFilter::includes) an update, each once.
    pub(crate) fn matching(&self, update: &Envelope) -> impl Iterator<Item = &T> {
        let topics: Vec<Topic<'_>> = update.topics().collect();
        let subscribed = self.subscribed.matching(&topics);
        let ids = if update.is_private() {
            intersection([subscribed, self.readable.matching(&topics)])
        } else {
            subscribed.into_iter().flatten().copied().collect()
        };
        ids.into_iter().filter_map(|id| Some(&self.entries.get(id)?.value))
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
fn intersection(mut unions: [Vec<&FilterIds>; 2]) -> FilterIds {
    unions.sort_by_key(|sets| sets.iter().map(|set| set.len()).sum::<usize>());
    let [smaller, larger] = unions;
    smaller.into_iter().flatten().copied().filter(|id| larger.iter().any(|set| set.contains(id))).collect()
}
