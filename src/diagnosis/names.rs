//! What a stream reads, a token allows, or a request has asked for, cut to a size that a record can hold.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::domain::{Pattern, Selection, TopicName};

/// Memory for the names of one list: about a hundred short ones.
const BYTES_MAX: usize = 6 * 1024;

/// Names in a sentence. The others are counted.
const SHOWN_MAX: usize = 5;

/// The reference counts of a text, and what the allocator rounds up.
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
    /// How many didn't fit.
    omitted: usize,
}

/// The patterns of a token that fit into [`Names`]. As lines of one text they take a fifth of the room, and each stream has them.
#[derive(Clone, Debug)]
pub(crate) struct Allowed {
    lines: Box<str>,
    is_whole: bool,
}

impl Allowed {
    pub(crate) fn new(patterns: &[Pattern]) -> Self {
        let Names { listed, omitted } = patterns.iter().cloned().map(Name::Pattern).collect();
        Self { lines: listed.iter().map(Name::as_str).collect::<Vec<_>>().join("\n").into(), is_whole: omitted == 0 }
    }

    /// As [`Names::includes`].
    pub(crate) fn includes(&self, topic: &TopicName) -> Option<bool> {
        let is_listed = self.lines.split('\n').flat_map(Pattern::parse).any(|pattern| pattern.matches(topic));
        (is_listed || self.is_whole).then_some(is_listed)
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
    /// `None` if it may be among the omitted ones.
    pub(crate) fn includes(&self, topic: &TopicName) -> Option<bool> {
        let is_listed = self.listed.iter().any(|name| name.includes(topic));
        (is_listed || self.omitted == 0).then_some(is_listed)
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
        let (mut listed, mut omitted, mut bytes) = (Vec::new(), 0, 0);
        for name in names {
            bytes += name.bytes();
            if bytes <= BYTES_MAX {
                listed.push(name);
            } else {
                omitted += 1;
            }
        }
        // A copy, since an allocator may keep the room that a vector gives back.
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
    fn a_hundred_rights_take_a_kibibyte_and_those_beyond_are_unknown() {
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
