//! Topic policies.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::settings::{self, EndPermissionBody, RetentionBody, TolerantRetention};
use super::topics::TopicNameSchema;
use super::{Object, Open};
use crate::domain::{Expiry, TopicName};

/// Default settings for new topics. Omitted settings come from the defaults of the node through which a topic is
/// created.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, bound(deserialize = "Name: From<TopicName>"))]
#[schema(bound = "")]
pub(crate) struct NewPolicy<Name = TopicName> {
    #[schema(value_type = Option<RetentionBody>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retention: Option<Object<RetentionBody>>,
    /// Whether the topics track which users are subscribed (presence).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) presence: Option<bool>,
    /// Whether publishing to a topic that doesn't exist creates the topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) auto_create: Option<bool>,
    /// Seconds without a publish after which a topic is deleted. `null` or left out: never.
    #[serde(default, with = "settings::expiry", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>, format = "uint64", minimum = 1)]
    pub(crate) expire_after_seconds: Option<Expiry>,
    /// The permission required to end a topic. Default: `publish`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end_permission: Option<EndPermissionBody>,
    /// Seconds without a publish after which the broker ends a topic (closes it to further messages). `null` or left
    /// out: never.
    #[serde(default, deserialize_with = "settings::end_after", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u32>, minimum = 1, maximum = 86400)]
    pub(crate) end_after_seconds: Option<Option<u32>>,
    /// The topic to which the broker publishes a message when members join or leave. Setting it requires permission to
    /// publish to that topic. `null` or left out: none.
    #[serde(default, deserialize_with = "settings::presence_log", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<TopicNameSchema>)]
    pub(crate) presence_log: Option<Option<Name>>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Policy)]
pub(crate) struct PolicyBody {
    /// The pattern of topic names that the policy applies to. If several policies match a topic, the policy with the
    /// most specific pattern applies.
    pub(crate) pattern: String,
    #[serde(deserialize_with = "TolerantRetention::deserialize")]
    pub(crate) retention: RetentionBody,
    /// Whether the topics track which users are subscribed (presence). If absent, the node's setting applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) presence: Option<bool>,
    /// Whether publishing to a topic that doesn't exist creates the topic. If absent, the node's setting applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) auto_create: Option<bool>,
    /// Seconds without a publish after which a topic is deleted. Absent: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = "uint64")]
    pub(crate) expire_after_seconds: Option<u64>,
    /// The permission required to end a topic. Absent: `publish`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<EndPermissionBody>)]
    pub(crate) end_permission: Option<Open<EndPermissionBody>>,
    /// Seconds without a publish after which the broker ends a topic (closes it to further messages). Absent: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end_after_seconds: Option<u32>,
    /// The topic to which the broker publishes a message when members join or leave. Absent: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) presence_log: Option<String>,
    /// `true` if the policy is declared in the responding node's configuration (`--policies`). Otherwise absent. The
    /// API can't change a declared policy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) declared: bool,
    /// A warning that the settings may not work as intended. Usually absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

/// All policies, in byte order of their patterns.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub(crate) struct PolicyList {
    pub(crate) policies: Vec<PolicyBody>,
}
