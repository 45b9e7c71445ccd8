//! Views: which updates a stream gets.

use std::collections::BTreeMap;
use std::sync::Arc;

use slab::Slab;

use super::selector::Literal;
use super::selector_index::{Owners, SelectorIndex};
use super::{Envelope, Selector, Topic};

/// What a stream subscribes to, and what its token may read. Streams with equal views get the same bytes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct View {
    subscribed: Box<[Selector]>,
    readable: Box<[Selector]>,
}

impl View {
    pub(crate) fn new(subscribed: Vec<Selector>, readable: Vec<Selector>) -> Self {
        let [subscribed, readable] = [subscribed, readable].map(|mut selectors| {
            selectors.sort_unstable();
            selectors.dedup();
            selectors.into_boxed_slice()
        });
        Self { subscribed, readable }
    }

    /// Whether it subscribes to one of an update's topics and, if that is private, may read one. They need not be the same:
    /// applications address a user by adding a topic that only this user may read.
    pub(crate) fn includes(&self, update: &Envelope) -> bool {
        let any = |selectors: &[Selector]| update.topics().any(|topic| selectors.iter().any(|one| one.matches(&topic)));
        any(&self.subscribed) && (!update.is_private() || any(&self.readable))
    }

    /// The topics that it subscribes to, unless it has a pattern.
    pub(crate) fn exact_topics(&self) -> Option<Vec<&str>> {
        let literals = self.subscribed.iter().map(Selector::literal);
        literals.map(|literal| if let Literal::Whole(topic) = literal { Some(topic) } else { None }).collect()
    }
}

/// A value for each view that is in use, found by the updates that the view includes.
#[derive(Debug)]
pub(crate) struct ViewIndex<T> {
    numbers: BTreeMap<Arc<View>, usize>,
    entries: Slab<Entry<T>>,
    subscribed: SelectorIndex,
    readable: SelectorIndex,
}

#[derive(Debug)]
struct Entry<T> {
    view: Arc<View>,
    value: T,
    uses: usize,
}

impl<T> Default for ViewIndex<T> {
    fn default() -> Self {
        let (subscribed, readable) = Default::default();
        Self { numbers: BTreeMap::new(), entries: Slab::new(), subscribed, readable }
    }
}

impl<T> ViewIndex<T> {
    /// Counts one more use of a view. Returns the copy that all uses share, and its value.
    pub(crate) fn acquire(&mut self, view: View, value: impl FnOnce() -> T) -> (Arc<View>, &T) {
        let number = *self.numbers.entry(Arc::new(view)).or_insert_with_key(|view| {
            let number = self.entries.insert(Entry { view: Arc::clone(view), value: value(), uses: 0 });
            view.subscribed.iter().for_each(|selector| self.subscribed.insert(selector, number));
            view.readable.iter().for_each(|selector| self.readable.insert(selector, number));
            number
        });
        let entry = self.entries.get_mut(number).expect("each view has an entry");
        entry.uses += 1;
        (Arc::clone(&entry.view), &entry.value)
    }

    /// Counts one use less, and removes the view with the last one.
    pub(crate) fn release(&mut self, view: &View) {
        let Some(&number) = self.numbers.get(view) else { return };
        let entry = self.entries.get_mut(number).expect("each view has an entry");
        entry.uses -= 1;
        if entry.uses == 0 {
            self.entries.remove(number);
            self.numbers.remove(view);
            view.subscribed.iter().for_each(|selector| self.subscribed.remove(selector, number));
            view.readable.iter().for_each(|selector| self.readable.remove(selector, number));
        }
    }

    /// The values of the views that [include](View::includes) an update, each once.
    pub(crate) fn including(&self, update: &Envelope) -> impl Iterator<Item = &T> {
        let topics: Vec<Topic<'_>> = update.topics().collect();
        let subscribed = self.subscribed.matching(&topics);
        let numbers = if update.is_private() {
            intersection([subscribed, self.readable.matching(&topics)])
        } else {
            subscribed.into_iter().flatten().copied().collect()
        };
        numbers.into_iter().filter_map(|number| Some(&self.entries.get(number)?.value))
    }

    pub(crate) fn values(&self) -> impl ExactSizeIterator<Item = &T> {
        self.entries.iter().map(|(_, entry)| &entry.value)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// The owners in both unions. Goes through the smaller one: all users may subscribe to a topic, while one of them may
/// read it.
fn intersection(mut unions: [Vec<&Owners>; 2]) -> Owners {
    unions.sort_by_key(|sets| sets.iter().map(|set| set.len()).sum::<usize>());
    let [smaller, larger] = unions;
    smaller.into_iter().flatten().copied().filter(|number| larger.iter().any(|set| set.contains(number))).collect()
}
