//! Mercure updates (published messages): as publishers send them, as they are stored, and as subscribers get them.

use std::borrow::Cow;
use std::fmt::Write;

use percent_encoding::percent_decode;
use serde::{Deserialize, Serialize};
use serde_json::value::to_raw_value;
use thiserror::Error;

use super::topic::{self, TEXT_BYTES_MAX};
use super::{ActiveSubscription, ProtocolVersion, Topic, event_id};
use crate::domain::{
    Cursor, EventType, EventTypeError, Headers, IdempotencyKey, JsonText, KeyScope, Message, NewMessage,
};

const TOPICS_MAX: usize = 1_000;

const ID_BYTES_MAX: usize = 1_024;

/// The SSE event type of the Mercure hub's own events.
const HUB_TYPE: &str = "mercure";

/// Why a form body is not a valid update.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum UpdateError {
    #[error("the form is not UTF-8")]
    Encoding,
    #[error("an update must have 1 to {TOPICS_MAX} `topic` fields")]
    TopicCount,
    #[error("a `topic` must have 1 to {TEXT_BYTES_MAX} bytes, and no control or format characters")]
    Topic,
    #[error("the `topic` is reserved: it is `*`, or at or below the path of the hub")]
    ReservedTopic,
    #[error(
        "an `id` must have at most {ID_BYTES_MAX} printable ASCII characters, no space at either end and no `#` at its \
         start, and must not be `earliest`"
    )]
    Id,
    #[error(transparent)]
    Type(#[from] EventTypeError),
    #[error("the `type` `{HUB_TYPE}` is reserved")]
    ReservedType,
    #[error("`retry` must be a number of milliseconds")]
    Retry,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Update {
    pub(crate) envelope: Envelope,
    kind: Option<EventType>,
    data: String,
}

/// The metadata of an update. Stored as message headers, so all values are strings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// The update's topics, separated by newlines.
    topics: Box<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    private: Option<Private>,
    /// The id set by the publisher.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<Box<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry: Option<Box<str>>,
    /// A hash of the publisher's permissions, or `None` if the publisher may publish to all topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) publisher: Option<KeyScope>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Private {
    On,
}

impl Envelope {
    /// Decodes only the envelope of a message, without parsing a published update's data.
    pub(crate) fn of(message: &Message) -> Option<Self> {
        serde_json::from_str(message.headers.as_str()).ok().or_else(|| Some(Update::of(message)?.envelope))
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = Topic<'_>> {
        self.topics.split('\n').map(Topic::new)
    }

    pub(super) fn is_private(&self) -> bool {
        self.private.is_some()
    }
}

impl Update {
    /// Parses `application/x-www-form-urlencoded`. Ignores unknown fields, and repeats of any field except `topic`.
    pub(crate) fn parse(form: &[u8]) -> Result<Self, UpdateError> {
        // The form parser would silently replace invalid UTF-8.
        percent_decode(form).decode_utf8().map_err(|_| UpdateError::Encoding)?;

        let mut topics = Vec::new();
        let mut data = None;
        let mut private = None;
        let mut id = None;
        let mut kind = None;
        let mut retry = None;
        for (name, value) in form_urlencoded::parse(form) {
            match &*name {
                "topic" if topics.len() == TOPICS_MAX => return Err(UpdateError::TopicCount),
                "topic" => topics.push(parse_topic(value)?),
                "data" => data = data.or(Some(value)),
                "private" => private = Some(value),
                _ if value.is_empty() => {}
                "id" => id = id.or(Some(value)),
                "type" => kind = kind.or(Some(value)),
                "retry" => retry = retry.or(Some(value)),
                _ => {}
            }
        }

        if topics.is_empty() {
            return Err(UpdateError::TopicCount);
        }
        if kind.as_deref() == Some(HUB_TYPE) {
            return Err(UpdateError::ReservedType);
        }

        let retry = retry.map(|retry| retry.parse::<u64>()).transpose().map_err(|_| UpdateError::Retry)?;
        let envelope = Envelope {
            topics: topics.join("\n").into(),
            private: private.map(|_| Private::On),
            id: id.as_deref().map(parse_id).transpose()?,
            retry: retry.filter(|retry| *retry > 0).map(|retry| retry.to_string().into()),
            publisher: None,
        };
        let kind = kind.as_deref().map(EventType::parse).transpose()?;
        Ok(Self { envelope, kind, data: data.unwrap_or_default().into_owned() })
    }

    /// The message to store. Its value is the data, as a JSON string.
    pub(crate) fn to_message(&self, key: IdempotencyKey, publisher: Option<KeyScope>) -> NewMessage {
        let value = JsonText::from_raw(&to_raw_value(&self.data).expect("a string")).expect("a string is not nested");
        let headers = |envelope: &Envelope| {
            Headers::from_raw(&to_raw_value(envelope).expect("only strings")).expect("all values are strings")
        };
        let mut message = NewMessage::new(value, headers(&self.envelope), self.kind.clone(), Some(key));

        // Add the `publisher` header only after `NewMessage::new` has computed the idempotency fingerprint. Older
        // releases don't set that header, and a retry must have the same fingerprint as a message that they stored.
        if publisher.is_some() {
            message.headers = headers(&Envelope { publisher, ..self.envelope.clone() });
        }
        message
    }

    /// Decodes a message of the hub's topic: a published update, or the record of a subscription that began or ended.
    pub(crate) fn of(message: &Message) -> Option<Self> {
        if let Some(active) = message.headers.presence_change() {
            return Some(Self::for_subscription(&ActiveSubscription::from_json(message.value.as_str())?, active));
        }

        let envelope = serde_json::from_str(message.headers.as_str()).ok()?;
        Some(Self { envelope, kind: message.kind.clone(), data: serde_json::from_str(message.value.as_str()).ok()? })
    }

    fn for_subscription(subscription: &ActiveSubscription, active: bool) -> Self {
        Self {
            envelope: Envelope {
                topics: subscription.id().into(),
                private: Some(Private::On),
                id: None,
                retry: None,
                publisher: None,
            },
            kind: match subscription.version() {
                ProtocolVersion::V0 => None,
                ProtocolVersion::V1 => EventType::parse(HUB_TYPE).ok(),
            },
            data: subscription.to_document(active, None),
        }
    }

    /// Returns the id that the publisher has set, or else an id derived from the `cursor` at which the update is
    /// stored.
    pub(crate) fn id(&self, cursor: Cursor) -> Cow<'_, str> {
        self.envelope.id.as_deref().map_or_else(|| event_id::format(cursor).into(), Cow::Borrowed)
    }

    /// Encodes the update as a Server-Sent Event.
    pub(crate) fn encode(&self, cursor: Cursor, out: &mut String) {
        // Writing to a `String` can't fail.
        let mut field = |name: &str, value: &str| _ = writeln!(out, "{name}: {value}");

        if let Some(kind) = &self.kind {
            field("event", kind.as_str());
        }
        if let Some(retry) = &self.envelope.retry {
            field("retry", retry);
        }
        field("id", &self.id(cursor));
        for line in self.data.split("\r\n").flat_map(|text| text.split(['\r', '\n'])) {
            field("data", line);
        }
        out.push('\n');
    }
}

fn parse_topic(text: Cow<'_, str>) -> Result<Cow<'_, str>, UpdateError> {
    if text.is_empty() || !topic::is_valid(&text) {
        return Err(UpdateError::Topic);
    }
    if text == "*" || Topic::new(&text).is_reserved() {
        return Err(UpdateError::ReservedTopic);
    }
    Ok(text)
}

/// Validates a publisher's id, which must survive the round trip through the `Last-Event-ID` header.
fn parse_id(text: &str) -> Result<Box<str>, UpdateError> {
    let fits_header =
        text.len() <= ID_BYTES_MAX && text.bytes().all(|byte| matches!(byte, b' '..=b'~')) && text.trim() == text;
    let is_reserved = text == event_id::EARLIEST || text.starts_with('#');
    if fits_header && !is_reserved { Ok(text.into()) } else { Err(UpdateError::Id) }
}
