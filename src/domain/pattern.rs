//! Patterns for topic names, and selections of topics.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{TopicName, TopicNameError, UserId};

/// A pattern for topic names. `*` matches exactly one `:`-separated level, a final `**` one or more. Other levels match
/// literally. Matching takes linear time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Pattern(Arc<str>);

/// Why a text is not a [`Pattern`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum PatternError {
    /// `**` before the end, which would make matching slower than linear.
    #[error("`**` may only be the last level of a pattern")]
    RestNotLast,
    #[error("`*` must be a whole level, as in `orders:*`")]
    PartOfLevel,
    /// The text breaks the rules for topic names, so it could never match a topic.
    #[error("not a pattern for topic names")]
    Name(#[source] TopicNameError),
}

impl Pattern {
    /// # Errors
    /// See [`PatternError`].
    pub(crate) fn parse(text: &str) -> Result<Self, PatternError> {
        match TopicName::parse(text) {
            Ok(_) => {}
            Err(TopicNameError::Reserved) if text == "*" => {}
            Err(error) => return Err(PatternError::Name(error)),
        }

        let levels = text.split(':');
        if levels.clone().any(|level| level.contains('*') && !matches!(level, "*" | "**")) {
            return Err(PatternError::PartOfLevel);
        }
        if levels.rev().skip(1).any(|level| level == "**") {
            return Err(PatternError::RestNotLast);
        }
        Ok(Self(text.into()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The pattern that matches all topics.
    pub(crate) fn all() -> Self {
        Self("**".into())
    }

    /// Returns a warning if the pattern contains syntax that has no special meaning here: a token's placeholder such as
    /// `{sub}`, or a wildcard of MQTT or NATS.
    pub(crate) fn wildcard_warning(&self) -> Option<String> {
        let is_foreign = |part: &&str| matches!(*part, "#" | "+" | ">") || (part.contains('{') && part.contains('}'));
        let part = self.0.split([':', '/', '.']).find(is_foreign)?;
        Some(format!(
            "`{part}` matches only itself. The wildcards are `*` for one level and `**` for the rest, as in `room:*`."
        ))
    }

    /// The levels that aren't wildcards, each with its depth from 0.
    pub(crate) fn literal_levels(&self) -> impl Iterator<Item = (usize, &str)> {
        self.0.split(':').enumerate().filter(|(_, level)| !level.starts_with('*'))
    }

    /// The text before the pattern's first wildcard.
    pub(crate) fn literal_prefix(&self) -> &str {
        self.0.split('*').next().unwrap_or_default()
    }

    /// The number of levels in a matching name, or `None` if the pattern ends with `**`.
    pub(crate) fn length(&self) -> Option<usize> {
        if self.0.ends_with("**") { None } else { Some(self.0.split(':').count()) }
    }

    pub(crate) fn matches(&self, name: &TopicName) -> bool {
        !name.is_internal() && self.matches_text(name.as_str())
    }

    /// Whether the pattern matches this user id. For patterns of users instead of topics.
    pub(crate) fn matches_user(&self, user: &UserId) -> bool {
        self.matches_text(user.as_str())
    }

    fn matches_text(&self, text: &str) -> bool {
        let mut wanted = self.0.split(':');
        let mut found = text.split(':');
        loop {
            match (wanted.next(), found.next()) {
                (Some("**"), Some(_)) | (None, None) => return true,
                (Some(want), Some(have)) if want == "*" || want == have => {}
                (_, _) => return false,
            }
        }
    }

    /// Compares patterns that match the same topic, the more specific one first. The first level that differs decides:
    /// text comes before `*`, and that before `**`.
    pub(crate) fn cmp_specificity(&self, other: &Self) -> Ordering {
        let wildcards = |pattern: &Self| {
            let levels = pattern.as_str().split(':');
            levels.map(|level| if matches!(level, "*" | "**") { level.len() } else { 0 }).collect::<Vec<_>>()
        };
        wildcards(self).cmp(&wildcards(other))
    }

    /// A pattern for the names that both patterns match. `None` if there can't be any. Takes linear time.
    pub(crate) fn intersection(&self, other: &Self) -> Option<Self> {
        let mut left = self.0.split(':').peekable();
        let mut right = other.0.split(':').peekable();
        let mut both: Vec<&str> = Vec::new();
        loop {
            match (left.peek().copied(), right.peek().copied()) {
                (None, None) => break,
                (Some("**"), Some(_)) => {
                    both.extend(right);
                    break;
                }
                (Some(_), Some("**")) => {
                    both.extend(left);
                    break;
                }
                (Some("*"), Some(level)) | (Some(level), Some("*")) => both.push(level),
                (Some(level), Some(same)) if level == same => both.push(level),
                (Some(_) | None, Some(_) | None) => return None,
            }
            left.next();
            right.next();
        }

        // A pattern over the length limit for names can't match any topic.
        let both = both.join(":");
        if both.len() <= TopicName::LEN_BYTES_MAX { Some(Self(both.into())) } else { None }
    }
}

text_conversions!(Pattern, PatternError);

/// The topics of a stream: names and patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// Topics that are selected by name. They needn't exist yet.
    pub(crate) topics: BTreeSet<TopicName>,
    /// Patterns that select topics, including topics that are created after the stream has opened.
    pub(crate) patterns: BTreeSet<Pattern>,
}

impl Selection {
    /// Selects a single topic.
    pub(crate) fn topic(name: TopicName) -> Self {
        Self { topics: BTreeSet::from([name]), patterns: BTreeSet::new() }
    }

    pub(crate) fn pattern(pattern: Pattern) -> Self {
        Self { patterns: BTreeSet::from([pattern]), ..Self::default() }
    }

    pub(crate) fn contains(&self, name: &TopicName) -> bool {
        self.topics.contains(name) || self.patterns.iter().any(|pattern| pattern.matches(name))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn one_star_matches_one_level_and_two_match_the_rest() {
        let cases = [
            ("orders:*", "orders:1", true),
            ("orders:*", "orders", false),
            ("orders:*", "orders:1:2", false),
            ("orders:**", "orders:1:2", true),
            ("orders:**", "orders", false),
            ("**", "anything:at:all", true),
            ("*", "one", true),
            ("*", "one:two", false),
            ("*:x", "a:x", true),
            ("a", "a", true),
            ("a:", "a:", true),
            ("a:*", "a:", true),
        ];
        for (pattern, name, expected) in cases {
            let matches = Pattern::parse(pattern).expect(pattern).matches(&TopicName::parse(name).expect(name));
            assert_eq!(matches, expected, "{pattern} over {name}");
        }
    }

    #[test]
    fn malformed_or_reserved_patterns_are_refused() {
        for text in ["a*", "*a:b", "a:b*", "***", "a:***"] {
            assert_eq!(Pattern::parse(text), Err(PatternError::PartOfLevel), "{text}");
        }
        assert_eq!(Pattern::parse("a:**:b"), Err(PatternError::RestNotLast));
        assert_eq!(Pattern::parse(""), Err(PatternError::Name(TopicNameError::Empty)));
        assert_eq!(Pattern::parse("repl.*"), Err(PatternError::Name(TopicNameError::Reserved)));
    }

    #[test]
    fn intersecting_two_patterns_yields_a_valid_pattern_or_none() {
        let cases = [
            ("**", "orders:*", Some("orders:*")),
            ("orders:**", "*:1", Some("orders:1")),
            ("orders:*", "orders:**", Some("orders:*")),
            ("a:*:**", "*:b:**", Some("a:b:**")),
            ("a:**", "a", None),
            ("a:*", "b:*", None),
            ("a:*", "a:b:c", None),
            ("a", "a", Some("a")),
        ];
        for (one, two, expected) in cases {
            let (one, two) = (Pattern::parse(one).expect(one), Pattern::parse(two).expect(two));
            let expected = expected.map(|text| Pattern::parse(text).expect(text));
            assert_eq!(one.intersection(&two), expected, "{one} and {two}");
            assert_eq!(two.intersection(&one), expected, "{two} and {one}");
        }
    }

    proptest! {
        #[test]
        fn an_intersection_matches_what_both_patterns_match(
            one in "[ab*](:[ab*]){0,3}(:\\*\\*)?",
            two in "[ab*](:[ab*]){0,3}(:\\*\\*)?",
            name in "[ab](:[ab]){0,4}",
        ) {
            let (one, two) = (Pattern::parse(&one).expect("a pattern"), Pattern::parse(&two).expect("a pattern"));
            let name = TopicName::parse(&name).expect("a name");
            let both = one.intersection(&two);
            if let Some(both) = &both {
                prop_assert_eq!(Pattern::parse(both.as_str()), Ok(both.clone()));
            }
            let in_both = both.is_some_and(|both| both.matches(&name));
            prop_assert_eq!(in_both, one.matches(&name) && two.matches(&name));
        }
    }
}
