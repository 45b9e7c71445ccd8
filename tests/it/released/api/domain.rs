//! `repl::domain` as released in 64f7c26. This file never changes: see [`super`].

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::num::{NonZeroU64, NonZeroU128};
use std::time::Duration;

use repl::domain::{
    Bearer, ClockOffset, Cursor, CursorError, Epoch, EventType, EventTypeError, Expiry, Fingerprint, Headers,
    HeadersError, IdempotencyKey, IdempotencyKeyError, JsonError, JsonText, LogIndex, MemberData, MemberDataError,
    Message, NewMessage, NodeId, Pattern, PatternError, Position, Retention, RetentionChange, RevocationTarget,
    Revoked, Selection, Seq, SettingsChange, SpanId, TicketId, Timestamp, TimestampError, TokenIdentity, TopicChange,
    TopicName, TopicNameError, TopicPolicy, TopicSettings, TraceContext, TraceId, UserId, UserIdError, json_error,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

const _: fn(&serde_json::Error) -> String = json_error;

implements! { ClockOffset: Send + Sync + Debug + Display + Copy + Eq }
const _: Duration = ClockOffset::TOLERANCE;
const _: fn(Timestamp, Timestamp) -> ClockOffset = ClockOffset::between;
const _: fn(i64) -> ClockOffset = ClockOffset::from_millis;
const _: fn(ClockOffset) -> i64 = ClockOffset::as_millis;
const _: fn(ClockOffset) -> bool = ClockOffset::is_large;

fields! { Cursor { epoch: Epoch, position: Position } }
implements! { Cursor: Send + Sync + Debug + Display + Copy + Eq + Hash }
const _: Cursor = Cursor::UNKNOWN;
const _: fn(&str) -> Result<Cursor, CursorError> = Cursor::parse;

const _: CursorError = CursorError;
implements! { CursorError: Send + Sync + Error + Clone + Eq }

implements! { Epoch: Send + Sync + Debug + Display + Copy + Eq + Hash + Serialize + DeserializeOwned }
const _: usize = Epoch::LEN;
const _: fn([u8; 16]) -> Epoch = Epoch::from_seed;
const _: fn(&Epoch) -> &str = Epoch::as_str;

implements! { EventType:
    Send + Sync + Debug + Clone + Eq + Serialize + DeserializeOwned + TryFrom<String, Error = EventTypeError>
}
implements! { String: From<EventType> }
const _: usize = EventType::LEN_BYTES_MAX;
const _: fn(&str) -> Result<EventType, EventTypeError> = EventType::parse;
const _: fn(&EventType) -> &str = EventType::as_str;

variants! { EventTypeError { Length, ControlCharacter, Reserved, OfEventSource } }
implements! { EventTypeError: Send + Sync + Error + Clone + Eq }

variants! { Expiry { Never, AfterSeconds(u64) } }
implements! { Expiry: Send + Sync + Debug + Copy + Default + Eq + Serialize + DeserializeOwned }

implements! { Fingerprint: Send + Sync + Debug + Display + Copy + Eq + Serialize + DeserializeOwned }
const fn fingerprint_as_bytes(it: &Fingerprint) -> &[u8] {
    Fingerprint::as_bytes(it)
}

implements! { Headers: Send + Sync + Debug + Clone + Default + Eq + Serialize + DeserializeOwned }
const _: fn(&RawValue) -> Result<Headers, HeadersError> = Headers::from_raw;
const _: fn(&Headers) -> &str = Headers::as_str;

variants! { HeadersError { NotStrings, Json(JsonError) } }
implements! { HeadersError: Send + Sync + Error + Clone + Eq + From<JsonError> }

implements! { IdempotencyKey: Send + Sync + Debug + Clone + Ord + Hash + Serialize + DeserializeOwned }
const _: usize = IdempotencyKey::LEN_BYTES_MAX;
const _: fn(&str) -> Result<IdempotencyKey, IdempotencyKeyError> = IdempotencyKey::parse;
const _: fn(&IdempotencyKey) -> &str = IdempotencyKey::as_str;

const _: IdempotencyKeyError = IdempotencyKeyError;
implements! { IdempotencyKeyError: Send + Sync + Error + Clone + Eq }

variants! { JsonError { Syntax(String), TooDeep } }
implements! { JsonError: Send + Sync + Error + Clone + Eq }

implements! { JsonText: Send + Sync + Debug + Clone + Eq + Serialize + DeserializeOwned }
const _: usize = JsonText::DEPTH_MAX;
const _: fn(&str) -> Result<JsonText, JsonError> = JsonText::parse;
const _: fn(&RawValue) -> Result<JsonText, JsonError> = JsonText::from_raw;
const _: fn(&JsonText) -> &str = JsonText::as_str;

implements! { LogIndex:
    Send + Sync + Debug + Display + Copy + Default + Ord + Hash + Serialize + DeserializeOwned + From<u64>
}
const fn log_index_new(value: u64) -> LogIndex {
    LogIndex::new(value)
}
const fn log_index_get(it: LogIndex) -> u64 {
    LogIndex::get(it)
}
const fn log_index_next(it: LogIndex) -> LogIndex {
    LogIndex::next(it)
}

implements! { MemberData: Send + Sync + Debug + Clone + Eq + Serialize + DeserializeOwned }
const _: usize = MemberData::LEN_BYTES_MAX;
const _: fn(JsonText) -> Result<MemberData, MemberDataError> = MemberData::new;
const _: fn(&MemberData) -> &RawValue = MemberData::as_raw;
const _: fn(&MemberData) -> &str = MemberData::as_str;

const _: MemberDataError = MemberDataError;
implements! { MemberDataError: Send + Sync + Error + Copy + Eq }

fields! { Message {
    position: Position, topic: TopicName, seq: Seq, created_at: Timestamp, value: JsonText, headers: Headers,
    kind: Option<EventType>, end: bool,
} }
implements! { Message: Send + Sync + Debug + Clone + Eq }
const _: fn(&Message) -> usize = Message::size_bytes;
const _: fn(&Message, Epoch, &mut String) = Message::write_json;

fields! { NewMessage {
    value: JsonText, headers: Headers, kind: Option<EventType>, end: bool, key: Option<(IdempotencyKey, Fingerprint)>,
} }
implements! { NewMessage: Send + Sync + Debug + Clone + Eq + Serialize + DeserializeOwned }
const _: fn(JsonText, Headers, Option<EventType>, Option<IdempotencyKey>) -> NewMessage = NewMessage::new;
const _: fn(NewMessage) -> NewMessage = NewMessage::closing_topic;
const _: fn(&NewMessage) -> usize = NewMessage::size_bytes;

implements! { NodeId:
    Send + Sync + Debug + Display + Copy + Default + Ord + Hash + Serialize + DeserializeOwned + From<u64>
}
const fn node_id_new(value: u64) -> NodeId {
    NodeId::new(value)
}
const fn node_id_get(it: NodeId) -> u64 {
    NodeId::get(it)
}
const fn node_id_next(it: NodeId) -> NodeId {
    NodeId::next(it)
}

implements! { Pattern:
    Send + Sync + Debug + Display + Clone + Ord + Hash + Serialize + DeserializeOwned +
    TryFrom<String, Error = PatternError>
}
implements! { String: From<Pattern> }
const _: fn(&str) -> Result<Pattern, PatternError> = Pattern::parse;
const _: fn(&Pattern) -> &str = Pattern::as_str;
const _: fn(&Pattern, &TopicName) -> bool = Pattern::matches;
const _: fn(&Pattern, &UserId) -> bool = Pattern::matches_user;
const _: fn(&Pattern, &Pattern) -> Option<Pattern> = Pattern::intersection;

variants! { PatternError { RestNotLast, PartOfLevel, Name(TopicNameError) } }
implements! { PatternError: Send + Sync + Error + Clone + Eq }

implements! { Position:
    Send + Sync + Debug + Display + Copy + Default + Ord + Hash + Serialize + DeserializeOwned + From<u64>
}
const _: Position = Position::ZERO;
const fn position_new(value: u64) -> Position {
    Position::new(value)
}
const fn position_get(it: Position) -> u64 {
    Position::get(it)
}
const fn position_next(it: Position) -> Position {
    Position::next(it)
}

fields! { Retention { max_messages: u64, max_bytes: u64, max_age_seconds: u64 } }
implements! { Retention: Send + Sync + Debug + Copy + Default + Eq + Serialize + DeserializeOwned }
const _: fn(Retention, usize) -> bool = Retention::can_hold;

fields! { RetentionChange { max_messages: Option<u64>, max_bytes: Option<u64>, max_age_seconds: Option<u64> } }
implements! { RetentionChange: Send + Sync + Debug + Copy + Default + Eq + Serialize + DeserializeOwned }
const _: fn(RetentionChange, Retention) -> Retention = RetentionChange::applied_to;

variants! { RevocationTarget { Token(String), Subject(String), Ticket(TicketId) } }
implements! { RevocationTarget: Send + Sync + Debug + Clone + Ord + Serialize + DeserializeOwned }

fields! { Selection { topics: BTreeSet<TopicName>, patterns: BTreeSet<Pattern> } }
implements! { Selection: Send + Sync + Debug + Clone + Default + Eq }
const _: fn(TopicName) -> Selection = Selection::topic;
const _: fn(&Selection, &TopicName) -> bool = Selection::contains;
const _: fn(&Selection) -> bool = Selection::is_empty;

implements! { Seq:
    Send + Sync + Debug + Display + Copy + Default + Ord + Hash + Serialize + DeserializeOwned + From<u64>
}
const fn seq_new(value: u64) -> Seq {
    Seq::new(value)
}
const fn seq_get(it: Seq) -> u64 {
    Seq::get(it)
}
const fn seq_next(it: Seq) -> Seq {
    Seq::next(it)
}

fields! { SettingsChange { retention: RetentionChange, presence: Option<bool> } }
implements! { SettingsChange:
    Send + Sync + Debug + Copy + Default + Eq + Serialize + DeserializeOwned + From<RetentionChange>
}
const _: fn(SettingsChange, TopicSettings) -> TopicSettings = SettingsChange::applied_to;

implements! { SpanId: Send + Sync + Debug + Display + Copy + Eq + Hash + Serialize + DeserializeOwned }
const fn span_id_new(number: NonZeroU64) -> SpanId {
    SpanId::new(number)
}

implements! { TicketId: Send + Sync + Debug + Copy + Ord + Hash + Serialize + DeserializeOwned }
const _: fn(&str) -> TicketId = TicketId::of;

implements! { Timestamp: Send + Sync + Debug + Display + Copy + Default + Ord + Hash + Serialize + DeserializeOwned }
const _: Timestamp = Timestamp::MAX;
const _: fn() -> Timestamp = Timestamp::now;
const _: fn(u64) -> Timestamp = Timestamp::from_millis;
const _: fn(Timestamp, Duration) -> Timestamp = Timestamp::minus;
const _: fn(Timestamp, Duration) -> Timestamp = Timestamp::plus;
const _: fn(Timestamp, Timestamp) -> Duration = Timestamp::since;
const _: fn(&str) -> Result<Timestamp, TimestampError> = Timestamp::parse_rfc3339;
const fn timestamp_as_millis(it: Timestamp) -> u64 {
    Timestamp::as_millis(it)
}

const _: TimestampError = TimestampError;
implements! { TimestampError: Send + Sync + Error + Clone + Eq }

fields! { TokenIdentity {
    subject: Option<String>, token: Option<String>, issued_at: Option<Timestamp>, ticket: Option<TicketId>,
} }
implements! { TokenIdentity: Send + Sync + Debug + Clone + Default + Eq + Serialize + DeserializeOwned }
const _: usize = TokenIdentity::NAME_BYTES_MAX;

fields! { TopicChange { settings: SettingsChange, expiry: Option<Expiry> } }
implements! { TopicChange: Send + Sync + Debug + Copy + Default + Eq + From<SettingsChange> }

implements! { TopicName:
    Send + Sync + Debug + Display + Clone + Ord + Hash + Serialize + DeserializeOwned + Borrow<str> +
    TryFrom<String, Error = TopicNameError>
}
implements! { String: From<TopicName> }
const _: usize = TopicName::LEN_BYTES_MAX;
const _: fn(&str) -> Result<TopicName, TopicNameError> = TopicName::parse;
const _: fn(&TopicName) -> &str = TopicName::as_str;
const _: fn(&UserId) -> Option<TopicName> = TopicName::inbox;
const _: fn(&TopicName) -> bool = TopicName::is_inbox;
fn topic_name_levels(it: &TopicName) -> impl Iterator<Item = &str> {
    TopicName::levels(it)
}

variants! { TopicNameError { Empty, TooLong { len_bytes: usize }, ControlCharacter, Reserved, Dots } }
implements! { TopicNameError: Send + Sync + Error + Clone + Eq }

fields! { TopicPolicy { settings: SettingsChange, auto_create: Option<bool>, expiry: Expiry } }
implements! { TopicPolicy: Send + Sync + Debug + Copy + Default + Eq + Serialize + DeserializeOwned }

fields! { TopicSettings { retention: Retention, presence: bool } }
implements! { TopicSettings:
    Send + Sync + Debug + Copy + Default + Eq + Serialize + DeserializeOwned + From<Retention>
}

fields! { TraceContext { trace: TraceId, span: SpanId, sampled: bool } }
implements! { TraceContext: Send + Sync + Debug + Copy + Eq + Serialize + DeserializeOwned }
const _: fn(&str) -> Option<TraceContext> = TraceContext::parse;

implements! { TraceId: Send + Sync + Debug + Display + Copy + Eq + Hash + Serialize + DeserializeOwned }
const fn trace_id_new(number: NonZeroU128) -> TraceId {
    TraceId::new(number)
}

implements! { UserId:
    Send + Sync + Debug + Display + Clone + Ord + Hash + Serialize + DeserializeOwned +
    TryFrom<String, Error = UserIdError>
}
implements! { String: From<UserId> }
const _: usize = UserId::LEN_BYTES_MAX;
const _: fn(&str) -> Result<UserId, UserIdError> = UserId::parse;
const _: fn(&UserId) -> &str = UserId::as_str;

const _: UserIdError = UserIdError;
implements! { UserIdError: Send + Sync + Error + Copy + Eq }

same! { Bearer = TokenIdentity }
same! { Revoked = RevocationTarget }
