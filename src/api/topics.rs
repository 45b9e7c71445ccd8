//! Topics.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::settings::{self, EndPermissionBody, RetentionBody, TolerantRetention};
use super::{Object, Open};
use crate::domain::{Expiry, TopicName};

/// A topic to create.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, bound(deserialize = "Name: From<TopicName>"))]
#[schema(bound = "")]
pub(crate) struct NewTopic<Name = TopicName> {
    #[schema(value_type = TopicNameSchema)]
    pub(crate) name: String,
    /// Omitted limits come from the topic policy (defaults by name pattern), or else from the node's defaults.
    #[schema(value_type = Option<RetentionBody>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retention: Option<Object<RetentionBody>>,
    /// Whether the topic tracks which users are subscribed (presence). Default: from the topic policy, or else the
    /// node's setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) presence: Option<bool>,
    /// Seconds without a publish after which the topic is deleted. `null`: never. Default: from the topic policy, or
    /// else never.
    #[serde(default, with = "settings::expiry", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>, format = "uint64", minimum = 1)]
    pub(crate) expire_after_seconds: Option<Expiry>,
    /// The permission required to end the topic. Default: from the topic policy, or else `publish`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end_permission: Option<EndPermissionBody>,
    /// Seconds without a publish after which the broker ends the topic (closes it to further messages). `null`: never.
    /// Default: from the topic policy, or else never.
    #[serde(default, deserialize_with = "settings::end_after", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 86400)]
    pub(crate) end_after_seconds: Option<Option<u32>>,
    /// The topic to which the broker publishes a message when members join or leave. Setting it requires an admin or
    /// backend token that may publish to that topic. `null`: none. Default: from the topic policy, or else none.
    #[serde(default, deserialize_with = "settings::presence_log", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<TopicNameSchema>)]
    pub(crate) presence_log: Option<Option<Name>>,
}

/// Changes to a topic.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, bound(deserialize = "Name: From<TopicName>"))]
#[schema(as = TopicChange, bound = "")]
pub(crate) struct SettingsPatch<Name = TopicName> {
    /// Limits that are left out don't change.
    #[schema(value_type = Option<RetentionBody>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retention: Option<Object<RetentionBody>>,
    /// Whether the topic tracks which users are subscribed (presence).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) presence: Option<bool>,
    /// Seconds without a publish after which the topic is deleted. `null`: never.
    #[serde(default, with = "settings::expiry", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>, format = "uint64", minimum = 1)]
    pub(crate) expire_after_seconds: Option<Expiry>,
    /// The permission required to end the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end_permission: Option<EndPermissionBody>,
    /// Seconds without a publish after which the broker ends the topic (closes it to further messages). `null`: never.
    #[serde(default, deserialize_with = "settings::end_after", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 86400)]
    pub(crate) end_after_seconds: Option<Option<u32>>,
    /// The topic to which the broker publishes a message when members join or leave. Setting it requires an admin or
    /// backend token that may publish to that topic. `null`: none.
    #[serde(default, deserialize_with = "settings::presence_log", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<TopicNameSchema>)]
    pub(crate) presence_log: Option<Option<Name>>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Topic)]
pub(crate) struct TopicBody {
    pub(crate) name: String,
    /// The number of retained messages.
    pub(crate) messages: u64,
    /// The size of the retained messages' values, headers and types, in bytes.
    pub(crate) bytes: u64,
    /// The `seq` of the oldest retained message, or `nextSeq` if there is none.
    pub(crate) first_seq: u64,
    /// The `seq` that the next message will have.
    pub(crate) next_seq: u64,
    /// The number of streams on this node that subscribe to the topic.
    pub(crate) subscribers: usize,
    /// The number of streams on all nodes that subscribe to the topic. Request it with `count=cluster`. Absent if a
    /// node didn't respond, or if the caller is neither an admin nor allowed to read the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_subscribers: Option<u64>,
    #[serde(deserialize_with = "TolerantRetention::deserialize")]
    pub(crate) retention: RetentionBody,
    /// Whether the topic tracks which users are subscribed (presence).
    pub(crate) presence: bool,
    /// Seconds without a publish after which the topic is deleted. Absent: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = "uint64")]
    pub(crate) expire_after_seconds: Option<u64>,
    /// The permission required to end the topic. Absent: `publish`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<EndPermissionBody>)]
    pub(crate) end_permission: Option<Open<EndPermissionBody>>,
    /// Seconds without a publish after which the broker ends the topic (closes it to further messages). Absent: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end_after_seconds: Option<u32>,
    /// The topic to which the broker publishes a message when members join or leave. Absent: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) presence_log: Option<String>,
    /// A warning that the settings may not work as intended. Usually absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
    /// `true` if the topic was closed by a final message. Otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ended: Option<bool>,
    /// When the topic was created. RFC 3339, with millisecond precision.
    #[schema(format = DateTime)]
    pub(crate) created_at: String,
}

/// A page of topics, in byte order of their names.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub(crate) struct TopicPage<T = TopicBody> {
    #[schema(value_type = Vec<TopicBody>)]
    pub(crate) topics: Vec<T>,
    /// Send this as `after` for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
    /// `true` if the list may be incomplete because the node requires tokens and the request had none. Otherwise
    /// absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) anonymous: Option<bool>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[schema(as = Changed)]
pub(crate) struct BulkResult {
    /// How many topics were changed or deleted. Topics that already had these settings don't count.
    pub(crate) topics: u64,
    /// `true` if more matching topics remain: send the request again. Otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) more: Option<bool>,
}

/// A topic name: 1 to 255 bytes of UTF-8 without control characters. It must not be `.`, `..` or `*`, and must not
/// start with `repl.` or `$`.
#[derive(Debug, ToSchema)]
#[schema(as = TopicName, min_length = 1, max_length = 255, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
#[expect(dead_code, reason = "documentation")]
pub(crate) struct TopicNameSchema(String);
