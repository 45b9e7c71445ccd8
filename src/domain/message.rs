//! Messages, as published and as stored.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize, Serializer};
use sha2::{Digest, Sha256};
use thiserror::Error;

use super::{Cursor, Epoch, JsonError, JsonText, Part, Position, Seq, Timestamp, TopicName};

/// An SSE event name chosen by a publisher: 1 to 255 bytes without control characters, not `open` or `error`, and not
/// starting with `repl.`. It can't contain CR, LF or NUL, so it can't forge a field of the stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct EventType(Box<str>);

/// Why a text is not an [`EventType`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum EventTypeError {
    /// Empty or too long.
    #[error("a type must be 1 to {} bytes long", EventType::LEN_BYTES_MAX)]
    Length,
    /// The text contains a character of the Unicode category Cc.
    #[error("a type must not contain control characters")]
    ControlCharacter,
    /// The prefix `repl.` is reserved for the broker's own events.
    #[error("types that start with `repl.` are reserved")]
    Reserved,
    /// The type is `open` or `error`. An `EventSource` dispatches these events itself, so a page would mistake the
    /// message for a change of its connection's state.
    #[error("`open` and `error` are reserved: an EventSource dispatches these events itself")]
    OfEventSource,
}

impl EventType {
    pub(crate) const LEN_BYTES_MAX: usize = 255;

    /// # Errors
    /// See [`EventTypeError`].
    pub(crate) fn parse(text: &str) -> Result<Self, EventTypeError> {
        if text.is_empty() || text.len() > Self::LEN_BYTES_MAX {
            return Err(EventTypeError::Length);
        }
        if text.chars().any(char::is_control) {
            return Err(EventTypeError::ControlCharacter);
        }
        if text.starts_with("repl.") {
            return Err(EventTypeError::Reserved);
        }
        if matches!(text, "open" | "error") {
            return Err(EventTypeError::OfEventSource);
        }
        Ok(Self(text.into()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for EventType {
    type Error = EventTypeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text)
    }
}

impl From<EventType> for String {
    fn from(kind: EventType) -> Self {
        kind.0.into()
    }
}

/// The headers of a message: a JSON object whose values are strings, exactly as sent.
/// Most messages have none, and `None` stands for `{}` without an allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "JsonText")]
pub(crate) struct Headers(Option<JsonText>);

const EMPTY: &str = "{}";
const JOINED: &str = r#"{"presence":"joined"}"#;
const LEFT: &str = r#"{"presence":"left"}"#;

/// Why a JSON text is not [`Headers`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum HeadersError {
    #[error("headers must be an object whose values are strings")]
    NotStrings,
    #[error(transparent)]
    Json(#[from] JsonError),
}

impl Headers {
    /// The header of a final message that says why the topic ended before its writer had finished.
    const CUT: &str = "repl.end";

    /// The header that holds the subject of the publisher's token, on topics that identify senders.
    const SENDER: &str = "repl.sender";

    /// Whether the sender header is present. Its name is compared without regard to case.
    pub(crate) fn has_sender(&self) -> bool {
        self.to_map().keys().any(|name| name.eq_ignore_ascii_case(Self::SENDER))
    }

    /// Returns a copy in which the sender header is set to `subject`, or removed if `subject` is `None`.
    pub(crate) fn with_sender(&self, subject: Option<&str>) -> Self {
        let mut text = self.as_str().to_owned();
        if self.has_sender() {
            let mut others = self.to_map();
            others.retain(|name, _| !name.eq_ignore_ascii_case(Self::SENDER));
            text = serde_json::json!(others).to_string();
        }

        if let Some(subject) = subject {
            let comma = if text == EMPTY { "" } else { "," };
            text.insert_str(text.len() - 1, &format!(r#"{comma}"{}":{}"#, Self::SENDER, serde_json::json!(subject)));
        }
        Self::from(JsonText::parse(&text).expect("an object"))
    }

    fn to_map(&self) -> BTreeMap<String, String> {
        serde_json::from_str(self.as_str()).unwrap_or_default()
    }

    /// Returns the headers of a final message that ends its topic before the writer has finished.
    pub(crate) fn for_cut(reason: &str) -> Self {
        Self::from(JsonText::parse(&serde_json::json!({ Self::CUT: reason }).to_string()).expect("an object"))
    }

    /// Returns why the topic ended early, if these headers were created by [`Self::for_cut`].
    pub(crate) fn cut_reason(&self) -> Option<String> {
        self.to_map().remove(Self::CUT)
    }

    pub(crate) fn part(&self) -> Option<Part> {
        // Most messages are not parts of a larger event, so avoid parsing their headers.
        if !self.as_str().contains(Part::HEADER) {
            return None;
        }
        Part::parse(self.to_map().get(Part::HEADER)?)
    }

    /// The headers of the message that records a presence join or leave in the Mercure hub's topic.
    pub(crate) fn for_presence_change(is_present: bool) -> Self {
        Self::from(JsonText::parse(if is_present { JOINED } else { LEFT }).expect("an object"))
    }

    /// The inverse of [`Self::for_presence_change`]. `None` for other headers.
    pub(crate) fn presence_change(&self) -> Option<bool> {
        match self.as_str() {
            JOINED => Some(true),
            LEFT => Some(false),
            _ => None,
        }
    }

    /// # Errors
    /// Not an object, or one of its values is not a string.
    pub(crate) fn from_raw(value: &serde_json::value::RawValue) -> Result<Self, HeadersError> {
        serde_json::from_str::<BTreeMap<String, String>>(value.get()).map_err(|_| HeadersError::NotStrings)?;
        Ok(Self::from(JsonText::from_raw(value)?))
    }

    pub(crate) fn as_str(&self) -> &str {
        self.0.as_ref().map_or(EMPTY, JsonText::as_str)
    }
}

impl From<JsonText> for Headers {
    fn from(text: JsonText) -> Self {
        Self((text.as_str() != EMPTY).then_some(text))
    }
}

impl Serialize for Headers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// Sent by publishers so that a retry isn't stored twice: 1 to 255 bytes without control characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct IdempotencyKey(Box<str>);

/// The text is not an [`IdempotencyKey`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("an idempotency key must be 1 to {} bytes long, without control characters", IdempotencyKey::LEN_BYTES_MAX)]
pub(crate) struct IdempotencyKeyError;

impl IdempotencyKey {
    pub(crate) const LEN_BYTES_MAX: usize = 255;

    /// Longer keys are stored as a hash, which bounds the memory that each takes.
    const UNHASHED_BYTES_MAX: usize = 48;

    /// # Errors
    /// Empty, too long, or a control character.
    pub(crate) fn parse(text: &str) -> Result<Self, IdempotencyKeyError> {
        if text.is_empty() || text.len() > Self::LEN_BYTES_MAX || text.chars().any(char::is_control) {
            return Err(IdempotencyKeyError);
        }
        Ok(Self(text.into()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns a placeholder key and fingerprint that match no publish. The key is empty, which no client can send.
    pub(crate) fn unmatchable() -> (Self, Fingerprint) {
        (Self(Box::default()), Fingerprint([0; 16]))
    }

    /// Returns a hash of the scope and the key, to be stored instead of the key. Returns `None` for a short key without
    /// a scope, which is stored as it is.
    pub(crate) fn derived(&self, scope: Option<&KeyScope>) -> Option<Self> {
        if scope.is_none() && self.0.len() <= Self::UNHASHED_BYTES_MAX {
            return None;
        }
        Some(Self(hex_hash(&[scope.map_or("", KeyScope::as_str), self.as_str()], 16)))
    }
}

/// Separates the idempotency keys of publishers who write to one topic without trusting each other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct KeyScope(Box<str>);

impl KeyScope {
    /// The scope that all publishers with the same set of permissions share.
    pub(crate) fn of_rights<'a>(rights: impl Iterator<Item = &'a str>) -> Self {
        let mut rights: Vec<_> = rights.collect();
        rights.sort_unstable();
        rights.dedup();
        Self(hex_hash(&rights, 8))
    }

    pub(crate) fn of_subject(subject: &str) -> Self {
        Self(format!("sub:{subject}").into())
    }

    fn as_str(&self) -> &str {
        &self.0
    }
}

/// Returns the first `len_bytes` of the SHA-256 of the joined lines, in hexadecimal.
fn hex_hash(lines: &[&str], len_bytes: usize) -> Box<str> {
    HEXLOWER.encode(Sha256::digest(lines.join("\n")).split_at(len_bytes).0).into()
}

/// Shows whether two messages with the same idempotency key are equal: 128 bits of SHA-256 over their content. A
/// publisher that creates a collision only harms itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint([u8; 16]);

/// A message that is not stored yet.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "NewMessageFields")]
pub(crate) struct NewMessage {
    pub(crate) value: JsonText,
    /// The publisher's headers, or `{}` if there are none.
    pub(crate) headers: Headers,
    pub(crate) kind: Option<EventType>,
    /// Whether it is the final message, which closes its topic.
    pub(crate) end: bool,
    /// Deduplicates retries while the key is remembered. The node that receives the message computes the fingerprint,
    /// to keep work away from the single thread that applies entries.
    pub(crate) key: Option<(IdempotencyKey, Fingerprint)>,
}

impl NewMessage {
    /// Creates a message. If it has an idempotency key, also computes the fingerprint of its content.
    pub(crate) fn new(value: JsonText, headers: Headers, kind: Option<EventType>, key: Option<IdempotencyKey>) -> Self {
        let key = key.map(|key| {
            let fingerprint = Fingerprint::of(&value, &headers, kind.as_ref(), false);
            (key, fingerprint)
        });
        Self { value, headers, kind, end: false, key }
    }

    /// Marks this as the final message, which closes its topic.
    pub(crate) fn closing_topic(mut self) -> Self {
        self.end = true;
        if let Some((_, fingerprint)) = &mut self.key {
            *fingerprint = Fingerprint::of(&self.value, &self.headers, self.kind.as_ref(), true);
        }
        self
    }

    /// See [`Message::size_bytes`].
    pub(crate) fn size_bytes(&self) -> usize {
        size_bytes(&self.value, &self.headers, self.kind.as_ref())
    }
}

impl Fingerprint {
    pub(crate) const fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    fn of(value: &JsonText, headers: &Headers, kind: Option<&EventType>, end: bool) -> Self {
        let mut hash = Sha256::new();
        // None of the hashed fields contains a line feed, so a line feed separates them unambiguously.
        hash.update(kind.map_or("", EventType::as_str));
        hash.update("\n");
        hash.update(headers.as_str());
        hash.update("\n");
        hash.update(value.as_str());
        if end {
            hash.update("\nend");
        }

        let digest = hash.finalize();
        let mut fingerprint = [0; 16];
        fingerprint.iter_mut().zip(digest.iter()).for_each(|(to, from)| *to = *from);
        Self(fingerprint)
    }
}

/// The serialized form of a [`NewMessage`].
#[derive(Deserialize)]
struct NewMessageFields {
    value: JsonText,
    headers: Headers,
    kind: EventTypeAndEndOfTopic<EventType>,
    key: Option<(IdempotencyKey, Fingerprint)>,
}

impl From<NewMessageFields> for NewMessage {
    fn from(NewMessageFields { value, headers, kind, key }: NewMessageFields) -> Self {
        let (kind, end) = kind.into();
        Self { value, headers, kind, end, key }
    }
}

impl Serialize for NewMessage {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { value, headers, kind, end, key } = self;
        (value, headers, EventTypeAndEndOfTopic::new(kind.as_ref(), *end), key).serialize(serializer)
    }
}

/// The serialized form of a message's event type, and of whether it ends its topic. Format 6 has only an
/// `Option` of the type here, so the first two variants are encoded like an `Option`.
#[derive(Serialize, Deserialize)]
pub(crate) enum EventTypeAndEndOfTopic<T> {
    None,
    Some(T),
    FinalNone,
    FinalSome(T),
}

impl<T> EventTypeAndEndOfTopic<T> {
    pub(crate) fn new(kind: Option<T>, end: bool) -> Self {
        match (kind, end) {
            (None, false) => Self::None,
            (Some(kind), false) => Self::Some(kind),
            (None, true) => Self::FinalNone,
            (Some(kind), true) => Self::FinalSome(kind),
        }
    }
}

impl<T> From<EventTypeAndEndOfTopic<T>> for (Option<T>, bool) {
    fn from(both: EventTypeAndEndOfTopic<T>) -> Self {
        match both {
            EventTypeAndEndOfTopic::None => (None, false),
            EventTypeAndEndOfTopic::Some(kind) => (Some(kind), false),
            EventTypeAndEndOfTopic::FinalNone => (None, true),
            EventTypeAndEndOfTopic::FinalSome(kind) => (Some(kind), true),
        }
    }
}

fn size_bytes(value: &JsonText, headers: &Headers, kind: Option<&EventType>) -> usize {
    value.as_str().len() + headers.as_str().len() + kind.map_or(0, |kind| kind.as_str().len())
}

/// A stored message, the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) position: Position,
    pub(crate) topic: TopicName,
    pub(crate) seq: Seq,
    /// The leader's clock when the message was proposed. Never earlier than for the previous message.
    pub(crate) created_at: Timestamp,
    pub(crate) value: JsonText,
    /// The message's headers, or `{}` if there are none.
    pub(crate) headers: Headers,
    pub(crate) kind: Option<EventType>,
    /// Whether it is the final message, which closes its topic.
    pub(crate) end: bool,
}

impl Message {
    /// The bytes of value, headers and type, which count towards the topic's retention.
    pub(crate) fn size_bytes(&self) -> usize {
        size_bytes(&self.value, &self.headers, self.kind.as_ref())
    }

    /// Writes the message as one line of JSON, as in the API and in streams. `epoch` is the prefix of its id, which
    /// changes when the cluster is recovered or restored.
    pub(crate) fn write_json(&self, epoch: Epoch, out: &mut String) {
        let id = Cursor { epoch, position: self.position };
        let Self { topic, seq, created_at, value, headers, .. } = self;
        let _ = write!(out, r#"{{"id":"{id}","topic":"#);
        write_json_string(topic.as_str(), out);
        let _ = write!(out, r#","seq":{seq},"value":{},"headers":{}"#, value.as_str(), headers.as_str());
        let _ = write!(out, r#","createdAt":"{created_at}""#);

        if let Some(kind) = &self.kind {
            out.push_str(r#","type":"#);
            write_json_string(kind.as_str(), out);
        }
        if self.end {
            out.push_str(r#","end":true"#);
        }
        out.push('}');
    }
}

/// Writes a text without control characters as a JSON string.
fn write_json_string(text: &str, out: &mut String) {
    out.push('"');
    for character in text.chars() {
        if matches!(character, '"' | '\\') {
            out.push('\\');
        }
        out.push(character);
    }
    out.push('"');
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER.encode_write(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn message(topic: &str, kind: Option<&str>) -> Message {
        Message {
            position: Position::new(42),
            topic: TopicName::parse(topic).expect(topic),
            seq: Seq::new(7),
            created_at: Timestamp::from_millis(0),
            value: JsonText::parse("[1, 2]").expect("JSON"),
            headers: Headers::default(),
            kind: kind.map(|kind| EventType::parse(kind).expect(kind)),
            end: false,
        }
    }

    #[test]
    fn a_message_is_one_line_of_json() {
        let mut line = String::new();
        message("orders", Some("paid")).write_json(Epoch::from_seed([0; 16]), &mut line);
        assert_eq!(
            line,
            r#"{"id":"00000000-42","topic":"orders","seq":7,"value":[1,2],"headers":{},"createdAt":"1970-01-01T00:00:00.000Z","type":"paid"}"#
        );
    }

    proptest! {
        #[test]
        fn any_topic_name_round_trips_through_message_json(text in "\\PC{1,20}") {
            prop_assume!(TopicName::parse(&text).is_ok());
            let mut line = String::new();
            message(&text, EventType::parse(&text).is_ok().then_some(&text)).write_json(Epoch::from_seed([0; 16]), &mut line);
            let parsed: serde_json::Value = serde_json::from_str(&line).expect("JSON");
            prop_assert_eq!(parsed.get("topic").and_then(|topic| topic.as_str()), Some(text.as_str()));
        }
    }

    #[test]
    fn headers_are_an_object_of_strings() {
        let headers = |text: &str| {
            Headers::from_raw(&serde_json::from_str::<Box<serde_json::value::RawValue>>(text).expect("JSON"))
        };
        assert_eq!(headers(r#"{ "a": "b" }"#).expect("headers").as_str(), r#"{"a":"b"}"#);
        for text in ["[]", "null", r#"{"a":1}"#, r#"{"a":{}}"#] {
            assert_eq!(headers(text), Err(HeadersError::NotStrings), "{text}");
        }
    }

    #[test]
    fn an_event_type_cannot_inject_an_sse_field() {
        for text in ["", "a\nb", "a\rb", "a\0b", "repl.gap", "open", "error"] {
            assert!(EventType::parse(text).is_err(), "{text:?}");
        }
    }
}
