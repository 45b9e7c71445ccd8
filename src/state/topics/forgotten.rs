//! What is known of deleted topics after their tombstones were dropped.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::domain::{Pattern, Position, TopicName};

/// How many summaries [`merge`] aims for. It may leave up to twice as many.
const SUMMARIES: usize = 2_000;

/// Deeper levels are summarized as `**`, which bounds the work of merging.
const LEVELS_MAX: usize = 8;

/// No message of a forgotten topic that matches the pattern has a higher position.
pub(in crate::state) type Summary = (Pattern, Position);

/// Upper bounds for the positions in forgotten topics. A bound that is too high causes a false gap, so the summaries are as
/// specific as their number allows, and the part of the namespace with the most deletions pays for them: one tenant's
/// deletions don't blur another's.
#[derive(Debug, Default)]
pub(in crate::state) struct Forgotten {
    /// For all names. Before [`crate::state::FormatVersion::ADDED`], this is the only bound.
    pub(in crate::state) up_to: Position,
    /// Sorted by pattern.
    pub(in crate::state) summaries: Arc<Vec<Summary>>,
}

/// The levels of a pattern, and its position.
type Split<'a> = (Vec<&'a str>, Position);

impl Forgotten {
    /// Adds topics, each with the position of its last message.
    pub(in crate::state) fn add(&mut self, topics: &[(TopicName, Position)]) {
        let old = self.summaries.iter().map(|(pattern, last)| (pattern.as_str().split(':').collect(), *last));
        let new = topics.iter().filter(|(_, last)| *last > self.up_to).map(|(name, last)| (levels(name), *last));
        let mut summaries = BTreeMap::new();
        for (levels, last) in merge(old.chain(new).collect(), 0, SUMMARIES) {
            let known = summaries.entry(pattern(levels)).or_insert(last);
            *known = last.max(*known);
        }
        self.summaries = Arc::new(summaries.into_iter().collect());
    }

    /// The bound for forgotten topics of this name.
    pub(in crate::state) fn last_for_name(&self, name: &TopicName) -> Position {
        self.bound(self.near(name.as_str()).filter(|(pattern, _)| pattern.matches(name)))
    }

    /// The bound for those that a pattern matches. Adds the number of summaries that it has looked at to `work`.
    pub(in crate::state) fn last_for_pattern(&self, pattern: &Pattern, work: &mut usize) -> Position {
        let near = self.near(pattern.literal_prefix()).inspect(|_| *work += 1);
        self.bound(near.filter(|(other, _)| other.intersection(pattern).is_some()))
    }

    fn bound<'a>(&self, summaries: impl Iterator<Item = &'a Summary>) -> Position {
        summaries.map(|(_, last)| *last).fold(self.up_to, Position::max)
    }

    /// The summaries that may match a name, or the names that start with some levels and `:`.
    fn near<'a>(&'a self, start: &'a str) -> impl Iterator<Item = &'a Summary> {
        let is_prefix = start.is_empty() || start.ends_with(':');
        let same = self.starting_with(start.to_owned());
        let same = same.take_while(move |(pattern, _)| is_prefix || pattern.as_str() == start);
        let levels = std::iter::once(0).chain(start.match_indices(':').map(|(at, _)| at + 1));
        let parents = levels.take_while(|_| !self.summaries.is_empty()).filter_map(|at| start.get(..at));
        same.chain(parents.flat_map(|parent| self.starting_with(format!("{parent}*"))))
    }

    fn starting_with(&self, prefix: String) -> impl Iterator<Item = &Summary> {
        let first = self.summaries.partition_point(|(pattern, _)| pattern.as_str() < prefix.as_str());
        self.summaries.iter().skip(first).take_while(move |(pattern, _)| pattern.as_str().starts_with(&prefix))
    }
}

/// Generalizes patterns that agree before `depth` until they fit into `room`, or two are left. The room is shared fairly
/// among those that differ at `depth`. If there are too many of these, the oldest get `*` there.
fn merge(all: Vec<Split<'_>>, depth: usize, mut room: usize) -> Vec<Split<'_>> {
    if all.len() <= room {
        return all;
    }
    let mut groups: BTreeMap<Option<&str>, Vec<Split<'_>>> = BTreeMap::new();
    for one in all {
        groups.entry(one.0.get(depth).copied()).or_default().push(one);
    }
    if groups.len() > room {
        let literal = groups.iter().filter(|(level, _)| !matches!(level, None | Some("*" | "**")));
        let mut by_age: Vec<_> = literal.map(|(level, group)| (last(group), *level)).collect();
        by_age.sort_unstable();
        for (_, level) in by_age.into_iter().rev().skip(room / 2) {
            let mut group = groups.remove(&level).unwrap_or_default();
            group.iter_mut().filter_map(|(levels, _)| levels.get_mut(depth)).for_each(|level| *level = "*");
            groups.entry(Some("*")).or_default().append(&mut group);
        }
    }
    if groups.len() > room {
        let ended = groups.remove(&None).and_then(|group| join(group, depth, None));
        return ended.into_iter().chain(join(groups.into_values().flatten().collect(), depth, Some("**"))).collect();
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, group)| group.len());
    let mut merged = Vec::new();
    for (left, (level, group)) in (1..=groups.len()).rev().zip(groups) {
        let share = group.len().min(room / left);
        room -= share;
        match level {
            None | Some("**") => merged.extend(join(group, depth, level)),
            Some(_) => merged.extend(merge(group, depth + 1, share)),
        }
    }
    merged
}

/// One pattern for a group: its first levels, and `rest`.
fn join<'a>(group: Vec<Split<'a>>, depth: usize, rest: Option<&'a str>) -> Option<Split<'a>> {
    let last = last(&group);
    let (levels, _) = group.into_iter().next()?;
    Some((levels.into_iter().take(depth).chain(rest).collect(), last))
}

fn last(group: &[Split<'_>]) -> Position {
    group.iter().map(|(_, last)| *last).max().unwrap_or_default()
}

/// The levels of a pattern that matches the name.
fn levels(name: &TopicName) -> Vec<&str> {
    let mut levels = name.levels().map(|level| if level.contains('*') { "*" } else { level });
    let first: Vec<_> = levels.by_ref().take(LEVELS_MAX).collect();
    first.into_iter().chain(levels.next().map(|_| "**")).collect()
}

/// Wildcards can make the text too long. Then it gets more general.
fn pattern(mut levels: Vec<&str>) -> Pattern {
    loop {
        match Pattern::parse(&levels.join(":")) {
            Ok(pattern) => return pattern,
            Err(_) => levels.splice(levels.len().saturating_sub(2).., ["**"]),
        };
    }
}
