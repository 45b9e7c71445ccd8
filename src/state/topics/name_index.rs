//! Finds a topic by its name, and the names that a pattern matches.

use std::collections::BTreeMap;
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
    /// An inverted index: the names with some text at some depth, under the [hash](level_key) of both. A collision only adds
    /// candidates.
    by_level: SortedSet<(u32, TopicName)>,
    /// The names with each number of levels.
    by_length: BTreeMap<usize, SortedSet<TopicName>>,
}

/// Some of the names, sorted.
type List<'a> = Box<dyn Iterator<Item = &'a TopicName> + 'a>;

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
        let mut levels = Vec::with_capacity(ids.iter().map(|(name, _)| length(name).min(LEVELS_MAX) - 1).sum());
        let mut lengths: BTreeMap<_, Vec<_>> = self.by_length.keys().map(|length| (*length, Vec::new())).collect();
        for (rank, (name, _)) in (0_u32..).zip(&ids) {
            levels.extend(level_keys(name).map(|key| (key, rank)));
            lengths.entry(length(name)).or_default().push(rank);
        }
        levels.sort_unstable();
        levels.dedup();
        let name = |rank: u32| Some(ids.get(rank as usize)?.0.clone());
        self.by_level.refill(levels.into_iter().filter_map(|(key, rank)| Some((key, name(rank)?))));
        for (length, ranks) in lengths {
            self.by_length.entry(length).or_default().refill(ranks.into_iter().filter_map(name));
        }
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
        level_keys(name).for_each(|key| self.by_level.insert((key, name.clone())));
        self.by_length.entry(length(name)).or_default().insert(name.clone());
    }

    pub(super) fn remove(&mut self, name: &TopicName) -> Option<u64> {
        let id = self.get(name)?;
        self.ids.remove(&(name.clone(), id));
        level_keys(name).for_each(|key| self.by_level.remove(&(key, name.clone())));
        self.by_length.entry(length(name)).or_default().remove(name);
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
            if !matches && let Some(next) = self.list_without(name, pattern) {
                list = Some(next);
            }
            Some((name, matches))
        })
    }

    /// The later names of a list that has all matches of the pattern, but not this name.
    fn list_without(&self, name: &TopicName, pattern: &Pattern) -> Option<List<'_>> {
        let mut indexed = pattern.literal_levels().filter(|(depth, _)| (1..LEVELS_MAX).contains(depth));
        if let Some(list) = indexed.find(|(depth, text)| name.levels().nth(*depth) != Some(text)).map(level_key) {
            let start = self.by_level.partition_point(|(key, other)| (*key, other) <= (list, name));
            let later = self.by_level.range(start..self.by_level.all().end);
            return Some(Box::new(later.map_while(move |(key, name)| (*key == list).then_some(name))));
        }
        let names = self.by_length.get(&pattern.length().filter(|wanted| *wanted != length(name))?);
        let later = names.map(|names| names.range(names.partition_point(|other| other <= name)..names.all().end));
        Some(Box::new(later.into_iter().flatten()))
    }
}

fn level_keys(name: &TopicName) -> impl Iterator<Item = u32> {
    name.levels().enumerate().take(LEVELS_MAX).skip(1).map(level_key)
}

fn level_key(depth_and_text: (usize, &str)) -> u32 {
    (lookup_hash(depth_and_text) >> u32::BITS) as u32
}

/// The number of its levels.
fn length(name: &TopicName) -> usize {
    1 + name.as_str().bytes().filter(|byte| *byte == b':').count()
}
