//! Finds the Mercure topic selectors that match a topic.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::selector::Literal;
use super::{Selector, Topic};

/// The ids of the [`StreamFilter`](super::StreamFilter)s that contain a selector.
pub(super) type FilterIds = BTreeSet<usize>;

/// Maps selectors to the filters that contain them. A topic is matched only against selectors whose [`Literal`] it
/// contains, and only once against each, however many filters share it.
#[derive(Debug, Default)]
pub(super) struct SelectorIndex {
    exact: ByLiteral,
    prefixes: ByLiteral,
    path_prefixes: ByLiteral,
}

/// By the length of the literal first, so that finding all prefixes of a topic takes one lookup for each length in use.
type ByLiteral = BTreeMap<usize, HashMap<Box<str>, Bucket>>;

type Bucket = Vec<(Selector, FilterIds)>;

impl SelectorIndex {
    pub(super) fn insert(&mut self, selector: &Selector, filter: usize) {
        let (map, literal) = self.bucket_of(selector);
        let buckets = map.entry(literal.len()).or_default();
        let bucket = buckets.entry(literal.into()).or_insert_with(|| Vec::with_capacity(1));
        match bucket.iter_mut().find(|(known, _)| known == selector) {
            Some((_, filters)) => filters.extend([filter]),
            None => bucket.push((selector.clone(), FilterIds::from([filter]))),
        }
    }

    pub(super) fn remove(&mut self, selector: &Selector, filter: usize) {
        let (map, literal) = self.bucket_of(selector);
        let Some(buckets) = map.get_mut(&literal.len()) else { return };
        let Some(bucket) = buckets.get_mut(literal) else { return };
        bucket.retain_mut(|(known, filters)| !(known == selector && filters.remove(&filter) && filters.is_empty()));
        if bucket.is_empty() {
            buckets.remove(literal);
        }
        if buckets.is_empty() {
            map.remove(&literal.len());
        }
    }

    /// The filter ids of each selector that matches one of the topics.
    pub(super) fn matching(&self, topics: &[Topic<'_>]) -> Vec<&FilterIds> {
        let mut found = BTreeMap::new();
        for topic in topics {
            let text = topic.as_str();
            let path = if self.path_prefixes.is_empty() { None } else { topic.path() };
            let exact = self.exact.get(&text.len()).and_then(|buckets| buckets.get(text));
            let by_path = path.into_iter().flat_map(|path| prefixes_of(path, &self.path_prefixes));
            for (selector, filters) in
                exact.into_iter().chain(prefixes_of(text, &self.prefixes)).chain(by_path).flatten()
            {
                if !found.contains_key(&selector.identity()) && selector.matches(topic) {
                    found.insert(selector.identity(), filters);
                }
            }
        }
        found.into_values().collect()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.prefixes.is_empty() && self.path_prefixes.is_empty()
    }

    fn bucket_of<'a>(&mut self, selector: &'a Selector) -> (&mut ByLiteral, &'a str) {
        match selector.literal() {
            Literal::Exact(text) => (&mut self.exact, text),
            Literal::Prefix(text) => (&mut self.prefixes, text),
            Literal::PathPrefix(text) => (&mut self.path_prefixes, text),
        }
    }
}

fn prefixes_of<'a>(text: &str, map: &'a ByLiteral) -> impl Iterator<Item = &'a Bucket> {
    map.range(..=text.len()).filter_map(move |(len, buckets)| buckets.get(text.get(..*len)?))
}
