//! Finds the patterns that match a name.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::{Pattern, TopicName};

/// Patterns with at most this many levels are exempt from `SHAPES_MAX`, since they have only 93 possible shapes
/// (arrangements of wildcards).
const SHORT_LEVELS: usize = 5;

/// Once the index has this many shapes, a longer pattern with a new shape is replaced with a broader, short pattern.
/// The limit bounds the cost of matching, which takes one lookup per shape.
const SHAPES_MAX: usize = 512;

/// A map from patterns to values, grouped by [`Shape`]. Among the patterns of one shape, at most one matches a name,
/// and the name's levels give its key. Matching therefore costs one lookup per shape, however many patterns there are.
#[derive(Debug)]
pub(crate) struct PatternIndex<T>(BTreeMap<Shape, BTreeMap<String, T>>);

/// The positions of a pattern's wildcards: `user:ada:*` and `team:red:*` have the same shape. Shapes sort by length.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    length: usize,
    /// Whether the pattern ends with `**`.
    is_open: bool,
    /// For each level, whether it is literal text rather than a wildcard.
    is_literal: Box<[bool]>,
}

impl<T> Default for PatternIndex<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> PatternIndex<T> {
    /// Returns a broader pattern to index instead of `pattern`, if `pattern` is long and would add a shape beyond
    /// `SHAPES_MAX`. The substitute consists of the first `SHORT_LEVELS` levels, followed by `**`.
    pub(crate) fn substitute(&self, pattern: &Pattern) -> Option<Pattern> {
        if self.0.len() < SHAPES_MAX || self.0.contains_key(&Shape::of(pattern)) {
            return None;
        }

        let (end, _) = pattern.as_str().match_indices(':').nth(SHORT_LEVELS - 1)?;
        let (first_levels, _) = pattern.as_str().split_at(end);
        Some(Pattern::parse(&format!("{first_levels}:**")).unwrap_or_else(|_| Pattern::all()))
    }

    pub(crate) fn get_or_insert_with(&mut self, pattern: &Pattern, new: impl FnOnce() -> T) -> &mut T {
        let shape = Shape::of(pattern);
        let mut literals = String::new();
        shape.write_literals(pattern.as_str(), &mut literals);
        self.0.entry(shape).or_default().entry(literals).or_insert_with(new)
    }

    /// Calls `should_remove` with the value of a pattern, which it may modify. Removes the pattern if it returns
    /// `true`.
    pub(crate) fn remove_if(&mut self, pattern: &Pattern, should_remove: impl FnOnce(&mut T) -> bool) {
        let Entry::Occupied(mut values) = self.0.entry(Shape::of(pattern)) else { return };
        let mut literals = String::new();
        values.key().write_literals(pattern.as_str(), &mut literals);

        if values.get_mut().get_mut(&literals).is_some_and(should_remove) {
            values.get_mut().remove(&literals);
        }
        if values.get().is_empty() {
            values.remove();
        }
    }

    /// Returns the values of the patterns that match `name`. Only the first `shapes_max` shapes are tried.
    pub(crate) fn matching(&self, name: &TopicName, shapes_max: usize) -> impl Iterator<Item = &T> {
        let length = if self.is_empty() || name.is_internal() { 0 } else { name.levels().count() };
        let shapes = self.shapes_up_to_length(length).take(shapes_max);
        let fitting = shapes.filter(move |(shape, _)| shape.is_open || shape.length == length);

        let mut literals = String::new();
        fitting.filter_map(move |(shape, values)| {
            shape.write_literals(name.as_str(), &mut literals);
            values.get(&literals)
        })
    }

    /// Returns the values whose patterns may match one of `names`, but that [`Self::matching`] skips because of
    /// `shapes_max`.
    pub(crate) fn left_out<'a>(
        &self,
        names: impl Iterator<Item = &'a TopicName>,
        shapes_max: usize,
    ) -> impl Iterator<Item = &T> {
        let longest = if self.0.len() > shapes_max { names.map(|name| name.levels().count()).max() } else { None };
        self.shapes_up_to_length(longest.unwrap_or(0)).skip(shapes_max).flat_map(|(_, values)| values.values())
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.values().flat_map(BTreeMap::values)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn shapes_up_to_length(&self, length: usize) -> impl Iterator<Item = (&Shape, &BTreeMap<String, T>)> {
        self.0.iter().take_while(move |(shape, _)| shape.length <= length)
    }
}

impl Shape {
    fn of(pattern: &Pattern) -> Self {
        let is_literal: Box<[bool]> = pattern.as_str().split(':').map(|level| !level.starts_with('*')).collect();
        Self { length: is_literal.len(), is_open: pattern.length().is_none(), is_literal }
    }

    /// Overwrites `literals` with the lookup key of `text`, a topic name or a pattern. The key consists of the levels
    /// of `text` at which this shape has no wildcard.
    fn write_literals(&self, text: &str, literals: &mut String) {
        literals.clear();
        literals.reserve(text.len() + 1);
        for (_, level) in self.is_literal.iter().zip(text.split(':')).filter(|(is_literal, _)| **is_literal) {
            literals.push_str(level);
            literals.push(':');
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn matching_a_name_against_per_user_patterns_takes_one_lookup() {
        for shape in ["user:{}:*", "room:*:{}", "*:{}:news", "t:*:{}:**"] {
            let mut index = PatternIndex::default();
            for user in 0..10_000 {
                let pattern = Pattern::parse(&shape.replace("{}", &user.to_string())).expect("a pattern");
                index.get_or_insert_with(&pattern, || user);
            }
            let name = TopicName::parse(&shape.replace("{}", "77").replace('*', "x")).expect("a name");
            assert_eq!(index.matching(&name, 1).collect::<Vec<_>>(), [&77], "{shape}");
        }
    }

    #[test]
    fn no_pattern_matches_an_internal_name() {
        let mut index = PatternIndex::default();
        index.get_or_insert_with(&Pattern::all(), || ());
        assert_eq!(index.matching(&TopicName::hub(), usize::MAX).count(), 0);
    }

    proptest! {
        #[test]
        fn a_limited_lookup_and_a_scan_of_the_skipped_patterns_together_find_exactly_the_matches(
            patterns in prop::collection::btree_set("([ab*]|ab|\\*\\*)(:([ab*]|ab|\\*\\*)?){0,3}", 0..40),
            name in "([ab]|ab)(:([ab*]|ab|\\*\\*)?){0,3}",
            shapes_max in 0..10_usize,
        ) {
            let patterns: BTreeSet<_> = patterns.iter().filter_map(|text| Pattern::parse(text).ok()).collect();
            let mut index = PatternIndex::default();
            let name = TopicName::parse(&name).expect("a name");
            for pattern in &patterns {
                index.get_or_insert_with(pattern, || pattern.clone());
            }
            let expected: Vec<_> = patterns.iter().filter(|pattern| pattern.matches(&name)).collect();
            let mut all: Vec<_> = index.matching(&name, usize::MAX).collect();
            let left_out = index.left_out([&name].into_iter(), shapes_max).filter(|pattern| pattern.matches(&name));
            let mut in_parts: Vec<_> = index.matching(&name, shapes_max).chain(left_out).collect();
            all.sort();
            in_parts.sort();
            prop_assert_eq!((&all, &in_parts, index.len()), (&expected, &expected, patterns.len()));
            patterns.iter().for_each(|pattern| index.remove_if(pattern, |_| true));
            prop_assert!(index.0.is_empty());
        }
    }
}
