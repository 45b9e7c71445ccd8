//! Topic names.

use std::borrow::Borrow;

use arcstr::{ArcStr, literal};
use serde::{Deserialize, Serialize, Serializer};
use thiserror::Error;

use super::UserId;

/// A topic name: 1 to 255 bytes of UTF-8 without control characters, not `.`, `..` or `*`, not starting with
/// `repl.` or `$`. `:` separates levels (`comments:42`). Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "StoredName")]
pub(crate) struct TopicName(
    /// An `ArcStr` is half the size of an `Arc<str>`, which matters because the indexes hold several per topic.
    ArcStr,
);

/// A name as read from the log or the store. Unlike a name in a request, it may denote an internal topic of the Mercure
/// hub.
#[derive(Deserialize)]
#[serde(transparent)]
struct StoredName(String);

const HUB: &str = "$mercure";

const HUB_SUBSCRIPTIONS: &str = "$mercure:subscriptions";

/// The first level of a per-user topic, `inbox:<user>`.
const INBOX: &str = "inbox";

/// Why a text is not a [`TopicName`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum TopicNameError {
    #[error("a topic name must not be empty")]
    Empty,
    #[error("a topic name must not exceed {} bytes, but this one has {len_bytes}", TopicName::LEN_BYTES_MAX)]
    TooLong {
        /// The length of the refused text.
        len_bytes: usize,
    },
    /// The text contains a character of the Unicode category Cc.
    #[error("a topic name must not contain control characters")]
    ControlCharacter,
    /// `*`, or a prefix that is reserved for the broker.
    #[error("`*` and names that start with `repl.` or `$` are reserved")]
    Reserved,
    /// `.` or `..`: browsers remove them from paths, even percent-encoded.
    #[error("`.` and `..` can't be topic names: browsers remove them from URLs")]
    Dots,
}

impl Serialize for TopicName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl TopicName {
    pub(crate) const LEN_BYTES_MAX: usize = 255;

    /// # Errors
    /// See [`TopicNameError`].
    pub(crate) fn parse(text: &str) -> Result<Self, TopicNameError> {
        if text.is_empty() {
            return Err(TopicNameError::Empty);
        }
        if text.len() > Self::LEN_BYTES_MAX {
            return Err(TopicNameError::TooLong { len_bytes: text.len() });
        }
        if text.chars().any(char::is_control) {
            return Err(TopicNameError::ControlCharacter);
        }
        if text == "*" || text.starts_with("repl.") || text.starts_with('$') {
            return Err(TopicNameError::Reserved);
        }
        if matches!(text, "." | "..") {
            return Err(TopicNameError::Dots);
        }
        Ok(Self(text.into()))
    }

    /// The topic with the history of the Mercure hub. It holds private updates, so its name is internal: no request can name
    /// it, and no pattern matches it.
    pub(crate) fn hub() -> Self {
        Self(literal!(HUB))
    }

    /// The topic with the hub's updates about subscriptions. It is separate so that subscribers can't evict published
    /// updates by connecting and disconnecting.
    pub(crate) fn hub_subscriptions() -> Self {
        Self(literal!(HUB_SUBSCRIPTIONS))
    }

    pub(crate) fn hub_topics() -> [Self; 2] {
        [Self::hub(), Self::hub_subscriptions()]
    }

    /// Whether it is one of [`Self::hub_topics`].
    pub(crate) fn is_hub(&self) -> bool {
        matches!(self.as_str(), HUB | HUB_SUBSCRIPTIONS)
    }

    /// The internal name under which the broker fans out this topic's presence events.
    pub(crate) fn presence(&self) -> Self {
        Self(format!("$presence:{self}").into())
    }

    /// The internal name under which the broker fans out this user's online and offline events.
    pub(crate) fn status_of(user: &UserId) -> Self {
        Self(format!("$user:{user}").into())
    }

    /// Whether this is an internal name. [`Self::parse`] never returns one.
    pub(super) fn is_internal(&self) -> bool {
        self.0.starts_with('$')
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is the inbox of some user.
    pub(crate) fn is_inbox(&self) -> bool {
        let mut levels = self.levels();
        let is_inbox = levels.next() == Some(INBOX) && levels.next().is_some_and(|user| !user.is_empty());
        is_inbox && levels.next().is_none()
    }

    /// The parts between `:`.
    pub(crate) fn levels(&self) -> impl Iterator<Item = &str> {
        self.0.split(':')
    }
}

impl Borrow<str> for TopicName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl TryFrom<StoredName> for TopicName {
    type Error = TopicNameError;

    fn try_from(StoredName(text): StoredName) -> Result<Self, TopicNameError> {
        match &*text {
            HUB => Ok(Self::hub()),
            HUB_SUBSCRIPTIONS => Ok(Self::hub_subscriptions()),
            text => Self::parse(text),
        }
    }
}

text_conversions!(TopicName, TopicNameError);

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &Result<(), TopicNameError>) {
        assert_eq!(&TopicName::parse(text).map(|name| assert_eq!(name.as_str(), text)), expected, "{text:?}");
    }

    #[test]
    fn valid_names_are_kept_as_sent() {
        for text in ["orders", "comments:42", "☕/ä b", "...", "a*b", "repl", "**", ":", "a::b"] {
            check(text, &Ok(()));
        }
        check(&"x".repeat(255), &Ok(()));
    }

    #[test]
    fn an_inbox_name_is_the_prefix_inbox_and_exactly_one_user_id() {
        let is_inbox = |name: &str| TopicName::parse(name).expect(name).is_inbox();
        assert!(is_inbox("inbox:ada") && is_inbox("inbox:*"));
        assert!(!["inbox", "inbox:", "inbox:a:b", "inboxes:a", "x:inbox"].into_iter().any(is_inbox));
    }

    #[test]
    fn invalid_names_are_refused_with_a_reason() {
        check("", &Err(TopicNameError::Empty));
        check(&"ä".repeat(128), &Err(TopicNameError::TooLong { len_bytes: 256 }));
        for text in ["a\nb", "a\rb", "a\0", "\u{7f}", "\u{85}"] {
            check(text, &Err(TopicNameError::ControlCharacter));
        }
        for text in ["*", "repl.x", "$sys", "$"] {
            check(text, &Err(TopicNameError::Reserved));
        }
        for text in [".", ".."] {
            check(text, &Err(TopicNameError::Dots));
        }
    }
}
