//! Finds the patterns that match a name.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};

use super::{Pattern, TopicName};

/// Patterns of so many levels have only 93 shapes, and always have room.
const SHORT_LEVELS: usize = 5;

/// Longer ones have countless shapes. A new one has room while there are fewer than this.
const SHAPES_MAX: usize = 512;

/// A value for each of some patterns. Of all patterns with one [`Shape`], at most one matches a name, and the name says which.
/// So a name costs one lookup for each shape, however many patterns there are.
#[derive(Debug)]
pub(crate) struct PatternIndex<T>(BTreeMap<Shape, HashMap<String, T>>);

/// Where a pattern has its wildcards: `user:ada:*` and `team:red:*` have the same shape. Shorter ones come first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    length: usize,
    /// Whether it ends with `**`.
    is_open: bool,
    is_literal: Box<[bool]>,
}

impl<T> Default for PatternIndex<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> PatternIndex<T> {
    /// If it has no room for the shape of a pattern: a short one that matches the same names, and more.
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

    /// Changes the value of a pattern, and removes it if `is_spent` says so.
    pub(crate) fn remove_if(&mut self, pattern: &Pattern, is_spent: impl FnOnce(&mut T) -> bool) {
        let Entry::Occupied(mut values) = self.0.entry(Shape::of(pattern)) else { return };
        let mut literals = String::new();
        values.key().write_literals(pattern.as_str(), &mut literals);
        if values.get_mut().get_mut(&literals).is_some_and(is_spent) {
            values.get_mut().remove(&literals);
        }
        if values.get().is_empty() {
            values.remove();
        }
    }

    /// The values of the patterns that match a name, among those with the first `shapes_max` shapes.
    pub(crate) fn matching(&self, name: &TopicName, shapes_max: usize) -> impl Iterator<Item = &T> {
        let length = if self.is_empty() || name.is_internal() { 0 } else { name.levels().count() };
        let shapes = self.up_to(length).take(shapes_max);
        let fitting = shapes.filter(move |(shape, _)| shape.is_open || shape.length == length);
        let mut literals = String::new();
        fitting.filter_map(move |(shape, values)| {
            shape.write_literals(name.as_str(), &mut literals);
            values.get(&literals)
        })
    }

    /// The values that [`Self::matching`] leaves out although their patterns may match one of the names.
    pub(crate) fn left_out<'a>(
        &self,
        names: impl Iterator<Item = &'a TopicName>,
        shapes_max: usize,
    ) -> impl Iterator<Item = &T> {
        let longest = if self.0.len() > shapes_max { names.map(|name| name.levels().count()).max() } else { None };
        self.up_to(longest.unwrap_or(0)).skip(shapes_max).flat_map(|(_, values)| values.values())
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.values().flat_map(HashMap::values)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.values().map(HashMap::len).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn up_to(&self, length: usize) -> impl Iterator<Item = (&Shape, &HashMap<String, T>)> {
        self.0.iter().take_while(move |(shape, _)| shape.length <= length)
    }
}

impl Shape {
    fn of(pattern: &Pattern) -> Self {
        let is_literal: Box<[bool]> = pattern.as_str().split(':').map(|level| !level.starts_with('*')).collect();
        Self { length: is_literal.len(), is_open: pattern.length().is_none(), is_literal }
    }

    /// Replaces `literals` with the levels of a name or a pattern at which this shape has no wildcard.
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
    fn a_name_costs_one_lookup_among_the_patterns_of_all_users() {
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
        fn exactly_the_matching_patterns_are_found_unless_they_are_left_out(
            patterns in prop::collection::btree_set("([ab*]|ab|\\*\\*)(:([ab*]|ab|\\*\\*)?){0,3}", 0..40),
            name in "([ab]|ab)(:([ab*]|ab|\\*\\*)?){0,3}",
            shapes_max in 0..10_usize,
        ) {
            let patterns: BTreeSet<_> = patterns.iter().filter_map(|text| Pattern::parse(text).ok()).collect();
            let (mut index, name) = (PatternIndex::default(), TopicName::parse(&name).expect("a name"));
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
