//! Presence.

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use utoipa::ToSchema;

/// A user who is present in a topic: they have an open stream that subscribes to it by name.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[schema(as = Member)]
pub(crate) struct MemberBody {
    /// The `sub` of the user's token.
    pub(crate) id: String,
    /// When the user joined. RFC 3339, with millisecond precision.
    #[schema(format = DateTime)]
    pub(crate) since: String,
    /// Custom data from the user's token, which the topic's other members can see.
    #[schema(value_type = Option<Object>)]
    #[serde(default, deserialize_with = "member_data", skip_serializing_if = "Option::is_none")]
    pub(crate) data: Option<Box<RawValue>>,
}

/// A page of a topic's members, in byte order of their ids.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[schema(as = Roster)]
pub(crate) struct RosterBody<T = MemberBody> {
    pub(crate) topic: String,
    /// Increases with each change of presence in the cluster. `repl.presence` events with a higher version describe
    /// changes that this list doesn't include.
    pub(crate) version: u64,
    /// The total number of members, not only those on this page.
    pub(crate) count: usize,
    #[schema(value_type = Vec<MemberBody>)]
    pub(crate) members: Vec<T>,
    /// Send this as `after` for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[schema(as = UserPresence)]
pub(crate) struct UserBody {
    pub(crate) id: String,
    /// Whether the user is a member of any topic.
    pub(crate) online: bool,
    /// When the user came online. RFC 3339, with millisecond precision.
    #[schema(format = DateTime)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<String>,
    /// The topics that the user is a member of. Topics that the caller's token may not read are omitted.
    pub(crate) topics: Vec<UserTopic>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub(crate) struct UserTopic {
    pub(crate) topic: String,
    /// When the user joined. RFC 3339, with millisecond precision.
    #[schema(format = DateTime)]
    pub(crate) since: String,
    /// The nodes that the user's streams are open on. Only for admins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) nodes: Option<Vec<u64>>,
}

/// The data of a `repl.presence` event, for reading. Nodes write it with `broker::frame::Control`, which borrows its
/// fields and so can't be deserialized. The tests of `repl presence --follow` check that the two types agree.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum PresenceEvent {
    Roster {
        version: u64,
        members: Vec<MemberBody>,
        /// Whether presence is disabled for the topic.
        #[serde(default)]
        off: bool,
    },
    Change {
        version: u64,
        joined: Vec<MemberBody>,
        updated: Vec<MemberBody>,
        left: Vec<String>,
    },
    Status {
        user: String,
        online: bool,
        since: Option<String>,
    },
}

/// Deserializes a member's data through a [`Value`], since a [`RawValue`] can't be read inside an untagged enum.
fn member_data<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    let data = Option::<Value>::deserialize(deserializer)?;
    data.as_ref().map(to_raw_value).transpose().map_err(serde::de::Error::custom)
}
