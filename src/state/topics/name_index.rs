//! Finds the names that a pattern matches.

use std::collections::BTreeSet;
use std::collections::btree_set::Range;
use std::iter;
use std::ops::Bound;

use crate::domain::{Pattern, TopicName, lookup_hash};

/// Deeper levels are not indexed, so that a name takes little memory whatever its form.
const LEVELS_MAX: usize = 8;

/// An inverted index: one sorted list of names for each [`List`], under its hash.
#[derive(Debug, Default)]
pub(in crate::state) struct NameIndex(BTreeSet<(u64, TopicName)>);

#[derive(Clone, Copy, Hash)]
enum List<'a> {
    /// It also serves for the first level, by which it is sorted.
    All,
    /// The names with this text at this depth.
    Level(usize, &'a str),
    /// The names with this many levels.
    Length(usize),
}

impl NameIndex {
    /// Quickest with sorted names: a stable sort by hash then needs to read none of them.
    pub(super) fn of<'a>(names: impl Iterator<Item = &'a TopicName>) -> Self {
        let mut entries: Vec<_> = names.flat_map(entries).collect();
        entries.sort_by_key(|(list, _)| *list);
        Self(BTreeSet::from_iter(entries))
    }

    pub(in crate::state) fn insert(&mut self, name: &TopicName) {
        self.0.extend(entries(name));
    }

    pub(in crate::state) fn remove(&mut self, name: &TopicName) {
        for entry in entries(name) {
            self.0.remove(&entry);
        }
    }

    /// Each name that it looks at, in order, and whether the pattern matches it. These include all matches that start with
    /// `prefix` and come after `after`. At a name that doesn't match, it continues in a list that lacks this name (a leapfrog
    /// join), so it skips whole runs of names that the pattern is not about.
    pub(in crate::state) fn candidates<'a>(
        &'a self,
        pattern: &'a Pattern,
        prefix: &'a str,
        after: Option<&TopicName>,
    ) -> impl Iterator<Item = (&'a TopicName, bool)> + use<'a> {
        let literal = pattern.literal_prefix();
        let is_name = literal == pattern.as_str();
        let first = prefix.max(literal);
        let start = match after {
            Some(after) if after.as_str() >= first => Bound::Excluded(after.clone()),
            Some(_) | None => Bound::Included(TopicName::bound(first)),
        };
        let (mut list, mut names) = self.seek(List::All, start);
        iter::from_fn(move || {
            let (_, name) = names.next().filter(|(found, _)| *found == list)?;
            let text = name.as_str();
            if !text.starts_with(prefix) || !text.starts_with(literal) || is_name && text != literal {
                return None;
            }
            let matches = pattern.matches(name);
            if !matches && let Some(next) = list_without(name, pattern) {
                (list, names) = self.seek(next, Bound::Excluded(name.clone()));
            }
            Some((name, matches))
        })
    }

    fn seek(&self, list: List<'_>, start: Bound<TopicName>) -> (u64, Range<'_, (u64, TopicName)>) {
        let list = lookup_hash(list);
        (list, self.0.range((start.map(|name| (list, name)), Bound::Unbounded)))
    }
}

fn entries(name: &TopicName) -> impl Iterator<Item = (u64, TopicName)> {
    let levels = name.levels().enumerate().take(LEVELS_MAX).skip(1).map(|(depth, text)| List::Level(depth, text));
    levels.chain([List::All, List::Length(name.levels().count())]).map(|list| (lookup_hash(list), name.clone()))
}

/// A list that has all matches of the pattern, but not this name.
fn list_without<'a>(name: &TopicName, pattern: &'a Pattern) -> Option<List<'a>> {
    let mut indexed = pattern.literal_levels().filter(|(depth, _)| (1..LEVELS_MAX).contains(depth));
    let level = indexed.find(|(depth, text)| name.levels().nth(*depth) != Some(text));
    let length = || pattern.length().filter(|length| *length != name.levels().count());
    level.map(|(depth, text)| List::Level(depth, text)).or_else(|| length().map(List::Length))
}
