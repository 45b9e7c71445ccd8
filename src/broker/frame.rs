//! Encodes messages and control events as Server-Sent Events.
//!
//! The usual encoders break user payloads: they double CRLF, drop empty data, or panic on a line break in a type. Two
//! rules come from tests with eight clients: every event has an `id:` of its own, and only events are followed by a
//! blank line, since several clients would show an empty event.

use std::borrow::Cow;
use std::fmt::{Display, Write};
use std::time::Duration;

use serde::de::Visitor;
use serde::{Deserializer, Serialize};
use serde_json::value::RawValue;

use super::Cut;
use crate::domain::{Cursor, Epoch, EventId, MemberData, Message, Position, Timestamp, TopicName, UserId};
use crate::mercure::Update;
use crate::state::{PresentUser, Roster, RosterChange};

/// An empty SSE comment, which keeps proxies from closing a quiet stream. Clients ignore it.
pub(crate) const COMMENT: &str = ":\n";

/// The prefix of the SSE comment that replaces the last part of a multi-part event in a raw stream. The part's position
/// follows the prefix.
const LAST_PART_MARKER: &str = ": parts up to ";

/// How a stream encodes a message in its `data:` field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Encoding {
    /// The whole message, as JSON.
    Full,
    /// Only the message's value.
    Value,
    /// Like `Value`, but a JSON string is sent as plain text.
    Text,
    /// Like `Text`, but without control events. A problem such as a gap ends the stream with an error event (see
    /// [`Cut`]).
    Raw,
}

impl Encoding {
    pub(crate) const ALL: [Self; 4] = [Self::Full, Self::Value, Self::Text, Self::Raw];
}

/// A control event. A bare `EventSource` doesn't show it unless there is a listener for it, but remembers its id.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
pub(crate) enum Control<'a> {
    /// `repl.gap`: messages are missing between the requested cursor and the next message.
    Gap {
        #[serde(serialize_with = "as_text")]
        requested: Cursor,
        /// The position of the next message.
        #[serde(serialize_with = "as_text")]
        first_available: Cursor,
        reason: GapReason,
        /// The topics in which messages are missing.
        topics: &'a [TopicName],
    },
    /// `repl.ready`: the history has been sent, and the stream is live.
    Ready {
        /// Repeats the id of this event, for code that sees only its data.
        cursor: &'a EventId,
    },
    /// `repl.reset`: a stream of the latest values sends all topics. Those not sent before `repl.ready` have no value.
    Reset {},
    /// `repl.end`: the final message of a topic has been published.
    End { topic: &'a TopicName },
    /// `repl.cursor`: advances the client's cursor past messages of other topics.
    Cursor {
        /// Repeats the id of this event, for code that sees only its data.
        #[serde(serialize_with = "as_text")]
        cursor: Cursor,
    },
    /// `repl.topic`: a topic was deleted.
    Topic {
        topic: &'a TopicName,
        /// This field is always `true`.
        deleted: bool,
    },
    /// `repl.presence`: the full list of users present in a topic.
    Roster {
        topic: &'a TopicName,
        /// Changes up to this version are included.
        version: u64,
        members: Vec<MemberBody<'a>>,
    },
    /// `repl.presence`: a change to the list of users present in a topic.
    Presence {
        topic: &'a TopicName,
        /// The version of the member list, which increases with every change.
        version: u64,
        joined: Vec<MemberBody<'a>>,
        /// Members whose data has changed.
        updated: Vec<MemberBody<'a>>,
        left: &'a [UserId],
    },
    /// `repl.presence`: whether a user that the stream follows is online.
    Status {
        user: &'a UserId,
        /// The version of the user's status, which increases with every change.
        version: u64,
        online: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        since: Option<String>,
    },
    /// `repl.auth`: the permission to read the stream has ended, and so does the stream.
    Auth { reason: AuthReason },
    /// `repl.move`: the client should reconnect to one of `nodes`. If the list is empty, it may use any node, including
    /// this one.
    Move {
        /// Client URLs of nodes to continue at.
        nodes: &'a [String],
        /// The stream is closed within this time.
        within_ms: u64,
    },
}

/// A member of a topic, as others see them.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct MemberBody<'a> {
    id: &'a UserId,
    /// When the member joined, in RFC 3339 format with milliseconds.
    since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
}

impl<'a> From<&'a PresentUser> for MemberBody<'a> {
    fn from(PresentUser { user, since, data }: &'a PresentUser) -> Self {
        Self { id: user, since: since.to_string(), data: data.as_ref().map(MemberData::as_raw) }
    }
}

/// Why messages are missing from a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum GapReason {
    /// The topic no longer retains the messages.
    Retention,
    /// The cursor belongs to another epoch, that is, a different cluster history.
    Epoch,
    /// The client read too slowly, and the topic no longer retains the messages.
    Overrun,
    /// The messages were deleted with their topic. A new topic with the same name may exist.
    Recreated,
}

/// Why the permission to read a stream has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AuthReason {
    /// The token has expired.
    Expired,
    Revoked,
}

impl<'a> Control<'a> {
    /// Builds the `repl.presence` event that lists all members of a topic.
    pub(crate) fn roster(topic: &'a TopicName, roster: &'a Roster) -> Self {
        Self::Roster { topic, version: roster.version, members: roster.members.iter().map(Into::into).collect() }
    }

    /// Builds the `repl.presence` event that says which members have joined a topic, left it, or changed their data.
    pub(crate) fn presence(topic: &'a TopicName, version: u64, change: &'a RosterChange) -> Self {
        let bodies = |members: &'a [PresentUser]| members.iter().map(Into::into).collect();
        let RosterChange { joined, updated, left } = change;
        Self::Presence { topic, version, joined: bodies(joined), updated: bodies(updated), left }
    }

    /// Builds the `repl.presence` event that says whether a user is online, and since when.
    pub(crate) fn status(user: &'a UserId, version: u64, since: Option<Timestamp>) -> Self {
        Self::Status { user, version, online: since.is_some(), since: since.map(|since| since.to_string()) }
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Gap { .. } => "repl.gap",
            Self::Ready { .. } => "repl.ready",
            Self::Reset {} => "repl.reset",
            Self::End { .. } => "repl.end",
            Self::Cursor { .. } => "repl.cursor",
            Self::Topic { .. } => "repl.topic",
            Self::Roster { .. } | Self::Presence { .. } | Self::Status { .. } => "repl.presence",
            Self::Auth { .. } => "repl.auth",
            Self::Move { .. } => "repl.move",
        }
    }
}

/// Appends a message to `out` as SSE text in the given encoding, which updates of the Mercure hub ignore.
pub(crate) fn message(message: &Message, epoch: Epoch, encoding: Encoding, out: &mut String) {
    let id = Cursor { epoch, position: message.position };
    if !message.topic.is_hub() {
        message_with_id(message, epoch, encoding, id, out);
    } else if let Some(update) = Update::of(message) {
        update.encode(id, out);
    }
}

/// Like [`message`], for an event whose id need not be the message's cursor.
pub(crate) fn message_with_id(message: &Message, epoch: Epoch, encoding: Encoding, id: impl Display, out: &mut String) {
    let value = message.value.as_str();

    if encoding == Encoding::Raw {
        if message.end
            && let Some(reason) = message.headers.cut_reason()
        {
            let cause = if value == "null" { None } else { Some(unquoted(value).into_owned()) };
            return Cut::Ended { reason, cause }.encode(out);
        }

        // The parts of a large event become comments. The stream reassembles the event when it sees the last part's
        // marker.
        if let Some(part) = message.headers.part() {
            if part.is_last() {
                out.push_str(&format!("{LAST_PART_MARKER}{}\n", message.position.get()));
            } else {
                out.push_str(COMMENT);
            }
            return;
        }
    }

    let is_text = matches!(encoding, Encoding::Text | Encoding::Raw);
    if is_text && message.end && value == "null" {
        // This message only marks the end of its topic. Pages would display the word "null", and SDKs would fail on it.
        out.push_str(COMMENT);
    } else {
        if let Some(kind) = &message.kind {
            write_field(out, "event", format_args!("{}", kind.as_str()));
        }
        write_field(out, "id", format_args!("{id}"));
        match encoding {
            Encoding::Full => json_line(out, |out| message.write_json(epoch, out)),
            _ if is_text && value.starts_with('"') => {
                let text = unquoted(value).replace("\r\n", "\n");
                for text in text.split(['\r', '\n']) {
                    write_field(out, "data", format_args!("{text}"));
                }
            }
            Encoding::Value | Encoding::Text | Encoding::Raw => json_line(out, |out| out.push_str(value)),
        }
        out.push('\n');
    }

    if message.end && matches!(encoding, Encoding::Value | Encoding::Text) {
        control(&Control::End { topic: &message.topic }, id, out);
    }
}

/// Finds the first [`LAST_PART_MARKER`] in the events of a raw stream. Returns the position that the marker names, and
/// the offset at which its line ends.
pub(crate) fn find_last_part_marker(events: &[u8]) -> Option<(Position, usize)> {
    let mut end = 0;
    events.split_inclusive(|byte| *byte == b'\n').find_map(|line| {
        end += line.len();
        let position =
            std::str::from_utf8(line.strip_prefix(LAST_PART_MARKER.as_bytes())?).ok()?.trim_end().parse().ok()?;
        Some((Position::new(position), end))
    })
}

/// Encodes a control event. A client that reconnects after it resumes from `id`.
pub(crate) fn control(control: &Control<'_>, id: impl Display, out: &mut String) {
    event(control.name(), control, id, out);
}

/// Encodes a [`Control::Gap`] with the field `lastMissed`, which has a cursor for each of its topics.
pub(crate) fn detailed_gap(
    gap: &Control<'_>,
    last_missed: impl Iterator<Item = Position>,
    id: Cursor,
    out: &mut String,
) {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct DetailedGap<'a> {
        #[serde(flatten)]
        gap: &'a Control<'a>,
        last_missed: Vec<String>,
    }

    let last_missed = last_missed.map(|position| Cursor { position, ..id }.to_string()).collect();
    event(gap.name(), &DetailedGap { gap, last_missed }, id, out);
}

/// Encodes a control event with any name and data. It serves the events and fields that the public [`Control`] enum
/// lacks.
pub(crate) fn event(name: &str, data: &impl Serialize, id: impl Display, out: &mut String) {
    event_head(name, id, out);
    event_data(data, out);
}

/// Encodes the `event:` and `id:` lines of an [`event`]. Unlike the data, the id differs between streams.
pub(crate) fn event_head(name: &str, id: impl Display, out: &mut String) {
    write_field(out, "event", format_args!("{name}"));
    write_field(out, "id", format_args!("{id}"));
}

/// Encodes the `data:` line of an [`event`], and the blank line that ends the event.
pub(crate) fn event_data(data: &impl Serialize, out: &mut String) {
    let data = serde_json::to_string(data).expect("texts and numbers always have a JSON form");
    json_line(out, |out| out.push_str(&data));
    out.push('\n');
}

/// Encodes how long a client waits before it reconnects. An event or a comment must follow.
pub(crate) fn retry(wait: Duration, out: &mut String) {
    write_field(out, "retry", format_args!("{}", wait.as_millis()));
}

/// A `data:` line of compact JSON. Some readers also split lines at U+0085, U+2028 and U+2029, so these are escaped.
pub(super) fn json_line(out: &mut String, write: impl FnOnce(&mut String)) {
    const LINE_BREAKS: [char; 3] = ['\u{85}', '\u{2028}', '\u{2029}'];

    out.push_str("data: ");
    let start = out.len();
    write(out);

    if out.get(start..).is_some_and(|json| !json.is_ascii() && LINE_BREAKS.iter().any(|one| json.contains(*one))) {
        let escape = |json: String, one: char| json.replace(one, &format!("\\u{:04x}", u32::from(one)));
        let escaped = LINE_BREAKS.into_iter().fold(out.split_off(start), escape);
        out.push_str(&escaped);
    }
    out.push('\n');
}

/// Decodes a JSON string, and replaces each unpaired surrogate with U+FFFD. Any other JSON value is returned unchanged.
pub(crate) fn unquoted(json: &str) -> Cow<'_, str> {
    struct LossyStringVisitor;

    impl Visitor<'_> for LossyStringVisitor {
        type Value = String;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a string")
        }

        /// The bytes are WTF-8, in which an unpaired surrogate is three bytes that are invalid in UTF-8 and begin with
        /// `0xED`.
        fn visit_bytes<E>(self, bytes: &[u8]) -> Result<String, E> {
            let parts = bytes
                .utf8_chunks()
                .flat_map(|part| [part.valid(), if part.invalid() == [0xED] { "\u{fffd}" } else { "" }]);
            Ok(parts.collect())
        }
    }

    serde_json::Deserializer::from_str(json).deserialize_bytes(LossyStringVisitor).map_or(json.into(), Cow::Owned)
}

fn write_field(out: &mut String, field: &str, value: std::fmt::Arguments<'_>) {
    // Writing to a `String` can't fail.
    let _ = writeln!(out, "{field}: {value}");
}

fn as_text<S: serde::Serializer>(cursor: &Cursor, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(cursor)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::domain::{EventType, Headers, JsonText, Position, Seq, Timestamp};

    /// An event as a client sees it.
    #[derive(Debug, Default, PartialEq)]
    struct ParsedEvent {
        kind: String,
        id: String,
        data: String,
    }

    /// The algorithm of the HTML standard, section 9.2.6, step by step. It also panics on what several clients show as
    /// an event although the standard doesn't: a blank line after a block without data.
    fn parse(stream: &str) -> Vec<ParsedEvent> {
        let stream = stream.strip_prefix('\u{feff}').unwrap_or(stream);
        let (mut seen, mut event, mut last_id, mut data) = (Vec::new(), String::new(), String::new(), None::<String>);
        // The three kinds of line ends are normalised first. What follows the last one is never dispatched.
        let lines = stream.replace("\r\n", "\n").replace('\r', "\n");
        for line in lines.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            if line.is_empty() {
                let data =
                    data.take().expect("a blank line ends a block with data, or some clients show an empty event");
                let kind = if event.is_empty() { "message".to_owned() } else { std::mem::take(&mut event) };
                let data = data.strip_suffix('\n').unwrap_or(&data).to_owned();
                seen.push(ParsedEvent { kind, id: last_id.clone(), data });
                continue;
            }
            let (field, value) = line.split_once(':').unwrap_or((line, ""));
            let value = value.strip_prefix(' ').unwrap_or(value);
            match field {
                "event" => value.clone_into(&mut event),
                "data" => {
                    let data = data.get_or_insert_default();
                    data.push_str(value);
                    data.push('\n');
                }
                "id" if !value.contains('\0') => value.clone_into(&mut last_id),
                "retry" => assert!(value.bytes().all(|byte| byte.is_ascii_digit())),
                other => assert_eq!(other, "", "only comments have no known field"),
            }
        }
        assert_eq!((event, data), (String::new(), None), "a stream ends between events");
        seen
    }

    fn epoch() -> Epoch {
        Epoch::from_seed([3; 16])
    }

    fn at(position: u64) -> Cursor {
        Cursor { epoch: epoch(), position: Position::new(position) }
    }

    fn json() -> impl Strategy<Value = JsonText> {
        let leaf = prop_oneof![
            Just(serde_json::Value::Null),
            any::<i64>().prop_map(Into::into),
            any::<String>().prop_map(Into::into),
            Just("\r\n\n\rdata: x\n\nid: 9\n\u{2028}\u{85}\u{feff}\0".into()),
        ];
        let tree = leaf.prop_recursive(3, 12, 3, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(serde_json::Value::from),
                prop::collection::btree_map(any::<String>(), inner, 0..3)
                    .prop_map(|map| serde_json::Value::Object(map.into_iter().collect())),
            ]
        });
        (tree, any::<bool>()).prop_map(|(value, pretty)| {
            let text = if pretty { format!("\r\n {value:#}\n") } else { value.to_string() };
            JsonText::parse(&text).expect("JSON")
        })
    }

    prop_compose! {
        fn any_message()(
            topic in "\\PC{1,40}".prop_filter_map("legal", |text| TopicName::parse(&text).ok()),
            kind in prop::option::of("[ :\u{feff}\u{2028}]?\\PC{1,40}".prop_filter_map("legal", |text| EventType::parse(&text).ok())),
            value in json(),
            position: u64,
        ) -> Message {
            Message {
                position: Position::new(position),
                topic,
                seq: Seq::new(7),
                created_at: Timestamp::from_millis(0),
                value,
                headers: Headers::default(),
                kind,
                end: false,
            }
        }
    }

    proptest! {
        #[test]
        fn every_message_is_read_back_as_exactly_one_event(
            messages in prop::collection::vec((any_message(), any::<bool>()), 1..4),
        ) {
            let mut stream = String::from(COMMENT);
            retry(Duration::from_millis(1_500), &mut stream);
            let mut expected = Vec::new();
            for (sent, full) in messages {
                message(&sent, epoch(), if full { Encoding::Full } else { Encoding::Value }, &mut stream);
                stream.push_str(COMMENT);
                let mut json = String::new();
                sent.write_json(epoch(), &mut json);
                expected.push(ParsedEvent {
                    kind: sent.kind.as_ref().map_or("message", EventType::as_str).to_owned(),
                    id: at(sent.position.get()).to_string(),
                    data: escaped(if full { &json } else { sent.value.as_str() }),
                });
            }
            prop_assert_eq!(parse(&stream), expected);
        }

        #[test]
        fn a_text_payload_is_one_sse_event_even_if_it_contains_newlines_or_sse_fields(
            sent in any_message(),
            text in "(\\PC|[\r\n\0 :]|\r\n|data: |id: 9|event: error|retry: 1){0,12}",
            is_raw: bool,
        ) {
            let sent = Message { value: JsonText::parse(&serde_json::json!(text).to_string()).expect("JSON"), ..sent };
            let mut stream = String::new();
            message(&sent, epoch(), if is_raw { Encoding::Raw } else { Encoding::Text }, &mut stream);
            let kind = sent.kind.as_ref().map_or("message", EventType::as_str).to_owned();
            let data = text.replace("\r\n", "\n").replace('\r', "\n");
            prop_assert_eq!(parse(&stream), [ParsedEvent { kind, id: at(sent.position.get()).to_string(), data }]);
            prop_assert_eq!(Cut::error_event_end_offset(stream.as_bytes()), None);
        }
    }

    fn escaped(json: &str) -> String {
        json.replace('\u{85}', "\\u0085").replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029")
    }

    #[test]
    fn half_of_a_surrogate_pair_becomes_a_replacement_character() {
        assert_eq!(unquoted(r#""a\ud83d b\ude00\ud83d\ude00 한""#), "a\u{fffd} b\u{fffd}😀 한");
    }

    #[test]
    fn the_preamble_and_comments_are_not_events() {
        let mut stream = String::from(COMMENT);
        retry(Duration::from_millis(250), &mut stream);
        stream.push_str(COMMENT);
        assert_eq!(stream, ":\nretry: 250\n:\n");
        assert_eq!(parse(&stream), []);
    }

    #[test]
    fn control_events_have_a_name_an_id_and_one_line_of_json() {
        let topics = ["a\"b", "c:\\d"].map(|name| TopicName::parse(name).expect(name));
        let id = EventId::from(at(8));
        let cases = [
            (
                Control::Gap { requested: at(3), first_available: at(9), reason: GapReason::Overrun, topics: &topics },
                "repl.gap",
                r#"{"requested":"EPOCH-3","firstAvailable":"EPOCH-9","reason":"overrun","topics":["a\"b","c:\\d"]}"#,
            ),
            (Control::Ready { cursor: &id }, "repl.ready", r#"{"cursor":"EPOCH-8"}"#),
            (Control::Reset {}, "repl.reset", "{}"),
            (Control::End { topic: &topics[0] }, "repl.end", r#"{"topic":"a\"b"}"#),
            (Control::Cursor { cursor: at(8) }, "repl.cursor", r#"{"cursor":"EPOCH-8"}"#),
            (Control::Topic { topic: &topics[0], deleted: true }, "repl.topic", r#"{"topic":"a\"b","deleted":true}"#),
            (
                Control::Move { nodes: &["http://127.0.0.1:7375".to_owned()], within_ms: 5_000 },
                "repl.move",
                r#"{"nodes":["http://127.0.0.1:7375"],"withinMs":5000}"#,
            ),
        ];
        for (event, kind, data) in cases {
            let mut stream = String::new();
            control(&event, at(8), &mut stream);
            let data = data.replace("EPOCH", epoch().as_str());
            assert_eq!(parse(&stream), [ParsedEvent { kind: kind.to_owned(), id: at(8).to_string(), data }]);
        }
    }
}
