//! Lists of the topics and patterns of a stream, a token or a request, truncated to fit into a record.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::domain::{Pattern, Selection, TopicName};

/// The memory limit of one list, which is enough for about a hundred short names.
const BYTES_MAX: usize = 6 * 1024;

/// The maximum number of names that are displayed. The rest appear as "and N more".
const SHOWN_MAX: usize = 5;

/// The estimated overhead of a string's allocation: reference counts and allocator padding.
const TEXT_OVERHEAD_BYTES: usize = 24;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Name {
    Topic(TopicName),
    Pattern(Pattern),
    /// A topic selector of the Mercure hub.
    Selector(Box<str>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Names {
    listed: Box<[Name]>,
    /// How many names were left out because of [`BYTES_MAX`].
    omitted: usize,
}

/// The patterns that a token allows, truncated like [`Names`]. Every open stream holds them, so they are stored as
/// lines of one string, which takes a fifth of the memory.
#[derive(Clone, Debug)]
pub(crate) struct Allowed {
    lines: Box<str>,
    is_complete: bool,
}

impl Allowed {
    pub(crate) fn new(patterns: &[Pattern]) -> Self {
        let Names { listed, omitted } = patterns.iter().cloned().map(Name::Pattern).collect();
        Self { lines: listed.iter().map(Name::as_str).collect::<Vec<_>>().join("\n").into(), is_complete: omitted == 0 }
    }

    /// Whether a pattern matches `topic`. Returns `None` if only an omitted pattern could match.
    pub(crate) fn includes(&self, topic: &TopicName) -> Option<bool> {
        let is_listed = self.lines.split('\n').flat_map(Pattern::parse).any(|pattern| pattern.matches(topic));
        if is_listed || self.is_complete { Some(is_listed) } else { None }
    }
}

impl Name {
    pub(super) fn as_str(&self) -> &str {
        match self {
            Self::Topic(topic) if topic.is_hub() => "the Mercure hub",
            Self::Topic(topic) => topic.as_str(),
            Self::Pattern(pattern) => pattern.as_str(),
            Self::Selector(selector) => selector,
        }
    }

    pub(super) fn includes(&self, topic: &TopicName) -> bool {
        match self {
            Self::Topic(name) => name == topic,
            Self::Pattern(pattern) => pattern.matches(topic),
            Self::Selector(_) => topic.is_hub(),
        }
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + TEXT_OVERHEAD_BYTES + self.as_str().len()
    }
}

impl Names {
    /// Whether the list includes `topic`. Returns `None` if only an omitted name could include it.
    pub(crate) fn includes(&self, topic: &TopicName) -> Option<bool> {
        let is_listed = self.listed.iter().any(|name| name.includes(topic));
        if is_listed || self.omitted == 0 { Some(is_listed) } else { None }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.omitted == 0
    }

    pub(super) fn listed(&self) -> &[Name] {
        &self.listed
    }

    pub(super) fn bytes(&self) -> usize {
        self.listed.iter().map(Name::bytes).sum()
    }
}

impl FromIterator<Name> for Names {
    fn from_iter<I: IntoIterator<Item = Name>>(names: I) -> Self {
        let mut listed = Vec::new();
        let mut omitted = 0;
        let mut bytes = 0;
        for name in names {
            bytes += name.bytes();
            if bytes <= BYTES_MAX {
                listed.push(name);
            } else {
                omitted += 1;
            }
        }

        // Copy the vector instead of shrinking it, since the allocator may not release the spare capacity.
        Self { listed: listed.as_slice().into(), omitted }
    }
}

impl From<&Selection> for Names {
    fn from(Selection { topics, patterns }: &Selection) -> Self {
        patterns.iter().cloned().map(Name::Pattern).chain(topics.iter().cloned().map(Name::Topic)).collect()
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown: Vec<_> = self.listed.iter().take(SHOWN_MAX).map(Name::as_str).collect();
        match (shown.len(), self.listed.len() - shown.len() + self.omitted) {
            (0, 0) => f.write_str("no topic"),
            (0, _) => f.write_str("names that are too long to keep"),
            (_, 0) => f.write_str(&shown.join(", ")),
            (_, more) => write!(f, "{} and {more} more", shown.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_a_hundred_permissions_fits_in_a_kibibyte_and_omits_those_beyond_its_limit() {
        let allowed = |count| {
            let patterns = (0..count).map(|room| Pattern::parse(&format!("room:{room}:*")).expect("a pattern"));
            Allowed::new(&patterns.collect::<Vec<_>>())
        };
        let may_read = |count, topic| allowed(count).includes(&TopicName::parse(topic).expect("a name"));
        assert!(allowed(100).lines.len() <= 1_024);
        assert_eq!([0, 99, 100].map(|count| may_read(count, "room:99:a")), [Some(false), Some(false), Some(true)]);
        assert_eq!(["room:0:a", "room:199:a"].map(|topic| may_read(200, topic)), [Some(true), None]);
    }
}
