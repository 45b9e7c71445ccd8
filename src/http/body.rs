//! Request and response bodies. A request body is read with a limit and a timeout, and only if its media type is the
//! one that the route takes.

use std::fmt;
use std::marker::PhantomData;
use std::num::NonZeroU64;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeOwned, Deserializer, MapAccess, Visitor};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::ToSchema;

use super::{Code, Problem};
use crate::domain::{EndPermission, Ending, Expiry, Retention, RetentionChange, TopicName};
use crate::text;

/// Time allowed for reading a request body. Enough for 4 MiB over a bad connection, and a limit for slowloris
/// attacks.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest body that holds no messages: a topic's settings take a few hundred bytes.
const SETTINGS_BYTES_MAX: usize = 16 * 1024;

pub(super) const JSON: &str = "application/json";

/// A JSON body. In a request, fields that the type doesn't have are refused.
#[derive(Debug)]
pub(super) struct Json<T>(pub(super) T);

impl<T: DeserializeOwned, S: Sync> FromRequest<S> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        if media_type(request.headers())? != JSON {
            return Err(unsupported(JSON));
        }
        let text = read(request.into_body(), SETTINGS_BYTES_MAX).await?;
        let Object(body) = serde_json::from_slice(&text)?;
        Ok(Self(body))
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let mut text = serde_json::to_vec(&self.0).expect("serialization can't fail: all map keys are strings");
        // For terminals.
        text.push(b'\n');
        ([(CONTENT_TYPE, JSON)], text).into_response()
    }
}

/// A JSON object. A type that derives `Deserialize` would also accept an array of its fields.
#[derive(Debug)]
pub(super) struct Object<T>(pub(super) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ObjectVisitor<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
            type Value = Object<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Object<T>, A::Error> {
                T::deserialize(MapAccessDeserializer::new(map)).map(Object)
            }
        }

        deserializer.deserialize_map(ObjectVisitor(PhantomData))
    }
}

/// The media type of a body, without parameters and in lower case; empty if there is none.
///
/// Requiring one is a protection: pages of any origin can send forms and plain text without a CORS preflight, but not
/// `application/json`.
pub(super) fn media_type(headers: &HeaderMap) -> Result<String, Problem> {
    if headers.get(CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(Problem::new(Code::UnsupportedMediaType, "Send the body without Content-Encoding."));
    }
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    Ok(value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase())
}

/// The error for a body with a media type that the route doesn't take.
pub(super) fn unsupported(expected: &str) -> Problem {
    Problem::new(Code::UnsupportedMediaType, format!("Send `Content-Type: {expected}`."))
}

/// Reads at most `bytes_max` and strips a byte-order mark. If `Content-Length` is too large, nothing is read.
pub(super) async fn read(body: Body, bytes_max: usize) -> Result<Bytes, Problem> {
    if body.size_hint().lower() > u64::try_from(bytes_max).unwrap_or(u64::MAX) {
        return Err(too_large(bytes_max));
    }
    match timeout(READ_TIMEOUT, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(body)) => {
            let body = body.to_bytes();
            let text = text::strip_bom(&body);
            let text = text.map_err(|_| Problem::new(Code::InvalidBody, "Send the body as UTF-8, not as UTF-16."))?;
            Ok(body.slice_ref(text))
        }
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large(bytes_max)),
        Ok(Err(_)) => Err(Problem::new(Code::IncompleteBody, "Send the whole body.")),
        Err(_) => Err(Problem::new(
            Code::BodyTimeout,
            format!("Send the whole body within {} seconds.", READ_TIMEOUT.as_secs()),
        )),
    }
}

/// The error for a body, or a line, of more than `bytes_max`.
pub(super) fn too_large(bytes_max: usize) -> Problem {
    Problem::new(Code::TooLarge, format!("Send at most {bytes_max} bytes.")).with("maxBytes", bytes_max)
}

/// The permission that a message with `end` needs.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = EndPermission)]
pub(super) enum EndPermissionBody {
    Publish,
    Manage,
}

impl EndPermissionBody {
    pub(super) fn unless_default(end: EndPermission) -> Option<Self> {
        (end == EndPermission::Manage).then_some(Self::Manage)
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

/// How much a topic keeps. The first limit to be reached applies.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = Retention)]
pub(super) struct RetentionBody {
    /// Messages. 0: none, subscribers only get what is published while they are connected.
    #[schema(format = "uint64")]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_messages: Option<u64>,
    /// Bytes of values, headers and types.
    #[schema(format = "uint64")]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_bytes: Option<u64>,
    /// Age in seconds.
    #[schema(format = "uint64")]
    #[serde(skip_serializing_if = "Option::is_none")]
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

/// Reads `expireAfterSeconds`, in which `null` means never, and is not the same as no such field.
pub(super) fn expiry<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Expiry>, D::Error> {
    let seconds = Option::<NonZeroU64>::deserialize(deserializer)?;
    Ok(Some(seconds.map_or(Expiry::Never, |seconds| Expiry::AfterSeconds(seconds.get()))))
}

/// The value of `expireAfterSeconds`. `None`: never.
pub(super) fn expire_after_seconds(expiry: Expiry) -> Option<u64> {
    match expiry {
        Expiry::Never => None,
        Expiry::AfterSeconds(seconds) => Some(seconds),
    }
}

/// Reads `endAfterSeconds`, as [`expiry`] does.
pub(super) fn end_after<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u32>>, D::Error> {
    let max = Ending::AFTER_SECONDS_MAX;
    let seconds = Option::<u32>::deserialize(deserializer).ok();
    let seconds = seconds.filter(|seconds| seconds.is_none_or(|seconds| (1..=max).contains(&seconds)));
    seconds
        .map(Some)
        .ok_or_else(|| serde::de::Error::custom(format!("`endAfterSeconds` must be from 1 to {max}, or null")))
}

/// Reads `presenceLog`, as [`expiry`] does.
pub(super) fn presence_log<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<TopicName>>, D::Error> {
    let name = Option::<String>::deserialize(deserializer)?.map(|name| TopicName::parse(&name)).transpose();
    name.map(Some).map_err(|error| serde::de::Error::custom(format!("`presenceLog`: {error}")))
}

/// Says so if messages age out while their topic is still there. Whoever sets an expiry usually expects them to stay until then.
pub(super) fn age_warning(retention: Retention, expiry: Expiry) -> Option<String> {
    let (kept, expires) = (retention.max_age_seconds, expire_after_seconds(expiry)?);
    (retention.max_messages > 0 && (1..expires).contains(&kept)).then(|| {
        format!("Messages are kept for {kept} s, but a topic expires after {expires} s. To keep them until then, raise `maxAgeSeconds`.")
    })
}
