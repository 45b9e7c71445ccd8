//! The id of an SSE event: a cursor, plus what a reader of the latest values still lacks before that cursor.

use std::fmt;

use base64::Engine;
use base64::display::Base64Display;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde::{Serialize, Serializer};

use super::{Cursor, CursorError, Position, TopicName};

/// `CURSOR`, `CURSOR.SINCE` or `CURSOR.SINCE.UPTO.TOPIC`. The positions of the backlog are written as distances from the
/// cursor, which keeps them short, and the topic is in Base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventId {
    /// The client has received nothing newer than this.
    pub(crate) cursor: Cursor,
    pub(crate) backlog: Option<Backlog>,
}

/// The changes that a reader of the latest values has yet to receive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    /// The reader has every topic as of this position or later. At zero, it has nothing that can be relied on.
    pub(crate) since: Position,
    pub(crate) progress: Option<RoundProgress>,
}

/// The reader has the topics up to `last_topic`, in the order of their names, as of the position `upto` or later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RoundProgress {
    pub(crate) upto: Position,
    pub(crate) last_topic: TopicName,
}

impl EventId {
    /// # Errors
    /// The text is not the id of an event.
    pub(crate) fn parse(text: &str) -> Result<Self, CursorError> {
        let Some((cursor, backlog)) = text.split_once('.') else { return Cursor::parse(text).map(Self::from) };
        let cursor = Cursor::parse(cursor)?;
        Ok(Self { cursor, backlog: Some(Backlog::parse(backlog, cursor.position).ok_or(CursorError)?) })
    }
}

impl Backlog {
    fn parse(text: &str, cursor: Position) -> Option<Self> {
        let position = |distance: &str| cursor.get().checked_sub(distance.parse().ok()?).map(Position::new);
        let Some((since, progress)) = text.split_once('.') else {
            return Some(Self { since: position(text)?, progress: None });
        };

        let (upto, topic) = progress.split_once('.')?;
        let topic = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(topic).ok()?).ok()?;
        let progress = RoundProgress { upto: position(upto)?, last_topic: TopicName::parse(&topic).ok()? };
        Some(Self { since: position(since)?, progress: Some(progress) })
    }
}

impl From<Cursor> for EventId {
    fn from(cursor: Cursor) -> Self {
        Self { cursor, backlog: None }
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let distance = |position: &Position| self.cursor.position.get().saturating_sub(position.get());

        write!(f, "{}", self.cursor)?;
        let Some(Backlog { since, progress }) = &self.backlog else { return Ok(()) };
        write!(f, ".{}", distance(since))?;
        let Some(RoundProgress { upto, last_topic }) = progress else { return Ok(()) };
        let topic = Base64Display::new(last_topic.as_str().as_bytes(), &BASE64_URL_SAFE_NO_PAD);
        write!(f, ".{}.{topic}", distance(upto))
    }
}

impl Serialize for EventId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::domain::Epoch;

    proptest! {
        #[test]
        fn an_event_id_can_be_parsed_from_its_text(mut positions: [u64; 3], topic in "\\PC{0,9}", has_backlog: bool) {
            positions.sort_unstable();
            let [since, upto, position] = positions.map(Position::new);
            let progress = TopicName::parse(&topic).ok().map(|last_topic| RoundProgress { upto, last_topic });
            let cursor = Cursor { epoch: Epoch::from_seed([7; 16]), position };
            let id = EventId { cursor, backlog: has_backlog.then_some(Backlog { since, progress }) };
            prop_assert_eq!(EventId::parse(&id.to_string()), Ok(id));
        }

        #[test]
        fn no_backlog_begins_after_its_cursor(text in "00000000-[0-9]{1,2}(\\.([0-9]{0,2}|[a-zA-Z+é-]{0,4})){1,4}") {
            if let Ok(EventId { cursor, backlog }) = EventId::parse(&text) {
                prop_assert!(backlog.is_some_and(|backlog| backlog.since <= cursor.position));
            }
        }
    }
}
