//! Validates a row of the table, and converts it to a message.

use serde_json::value::RawValue;
use thiserror::Error;
use uuid::Uuid;

use super::Options;
use crate::domain::{
    EventType, EventTypeError, Headers, HeadersError, IdempotencyKey, JsonError, JsonText, NewMessage, TopicName,
    TopicNameError,
};
use crate::node::Node;
use crate::state::{ItemRefusal, OutboxRow};

/// The columns of a row that make its message.
pub(super) struct Content<'a> {
    /// The total size of the columns. If it exceeds the limit, the value, the type and the headers are not fetched.
    pub(super) bytes: u64,
    pub(super) topic: &'a str,
    pub(super) value: &'a str,
    pub(super) kind: Option<&'a str>,
    pub(super) headers: Option<&'a str>,
    pub(super) end: bool,
    /// Whether the table has refused rows with the same topic. Only computed if `end` is set.
    pub(super) has_refused_rows: bool,
}

/// Why a row is refused: the text for its column `refused`. It starts with the code that the HTTP API has for that problem.
#[derive(Debug, Error)]
pub(super) enum Reason {
    #[error("invalid-topic-name: {0}")]
    Topic(#[from] TopicNameError),
    #[error("invalid-body: {0}")]
    Kind(#[from] EventTypeError),
    #[error("invalid-body: the value is {0}")]
    Value(#[from] JsonError),
    #[error("invalid-body: {0}")]
    Headers(#[from] HeadersError),
    #[error("invalid-body: on this topic only the broker sets the header `repl.sender`")]
    Sender,
    #[error("forbidden: the topic matches no pattern of --outbox-publish")]
    Forbidden,
    #[error("too-large: the row has {bytes} bytes, and --message-bytes-max is {bytes_max}")]
    TooLarge { bytes: u64, bytes_max: u64 },
    #[error("too-large: the topic keeps at most {bytes_max} bytes")]
    TooLargeForTopic { bytes_max: u64 },
    #[error("topic-not-found: the topic doesn't exist, and a publish doesn't create it")]
    TopicNotFound,
    #[error("topic-ended: the topic has had its last message")]
    TopicEnded,
    #[error("topics-full: the cluster has as many topics as --max-topics allows")]
    TopicsFull,
    #[error("key-reused: another message of the topic has this key")]
    KeyReused,
    #[error("incomplete: another row of the topic is refused; reset or delete that one, and reset this one")]
    Incomplete,
}

impl From<&ItemRefusal> for Reason {
    fn from(refusal: &ItemRefusal) -> Self {
        match *refusal {
            ItemRefusal::TopicNotFound => Self::TopicNotFound,
            ItemRefusal::TopicEnded => Self::TopicEnded,
            ItemRefusal::TopicsFull => Self::TopicsFull,
            ItemRefusal::KeyReused => Self::KeyReused,
            ItemRefusal::TooLarge { bytes_max } => Self::TooLargeForTopic { bytes_max },
        }
    }
}

impl Content<'_> {
    /// Converts the row to a message, with the same checks as a publish over HTTP. `is_incomplete` says whether another
    /// row of the topic was refused, in which case this row may not end the topic.
    pub(super) fn message(
        &self,
        row: OutboxRow,
        is_incomplete: bool,
        node: &Node,
        options: &Options,
    ) -> Result<(TopicName, NewMessage), Reason> {
        if self.bytes > options.message_bytes_max {
            return Err(Reason::TooLarge { bytes: self.bytes, bytes_max: options.message_bytes_max });
        }

        let topic = TopicName::parse(self.topic)?;
        if !options.publish.iter().any(|pattern| pattern.matches(&topic)) {
            return Err(Reason::Forbidden);
        }

        // Some ORMs write JSON's null instead of SQL's.
        let headers = serde_json::from_str::<Option<&RawValue>>(self.headers.unwrap_or("null"));
        let headers = headers.map_err(|_| HeadersError::NotStrings)?.map(Headers::from_raw).transpose()?;
        if headers.as_ref().is_some_and(Headers::has_sender) && node.stamps_sender(&topic) {
            return Err(Reason::Sender);
        }

        let key = IdempotencyKey::parse(&Uuid::from_u128(row.key).to_string()).expect("a UUID is a key");
        let kind = self.kind.map(EventType::parse).transpose()?;
        let message = NewMessage::new(JsonText::parse(self.value)?, headers.unwrap_or_default(), kind, Some(key));
        if self.end && is_incomplete {
            return Err(Reason::Incomplete);
        }
        Ok((topic, if self.end { message.closing_topic() } else { message }))
    }
}
