//! The settings that topics and policies have in common.

use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::domain::{EndPermission, Ending, Expiry, Retention, RetentionChange, TopicName};

/// The permission required to end a topic, that is, to close it by publishing a final message with `"end": true`.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = EndPermission)]
pub(crate) enum EndPermissionBody {
    Publish,
    Manage,
}

impl EndPermissionBody {
    pub(crate) fn unless_default(end: EndPermission) -> Option<Self> {
        (end == EndPermission::Manage).then_some(Self::Manage)
    }
}

/// A derived implementation would report a number as malformed JSON, without the field's name.
impl<'de> Deserialize<'de> for EndPermissionBody {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match String::deserialize(deserializer)?.as_str() {
            "publish" => Ok(Self::Publish),
            "manage" => Ok(Self::Manage),
            other => Err(serde::de::Error::unknown_variant(other, &["publish", "manage"])),
        }
    }
}

impl From<EndPermissionBody> for EndPermission {
    fn from(body: EndPermissionBody) -> Self {
        match body {
            EndPermissionBody::Publish => Self::Publish,
            EndPermissionBody::Manage => Self::Manage,
        }
    }
}

/// How much history a topic keeps. When any of these limits is exceeded, the oldest messages are deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = Retention)]
pub(crate) struct RetentionBody {
    /// The maximum number of messages. With 0, subscribers only get what is published while they are connected.
    #[schema(format = "uint64")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_messages: Option<u64>,
    /// The maximum total size of the messages' values, headers and types, in bytes.
    #[schema(format = "uint64")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_bytes: Option<u64>,
    /// The maximum age of a message, in seconds. Unless a request or a policy has set it, it is the longer of the node's
    /// default and `expireAfterSeconds`. Removing the expiry doesn't change it.
    #[schema(format = "uint64", minimum = 1)]
    #[serde(default, deserialize_with = "max_age", skip_serializing_if = "Option::is_none")]
    pub(crate) max_age_seconds: Option<u64>,
}

/// Reads a [`RetentionBody`] in a response, where it may have limits that only a newer node knows.
#[derive(Deserialize)]
#[serde(remote = "RetentionBody", rename_all = "camelCase")]
pub(super) struct TolerantRetention {
    max_messages: Option<u64>,
    max_bytes: Option<u64>,
    max_age_seconds: Option<u64>,
}

impl From<Retention> for RetentionBody {
    fn from(retention: Retention) -> Self {
        let Retention { max_messages, max_bytes, max_age_seconds } = retention;
        Self { max_messages: Some(max_messages), max_bytes: Some(max_bytes), max_age_seconds: Some(max_age_seconds) }
    }
}

impl From<RetentionChange> for RetentionBody {
    fn from(change: RetentionChange) -> Self {
        let RetentionChange { max_messages, max_bytes, max_age_seconds } = change;
        Self { max_messages, max_bytes, max_age_seconds }
    }
}

impl From<RetentionBody> for RetentionChange {
    fn from(body: RetentionBody) -> Self {
        let RetentionBody { max_messages, max_bytes, max_age_seconds } = body;
        Self { max_messages, max_bytes, max_age_seconds }
    }
}

/// The value of `expireAfterSeconds`. `None`: never.
pub(crate) fn expire_after_seconds(expiry: Expiry) -> Option<u64> {
    match expiry {
        Expiry::Never => None,
        Expiry::AfterSeconds(seconds) => Some(seconds),
    }
}

/// Serde functions for `expireAfterSeconds` in a request. They distinguish `null`, which means never, from an absent
/// field.
pub(super) mod expiry {
    use std::num::NonZeroU64;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::domain::Expiry;

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Expiry>, D::Error> {
        let seconds = Option::<NonZeroU64>::deserialize(deserializer)?;
        Ok(Some(seconds.map_or(Expiry::Never, |seconds| Expiry::AfterSeconds(seconds.get()))))
    }

    pub(crate) fn serialize<S: Serializer>(expiry: &Option<Expiry>, serializer: S) -> Result<S::Ok, S::Error> {
        expiry.and_then(super::expire_after_seconds).serialize(serializer)
    }
}

/// Deserializes `maxAgeSeconds`. 0 is refused, because it often stands for "no limit".
fn max_age<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    match Option::deserialize(deserializer)? {
        Some(0) => Err(serde::de::Error::custom(
            "`maxAgeSeconds` must be at least 1: to keep messages for good, use a long age such as 3153600000 (100 \
             years), and to keep none, set `maxMessages` to 0",
        )),
        seconds => Ok(seconds),
    }
}

/// Deserializes `endAfterSeconds`. `null` becomes `Some(None)`, to distinguish it from an absent field.
pub(super) fn end_after<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u32>>, D::Error> {
    let max = Ending::AFTER_SECONDS_MAX;
    match Option::<u32>::deserialize(deserializer) {
        Ok(None) => Ok(Some(None)),
        Ok(Some(seconds)) if (1..=max).contains(&seconds) => Ok(Some(Some(seconds))),
        _ => Err(serde::de::Error::custom(format!("`endAfterSeconds` must be from 1 to {max}, or null"))),
    }
}

/// Deserializes `presenceLog`. `null` becomes `Some(None)`, to distinguish it from an absent field.
pub(super) fn presence_log<'de, D: Deserializer<'de>, Name: From<TopicName>>(
    deserializer: D,
) -> Result<Option<Option<Name>>, D::Error> {
    let name = Option::<String>::deserialize(deserializer)?.map(|name| TopicName::parse(&name)).transpose();
    let name = name.map_err(|error| serde::de::Error::custom(format!("`presenceLog`: {error}")))?;
    Ok(Some(name.map(Name::from)))
}
