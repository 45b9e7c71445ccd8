//! Finds the Mercure topic selectors that match a topic.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::selector::Literal;
use super::{Selector, Topic};
use crate::domain::lookup_hash;

/// The ids of the [`StreamFilter`](super::StreamFilter)s that contain a selector.
pub(super) type FilterIds = BTreeSet<usize>;

/// Maps selectors to the filters that contain them. Each selector is stored under one of its [`Literal`]s: the one
/// whose bucket is smallest at insertion. A topic is matched only against the selectors whose literal it contains, and
/// only once against each, however many filters share the selector.
#[derive(Debug, Default)]
pub(super) struct SelectorIndex {
    /// The selectors with their filters, keyed by the hash of a literal. Each bucket is sorted by selector.
    buckets: BTreeMap<u64, Vec<(Selector, FilterIds)>>,
    /// How many selectors are stored under a [`Literal::Prefix`] of each length. Finding all prefixes of a topic takes
    /// one lookup for each length in use.
    prefix_lengths: BTreeMap<usize, usize>,
    /// How many selectors are stored under a [`Literal::PathPrefix`] of each length.
    path_prefix_lengths: BTreeMap<usize, usize>,
}

/// The result of matching an update's topics against the index.
#[derive(Debug)]
pub(super) struct Matches<'a> {
    /// The filters of each selector that matches.
    pub(super) found: Vec<&'a FilterIds>,
    /// The filters of each selector that was not tried, because the work budget had run out.
    pub(super) undecided: Vec<&'a FilterIds>,
}

/// The budget for matching one update, in bytes scanned, which takes about a millisecond. Matching delays the
/// application of log entries, and any subscriber can add selectors that every update has to be tried against.
const WORK_MAX: usize = 256 * 1024;

/// The fixed cost of matching one wildcard, in the units of `WORK_MAX`. The topic's length is added to it.
const WILDCARD_BASE_WORK: usize = 32;

impl SelectorIndex {
    pub(super) fn insert(&mut self, selector: &Selector, filter: usize) {
        let bucket_len = |literal: &Literal<'_>| self.buckets.get(&lookup_hash(literal)).map_or(0, Vec::len);
        let known = self.find(selector).map(|(literal, _)| literal);
        let literal = known.or_else(|| selector.literals().min_by_key(bucket_len)).expect("a selector has a literal");

        let bucket = self.buckets.entry(lookup_hash(literal)).or_insert_with(|| Vec::with_capacity(1));
        match bucket.binary_search_by(|(other, _)| other.cmp(selector)) {
            Ok(at) => {
                let (_, filters) = bucket.get_mut(at).expect("it was found");
                filters.insert(filter);
            }
            Err(at) => {
                bucket.insert(at, (selector.clone(), FilterIds::from([filter])));
                self.adjust_prefix_count(literal, 1);
            }
        }
    }

    pub(super) fn remove(&mut self, selector: &Selector, filter: usize) {
        let Some((literal, at)) = self.find(selector) else { return };
        let key = lookup_hash(literal);
        let bucket = self.buckets.get_mut(&key).expect("it was found");
        let Some((_, filters)) = bucket.get_mut(at) else { return };

        let was_removed = filters.remove(&filter);
        if was_removed && filters.is_empty() {
            bucket.remove(at);
            if bucket.is_empty() {
                self.buckets.remove(&key);
            }
            self.adjust_prefix_count(literal, -1);
        }
    }

    /// Finds the selectors that match one of the topics, as far as [`WORK_MAX`] allows.
    pub(super) fn matching(&self, topics: &[Topic<'_>]) -> Matches<'_> {
        let mut found = BTreeMap::new();
        let mut undecided = Vec::new();
        let mut work_left = WORK_MAX;

        for topic in topics {
            for (selector, filters) in self.candidates(topic) {
                let work = selector.weight() * (topic.as_str().len() + WILDCARD_BASE_WORK);
                if work > work_left {
                    undecided.push(filters);
                } else if let Entry::Vacant(entry) = found.entry(selector.identity()) {
                    work_left -= work;
                    if selector.matches(topic) {
                        entry.insert(filters);
                    }
                }
            }
        }

        Matches { found: found.into_values().collect(), undecided }
    }

    /// Returns the selectors that are indexed by text that the topic contains, such as a prefix or a word. No other
    /// selector can match the topic.
    pub(super) fn candidates(&self, topic: &Topic<'_>) -> impl Iterator<Item = &(Selector, FilterIds)> + use<'_> {
        let path = if self.path_prefix_lengths.is_empty() { None } else { topic.path() };
        let words = topic.words().map(Literal::Word);
        let text_prefixes = prefixes(topic.as_str(), &self.prefix_lengths).map(Literal::Prefix);
        let path_prefixes =
            path.into_iter().flat_map(|path| prefixes(path, &self.path_prefix_lengths)).map(Literal::PathPrefix);
        let literals = words.chain([Literal::Exact(topic.as_str())]).chain(text_prefixes).chain(path_prefixes);

        let keys: BTreeSet<u64> = literals.map(lookup_hash).filter(|key| self.buckets.contains_key(key)).collect();
        keys.into_iter().filter_map(|key| self.buckets.get(&key)).flatten()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.buckets.is_empty() && self.prefix_lengths.is_empty() && self.path_prefix_lengths.is_empty()
    }

    /// Returns the literal under which a selector is stored, and the selector's index in that bucket.
    fn find<'a>(&self, selector: &'a Selector) -> Option<(Literal<'a>, usize)> {
        selector.literals().find_map(|literal| {
            let bucket = self.buckets.get(&lookup_hash(literal))?;
            Some((literal, bucket.binary_search_by(|(other, _)| other.cmp(selector)).ok()?))
        })
    }

    fn adjust_prefix_count(&mut self, literal: Literal<'_>, change: isize) {
        let (lengths, prefix) = match literal {
            Literal::Prefix(prefix) => (&mut self.prefix_lengths, prefix),
            Literal::PathPrefix(prefix) => (&mut self.path_prefix_lengths, prefix),
            Literal::Exact(_) | Literal::Word(_) => return,
        };

        let count = lengths.remove(&prefix.len()).unwrap_or(0).saturating_add_signed(change);
        if count > 0 {
            lengths.insert(prefix.len(), count);
        }
    }
}

fn prefixes<'a>(text: &'a str, lengths: &'a BTreeMap<usize, usize>) -> impl Iterator<Item = &'a str> {
    lengths.range(..=text.len()).filter_map(|(length, _)| text.get(..*length))
}
