//! Summaries of the deleted topics whose tombstones were dropped.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::domain::{Pattern, Position, TopicName};

/// The target number of name patterns that summarize dropped tombstones. [`merge_summaries`] may leave up to twice as
/// many.
const SUMMARIES_TARGET: usize = 2_000;

/// How many colon-separated levels of a deleted topic's name are kept. Deeper levels become `**`, which bounds the work
/// of merging patterns.
const PATTERN_LEVELS_MAX: usize = 8;

/// A pattern that replaces dropped tombstones, and an upper bound for the positions of their topics' messages.
pub(in crate::state) type TombstoneSummary = (Pattern, Position);

/// Upper bounds for the message positions of deleted topics whose tombstones were dropped. A bound that is too high
/// causes a false gap, so the summaries are as specific as their number allows. The part of the namespace with the most
/// deletions loses precision first, so that one tenant's deletions don't cause false gaps for another.
#[derive(Debug, Default)]
pub(in crate::state) struct DroppedTombstones {
    /// An upper bound for the positions of deleted messages that applies to every topic name. Before
    /// [`crate::state::FormatVersion::V9`], it is the only bound.
    pub(in crate::state) up_to: Position,
    /// Upper bounds for the positions of deleted messages, per pattern of topic names, sorted by pattern.
    pub(in crate::state) summaries: Arc<Vec<TombstoneSummary>>,
}

/// A [`TombstoneSummary`] whose pattern is split into levels.
type SummaryByLevels<'a> = (Vec<&'a str>, Position);

impl DroppedTombstones {
    /// Merges topics whose tombstones were dropped into the summaries. Each topic comes with the position of its last
    /// message.
    pub(in crate::state) fn add(&mut self, topics: &[(TopicName, Position)]) {
        let old = self.summaries.iter().map(|(pattern, last)| (pattern.as_str().split(':').collect(), *last));
        let new =
            topics.iter().filter(|(_, last)| *last > self.up_to).map(|(name, last)| (pattern_levels(name), *last));

        let mut summaries = BTreeMap::new();
        for (levels, last) in merge_summaries(old.chain(new).collect(), 0, SUMMARIES_TARGET) {
            let known = summaries.entry(pattern_from_levels(levels)).or_insert(last);
            *known = last.max(*known);
        }
        self.summaries = Arc::new(summaries.into_iter().collect());
    }

    /// An upper bound for the message positions of deleted topics with this name whose tombstones were dropped.
    pub(in crate::state) fn last_position_for_name(&self, name: &TopicName) -> Position {
        if self.summaries.is_empty() {
            return self.up_to;
        }
        self.position_bound(self.candidates(name.as_str()).filter(|(pattern, _)| pattern.matches(name)))
    }

    /// An upper bound for the message positions of deleted topics that match `pattern` and whose tombstones were
    /// dropped. Adds the number of examined summaries to `summaries_examined`.
    pub(in crate::state) fn last_position_for_pattern(
        &self,
        pattern: &Pattern,
        summaries_examined: &mut usize,
    ) -> Position {
        if self.summaries.is_empty() {
            return self.up_to;
        }
        let candidates = self.candidates(pattern.literal_prefix()).inspect(|_| *summaries_examined += 1);
        self.position_bound(candidates.filter(|(other, _)| other.intersection(pattern).is_some()))
    }

    fn position_bound<'a>(&self, summaries: impl Iterator<Item = &'a TombstoneSummary>) -> Position {
        summaries.map(|(_, last)| *last).fold(self.up_to, Position::max)
    }

    /// The summaries that may match `start`, which is either a topic name or a prefix of whole levels.
    fn candidates<'a>(&'a self, start: &'a str) -> impl Iterator<Item = &'a TombstoneSummary> {
        let is_prefix = start.is_empty() || start.ends_with(':');
        let same = self.starting_with(start.to_owned());
        let same = same.take_while(move |(pattern, _)| is_prefix || pattern.as_str() == start);

        // A summary may also have a wildcard in place of any level.
        let level_starts = std::iter::once(0).chain(start.match_indices(':').map(|(at, _)| at + 1));
        let parents = level_starts.filter_map(|at| start.get(..at));
        same.chain(parents.flat_map(|parent| self.starting_with(format!("{parent}*"))))
    }

    fn starting_with(&self, prefix: String) -> impl Iterator<Item = &TombstoneSummary> {
        let first = self.summaries.partition_point(|(pattern, _)| pattern.as_str() < prefix.as_str());
        self.summaries.iter().skip(first).take_while(move |(pattern, _)| pattern.as_str().starts_with(&prefix))
    }
}

/// Generalizes patterns whose first `depth` levels are equal, until at most `patterns_max` patterns are left. Two may
/// remain even if `patterns_max` is lower.
fn merge_summaries(all: Vec<SummaryByLevels<'_>>, depth: usize, mut patterns_max: usize) -> Vec<SummaryByLevels<'_>> {
    if all.len() <= patterns_max {
        return all;
    }

    let mut groups: BTreeMap<Option<&str>, Vec<SummaryByLevels<'_>>> = BTreeMap::new();
    for (levels, last) in all {
        groups.entry(levels.get(depth).copied()).or_default().push((levels, last));
    }

    // If this level has too many distinct values, replace the oldest values with `*`.
    if groups.len() > patterns_max {
        let literal = groups.iter().filter(|(level, _)| !matches!(level, None | Some("*" | "**")));
        let mut by_age: Vec<_> = literal.map(|(level, group)| (highest_position(group), *level)).collect();
        by_age.sort_unstable();
        for (_, level) in by_age.into_iter().rev().skip(patterns_max / 2) {
            let mut group = groups.remove(&level).unwrap_or_default();
            for level in group.iter_mut().filter_map(|(levels, _)| levels.get_mut(depth)) {
                *level = "*";
            }
            groups.entry(Some("*")).or_default().append(&mut group);
        }
    }

    // If there are still too many groups, keep one pattern for the names that end at this level, and one for all longer
    // names.
    if groups.len() > patterns_max {
        let ended = groups.remove(&None).and_then(|group| merge_into_one_pattern(group, depth, None));
        return ended
            .into_iter()
            .chain(merge_into_one_pattern(groups.into_values().flatten().collect(), depth, Some("**")))
            .collect();
    }

    // Divide the allowed number of patterns among the groups. Small groups come first, so that larger groups get what
    // they leave unused.
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, group)| group.len());
    let mut merged = Vec::new();
    for (groups_left, (level, group)) in (1..=groups.len()).rev().zip(groups) {
        let share = group.len().min(patterns_max / groups_left);
        patterns_max -= share;
        match level {
            None | Some("**") => merged.extend(merge_into_one_pattern(group, depth, level)),
            Some(_) => merged.extend(merge_summaries(group, depth + 1, share)),
        }
    }
    merged
}

/// Merges a group into one pattern, which consists of the first `depth` levels followed by `rest`.
fn merge_into_one_pattern<'a>(
    group: Vec<SummaryByLevels<'a>>,
    depth: usize,
    rest: Option<&'a str>,
) -> Option<SummaryByLevels<'a>> {
    let last = highest_position(&group);
    let (levels, _) = group.into_iter().next()?;
    Some((levels.into_iter().take(depth).chain(rest).collect(), last))
}

fn highest_position(group: &[SummaryByLevels<'_>]) -> Position {
    group.iter().map(|(_, last)| *last).max().unwrap_or_default()
}

/// Converts a topic name into the colon-separated levels of a pattern that matches it.
fn pattern_levels(name: &TopicName) -> Vec<&str> {
    let mut levels = name.levels().map(|level| if level.contains('*') { "*" } else { level });
    let first: Vec<_> = levels.by_ref().take(PATTERN_LEVELS_MAX).collect();
    first.into_iter().chain(levels.next().map(|_| "**")).collect()
}

/// Joins levels into a pattern. If wildcards have made the text too long, the last levels are replaced with `**`.
fn pattern_from_levels(mut levels: Vec<&str>) -> Pattern {
    loop {
        match Pattern::parse(&levels.join(":")) {
            Ok(pattern) => return pattern,
            Err(_) => levels.splice(levels.len().saturating_sub(2).., ["**"]),
        };
    }
}
