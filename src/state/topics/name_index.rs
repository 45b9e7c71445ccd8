//! Finds a topic by its name, and the names that a pattern matches.

use std::iter;
use std::ops::{Bound, RangeBounds};

use crate::domain::{Pattern, SortedSet, TopicName, lookup_hash};

/// Deeper levels are not indexed, so that a name takes little memory whatever its form.
const LEVELS_MAX: usize = 8;

/// Names, each with the id of its topic or tombstone.
#[derive(Debug, Default)]
pub(in crate::state) struct NameIndex {
    /// It also serves as the list for the first level, by which it is sorted.
    ids: SortedSet<(TopicName, u64)>,
    /// An inverted index: the names of each [`List`], under its hash. A collision only adds candidates.
    lists: SortedSet<(u32, TopicName)>,
}

#[derive(Clone, Copy, Hash)]
enum List<'a> {
    /// The names with this text at this depth.
    Level(usize, &'a str),
    /// The names with this many levels.
    Length(usize),
}

impl NameIndex {
    /// Replaces all names, without a search for each.
    ///
    /// # Errors
    /// The higher id of a name that is there twice.
    pub(super) fn refill(&mut self, mut ids: Vec<(&TopicName, u64)>) -> Result<(), u64> {
        ids.sort_unstable();
        if let Some([_, (_, id)]) = ids.array_windows().find(|[(name, _), (next, _)]| name == next) {
            return Err(*id);
        }
        // With their ranks in their place, sorting reads no names.
        let mut entries = Vec::with_capacity(ids.iter().map(|(name, _)| length(name).min(LEVELS_MAX)).sum());
        for (rank, (name, _)) in (0_u32..).zip(&ids) {
            entries.extend(lists_of(name).map(|list| (list.key(), rank)));
        }
        entries.sort_unstable();
        entries.dedup();
        self.lists
            .refill(entries.into_iter().filter_map(|(list, rank)| Some((list, ids.get(rank as usize)?.0.clone()))));
        self.ids.refill(ids.into_iter().map(|(name, id)| (name.clone(), id)));
        Ok(())
    }

    pub(super) fn get(&self, wanted: &TopicName) -> Option<u64> {
        let (name, id) = self.ids.get(self.ids.partition_point(|(name, _)| name < wanted))?;
        (name == wanted).then_some(*id)
    }

    /// The names from one on, sorted.
    pub(super) fn from<'a>(&'a self, start: Bound<&str>) -> impl Iterator<Item = &'a (TopicName, u64)> + use<'a> {
        let start = self
            .ids
            .partition_point(|(name, _)| !RangeBounds::<str>::contains(&(start, Bound::Unbounded), name.as_str()));
        self.ids.range(start..self.ids.all().end)
    }

    /// The name must be free.
    pub(super) fn insert(&mut self, name: &TopicName, id: u64) {
        self.ids.insert((name.clone(), id));
        lists_of(name).for_each(|list| self.lists.insert((list.key(), name.clone())));
    }

    pub(super) fn remove(&mut self, name: &TopicName) -> Option<u64> {
        let id = self.get(name)?;
        self.ids.remove(&(name.clone(), id));
        lists_of(name).for_each(|list| self.lists.remove(&(list.key(), name.clone())));
        Some(id)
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
            Some(after) if after.as_str() >= first => Bound::Excluded(after.as_str()),
            Some(_) | None => Bound::Included(first),
        };
        let (mut all, mut list) = (self.from(start).map(|(name, _)| name), None);
        iter::from_fn(move || {
            let name: &TopicName = list.as_mut().map_or_else(|| all.next(), Iterator::next)?;
            let text = name.as_str();
            if !text.starts_with(prefix) || !text.starts_with(literal) || is_name && text != literal {
                return None;
            }
            let matches = pattern.matches(name);
            if !matches && let Some(next) = list_without(name, pattern) {
                list = Some(self.list_after(next.key(), name));
            }
            Some((name, matches))
        })
    }

    fn list_after(&self, list: u32, after: &TopicName) -> impl Iterator<Item = &TopicName> {
        let start = self.lists.partition_point(|(key, name)| (*key, name) <= (list, after));
        self.lists.range(start..self.lists.all().end).map_while(move |(key, name)| (*key == list).then_some(name))
    }
}

impl List<'_> {
    fn key(self) -> u32 {
        (lookup_hash(self) >> u32::BITS) as u32
    }
}

fn lists_of(name: &TopicName) -> impl Iterator<Item = List<'_>> {
    let levels = name.levels().enumerate().take(LEVELS_MAX).skip(1).map(|(depth, text)| List::Level(depth, text));
    levels.chain([List::Length(length(name))])
}

/// The number of its levels.
fn length(name: &TopicName) -> usize {
    1 + name.as_str().bytes().filter(|byte| *byte == b':').count()
}

/// A list that has all matches of the pattern, but not this name.
fn list_without<'a>(name: &TopicName, pattern: &'a Pattern) -> Option<List<'a>> {
    let mut indexed = pattern.literal_levels().filter(|(depth, _)| (1..LEVELS_MAX).contains(depth));
    let level = indexed.find(|(depth, text)| name.levels().nth(*depth) != Some(text));
    let length = || pattern.length().filter(|length| *length != name.levels().count());
    level.map(|(depth, text)| List::Level(depth, text)).or_else(|| length().map(List::Length))
}
