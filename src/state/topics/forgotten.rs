//! Summaries of *forgotten* topics: deleted topics whose tombstones were dropped.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::domain::{Pattern, Position, TopicName};

/// How many summaries [`merge`] aims for. It may leave up to twice as many.
const SUMMARIES_TARGET: usize = 2_000;

/// Deeper levels are summarized as `**`, which bounds the work of merging.
const LEVELS_MAX: usize = 8;

/// A pattern, and an upper bound for the positions of messages in the forgotten topics that it stands for.
pub(in crate::state) type Summary = (Pattern, Position);

/// Upper bounds for the positions in forgotten topics. A bound that is too high causes a false gap, so the summaries
/// are as specific as their number allows. The part of the namespace with the most deletions loses precision first, so
/// that one tenant's deletions don't cause false gaps for another.
#[derive(Debug, Default)]
pub(in crate::state) struct Forgotten {
    /// The bound that applies to all names. Before [`crate::state::FormatVersion::V9`], it is the only bound.
    pub(in crate::state) up_to: Position,
    /// The bounds for parts of the namespace, sorted by pattern.
    pub(in crate::state) summaries: Arc<Vec<Summary>>,
}

/// A [`Summary`] whose pattern is split into levels.
type SplitSummary<'a> = (Vec<&'a str>, Position);

impl Forgotten {
    /// Adds topics, each with the position of its last message.
    pub(in crate::state) fn add(&mut self, topics: &[(TopicName, Position)]) {
        let old = self.summaries.iter().map(|(pattern, last)| (pattern.as_str().split(':').collect(), *last));
        let new = topics.iter().filter(|(_, last)| *last > self.up_to).map(|(name, last)| (levels(name), *last));

        let mut summaries = BTreeMap::new();
        for (levels, last) in merge(old.chain(new).collect(), 0, SUMMARIES_TARGET) {
            let known = summaries.entry(pattern(levels)).or_insert(last);
            *known = last.max(*known);
        }
        self.summaries = Arc::new(summaries.into_iter().collect());
    }

    /// The bound for forgotten topics of this name.
    pub(in crate::state) fn last_for_name(&self, name: &TopicName) -> Position {
        if self.summaries.is_empty() {
            return self.up_to;
        }
        self.bound(self.candidates(name.as_str()).filter(|(pattern, _)| pattern.matches(name)))
    }

    /// The bound for the forgotten topics that match `pattern`. Adds the number of examined summaries to `work`.
    pub(in crate::state) fn last_for_pattern(&self, pattern: &Pattern, work: &mut usize) -> Position {
        if self.summaries.is_empty() {
            return self.up_to;
        }
        let candidates = self.candidates(pattern.literal_prefix()).inspect(|_| *work += 1);
        self.bound(candidates.filter(|(other, _)| other.intersection(pattern).is_some()))
    }

    fn bound<'a>(&self, summaries: impl Iterator<Item = &'a Summary>) -> Position {
        summaries.map(|(_, last)| *last).fold(self.up_to, Position::max)
    }

    /// The summaries that may match `start`, which is either a topic name or a prefix of whole levels.
    fn candidates<'a>(&'a self, start: &'a str) -> impl Iterator<Item = &'a Summary> {
        let is_prefix = start.is_empty() || start.ends_with(':');
        let same = self.starting_with(start.to_owned());
        let same = same.take_while(move |(pattern, _)| is_prefix || pattern.as_str() == start);

        // A summary may also have a wildcard in place of any level.
        let level_starts = std::iter::once(0).chain(start.match_indices(':').map(|(at, _)| at + 1));
        let parents = level_starts.filter_map(|at| start.get(..at));
        same.chain(parents.flat_map(|parent| self.starting_with(format!("{parent}*"))))
    }

    fn starting_with(&self, prefix: String) -> impl Iterator<Item = &Summary> {
        let first = self.summaries.partition_point(|(pattern, _)| pattern.as_str() < prefix.as_str());
        self.summaries.iter().skip(first).take_while(move |(pattern, _)| pattern.as_str().starts_with(&prefix))
    }
}

/// Generalizes patterns whose first `depth` levels are equal, until at most `budget` patterns are left, or at most two.
fn merge(all: Vec<SplitSummary<'_>>, depth: usize, mut budget: usize) -> Vec<SplitSummary<'_>> {
    if all.len() <= budget {
        return all;
    }

    let mut groups: BTreeMap<Option<&str>, Vec<SplitSummary<'_>>> = BTreeMap::new();
    for (levels, last) in all {
        groups.entry(levels.get(depth).copied()).or_default().push((levels, last));
    }

    // If this level has too many distinct values, replace the oldest values with `*`.
    if groups.len() > budget {
        let literal = groups.iter().filter(|(level, _)| !matches!(level, None | Some("*" | "**")));
        let mut by_age: Vec<_> = literal.map(|(level, group)| (last(group), *level)).collect();
        by_age.sort_unstable();
        for (_, level) in by_age.into_iter().rev().skip(budget / 2) {
            let mut group = groups.remove(&level).unwrap_or_default();
            for level in group.iter_mut().filter_map(|(levels, _)| levels.get_mut(depth)) {
                *level = "*";
            }
            groups.entry(Some("*")).or_default().append(&mut group);
        }
    }

    // If that isn't enough, keep one pattern for the names that end here, and one for all longer names.
    if groups.len() > budget {
        let ended = groups.remove(&None).and_then(|group| join(group, depth, None));
        return ended.into_iter().chain(join(groups.into_values().flatten().collect(), depth, Some("**"))).collect();
    }

    // Divide the budget fairly. Small groups come first, so that larger groups get what they leave unused.
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, group)| group.len());
    let mut merged = Vec::new();
    for (groups_left, (level, group)) in (1..=groups.len()).rev().zip(groups) {
        let share = group.len().min(budget / groups_left);
        budget -= share;
        match level {
            None | Some("**") => merged.extend(join(group, depth, level)),
            Some(_) => merged.extend(merge(group, depth + 1, share)),
        }
    }
    merged
}

/// Merges a group into one pattern, which consists of the first `depth` levels followed by `rest`.
fn join<'a>(group: Vec<SplitSummary<'a>>, depth: usize, rest: Option<&'a str>) -> Option<SplitSummary<'a>> {
    let last = last(&group);
    let (levels, _) = group.into_iter().next()?;
    Some((levels.into_iter().take(depth).chain(rest).collect(), last))
}

fn last(group: &[SplitSummary<'_>]) -> Position {
    group.iter().map(|(_, last)| *last).max().unwrap_or_default()
}

/// The levels of a pattern that matches the name.
fn levels(name: &TopicName) -> Vec<&str> {
    let mut levels = name.levels().map(|level| if level.contains('*') { "*" } else { level });
    let first: Vec<_> = levels.by_ref().take(LEVELS_MAX).collect();
    first.into_iter().chain(levels.next().map(|_| "**")).collect()
}

/// Joins levels into a pattern. If wildcards have made the text too long, the last levels are replaced with `**`.
fn pattern(mut levels: Vec<&str>) -> Pattern {
    loop {
        match Pattern::parse(&levels.join(":")) {
            Ok(pattern) => return pattern,
            Err(_) => levels.splice(levels.len().saturating_sub(2).., ["**"]),
        };
    }
}
