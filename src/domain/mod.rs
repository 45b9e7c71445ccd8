//! Types that all layers share: ids, names, messages and cursors, with the rules for valid values.
//!
//! A value is parsed once, where it enters, into a type with a private field, and is valid from then on. Nothing here does
//! I/O, reads a clock (except [`Timestamp::now`]), or depends on how messages are sent.

/// Implements `Display` and serde's `String` conversions for a validated string newtype.
macro_rules! text_conversions {
    ($name:ident, $error:ident) => {
        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.0.fmt(f)
            }
        }

        impl TryFrom<String> for $name {
            type Error = $error;

            fn try_from(text: String) -> Result<Self, $error> {
                Self::parse(&text)
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                Self::from(&*value.0)
            }
        }
    };
}

mod claim_rule;
mod clock_offset;
mod cursor;
mod event_id;
mod ids;
mod json;
mod lookup_hash;
mod majority;
mod message;
mod origin_pattern;
mod part;
mod pattern;
mod pattern_index;
mod pattern_template;
mod sorted_set;
mod temporary_cluster;
mod timestamp;
mod token_identity;
mod token_key;
mod topic_name;
mod topic_settings;
mod trace_context;
mod user_id;

pub(crate) use self::sorted_set::{Offset, SortedSet};
pub(crate) use claim_rule::ClaimRule;
pub(crate) use clock_offset::ClockOffset;
pub(crate) use cursor::{Cursor, CursorError, Epoch};
pub(crate) use event_id::{Backlog, EventId, RoundProgress};
pub use ids::{LogIndex, NodeId};
pub(crate) use ids::{Position, Seq, WriterSeq};
pub(crate) use json::{JsonError, JsonText, NamingFields, json_error};
pub(crate) use lookup_hash::lookup_hash;
pub(crate) use majority::majority;
pub(crate) use message::{
    EventType, EventTypeAndEndOfTopic, EventTypeError, Fingerprint, Headers, HeadersError, IdempotencyKey,
    IdempotencyKeyError, KeyScope, Message, NewMessage,
};
pub(crate) use origin_pattern::OriginPattern;
pub(crate) use part::Part;
pub(crate) use pattern::{Pattern, PatternError, Selection};
pub(crate) use pattern_index::PatternIndex;
pub(crate) use pattern_template::{Literal, LiteralError, PatternTemplate};
pub(crate) use temporary_cluster::TemporaryCluster;
pub(crate) use timestamp::Timestamp;
pub(crate) use token_identity::{RevocationTarget, TicketId, TokenIdentity};
pub(crate) use token_key::TokenKey;
pub(crate) use topic_name::{TopicName, TopicNameError};
pub(crate) use topic_settings::{
    DeclaredPolicies, DefaultSettings, EndPermission, Ending, EndingChange, Expiry, POLICIES_MAX, Retention,
    RetentionChange, SettingsChange, TopicPolicy, TopicSettings,
};
pub(crate) use trace_context::{SpanId, TraceContext, TraceId};
pub(crate) use user_id::{MemberData, UserId, UserIdError};
