//! Errors as clients see them: `application/problem+json` (RFC 9457).

mod conversions;

use std::error::Error;
use std::time::Duration;

use axum::body::Body;
use axum::http::Uri;
use axum::http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};
use serde_json::Value;
use tracing::error;

use super::request_kind::RequestKind;
use super::retry_later::RetryLater;
use super::{ErrorCode, echo};
use crate::api::settings::{EndPermissionBody, RetentionBody};
use crate::domain::{Expiry, TopicName, TopicSettings};
use crate::trace;

pub(super) const PROBLEM_JSON: &str = "application/problem+json";

/// `type` is this prefix followed by the code. A URN, so that it doesn't change when the documentation moves.
const TYPE_PREFIX: &str = "urn:repl:problem:";

/// Why a request failed, in a form that is safe to send: `detail` tells the client what to do. What only the operator
/// may see is logged when the problem is created.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Problem {
    code: ErrorCode,
    detail: String,
    extra_json_fields: Vec<(&'static str, Value)>,
    /// If set, the client gets a "reconnect later" response that suits this kind of stream, instead of the usual error
    /// body.
    stream_kind_to_retry: Option<RequestKind>,
    /// The value of `Retry-After`, if it exceeds the minimum for the error code.
    wait: Duration,
}

impl Problem {
    /// Creates a problem. `detail` tells the client what to do. It may quote the request, so a long one is abbreviated.
    pub(crate) fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        Self::verbatim(code, echo::abbreviate(detail.into()))
    }

    pub(crate) fn verbatim(code: ErrorCode, detail: String) -> Self {
        Self { code, detail, extra_json_fields: Vec::new(), stream_kind_to_retry: None, wait: Duration::ZERO }
    }

    /// The problem for a path without a route. It leaves out the query, which may hold a token.
    pub(super) fn route_not_found(uri: &Uri, advice: &str) -> Self {
        Self::new(ErrorCode::RouteNotFound, format!("There is no route for `{}`. {advice}", uri.path()))
    }

    /// The rejection of a token. `reason` names the cause in one word, so that no client has to read `detail`.
    pub(super) fn invalid_token(reason: &'static str, detail: impl Into<String>) -> Self {
        Self::new(ErrorCode::InvalidToken, detail).with("reason", reason)
    }

    pub(super) fn disk_too_full_for_changes() -> Self {
        let detail = "Nothing was changed: the disks have no room for the next checkpoint. Free some space, or delete \
                      large topics one by one.";
        Self::new(ErrorCode::StorageFull, detail)
    }

    /// Adds a field to the problem's JSON object.
    pub(crate) fn with(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.extra_json_fields.push((name, value.into()));
        self
    }

    /// Replaces the error code, for cases in which the Mercure protocol requires a different HTTP status.
    pub(super) fn with_code(self, code: ErrorCode) -> Self {
        Self { code, ..self }
    }

    /// Sets how long the client should wait before it retries, for the `Retry-After` header.
    pub(super) fn retry_after(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Names the setting of the limit that a body has exceeded. Other problems stay as they are.
    pub(super) fn with_size_limit_setting(mut self, setting: &str) -> Self {
        if self.code == ErrorCode::TooLarge {
            self.detail = format!("{} (`--{setting}`).", self.detail.trim_end_matches('.'));
        }
        self
    }

    /// Appends a sentence to the detail.
    pub(super) fn with_sentence(mut self, sentence: &str) -> Self {
        self.detail = format!("{} {sentence}", self.detail);
        self
    }

    /// Says which line of a batch has the problem, counted from 1.
    pub(crate) fn at_line(mut self, line: usize) -> Self {
        self.detail = format!("Line {line}: {}", self.detail);
        self.with("line", line)
    }

    /// An internal server error. The cause is only logged.
    pub(crate) fn internal(error: &(dyn Error + 'static)) -> Self {
        error!(error, "a request failed");
        Self::failed()
    }

    /// An internal server error whose cause has been logged.
    pub(crate) fn failed() -> Self {
        Self::new(
            ErrorCode::Internal,
            "Internal server error; see the server log. Retry a write only with an Idempotency-Key.",
        )
    }

    pub(super) fn starting() -> Self {
        Self::new(ErrorCode::NotReady, "The node is starting. Try again in a moment, or use another node.")
    }

    /// The error for a stream that this node can't serve now: see [`super::retry_later`].
    pub(super) fn retry_later(kind: RequestKind) -> Self {
        Self { stream_kind_to_retry: Some(kind), ..Self::new(ErrorCode::NotReady, "Try again in a moment.") }
    }

    /// Replaces this error with a "reconnect later" response for a stream, with the same retry delay.
    pub(super) fn into_reconnect_response(self, kind: RequestKind) -> Self {
        Self::retry_later(kind).retry_after(self.wait)
    }

    pub(super) fn revocation_not_found() -> Self {
        Self::new(
            ErrorCode::RevocationNotFound,
            "This token or subject is not revoked. `GET /revocations` lists the active revocations.",
        )
    }

    pub(super) fn policy_declared() -> Self {
        let detail = "This policy is declared in the node's configuration (`--policies`). Change or remove it there.";
        Self::new(ErrorCode::PolicyDeclared, detail)
    }

    pub(super) fn tls_required() -> Self {
        Self::new(ErrorCode::TlsRequired, "Use a URL that begins with https.")
    }

    pub(super) fn head_too_large(is_url_too_long: bool) -> Self {
        if is_url_too_long {
            Self::new(
                ErrorCode::UrlTooLong,
                "A request's URL and headers are limited to 64 KiB. To follow more topics than fit, use a pattern \
                 (`match=room:*`), or several streams.",
            )
        } else {
            Self::new(
                ErrorCode::HeadTooLarge,
                "A request's URL and headers are limited to 64 KiB, and to 100 headers. Send fewer or smaller headers. \
                 If cookies are the cause, serve the broker from its own hostname.",
            )
        }
    }

    pub(crate) fn topic_not_found() -> Self {
        Self::new(
            ErrorCode::TopicNotFound,
            "This topic doesn't exist, or your token grants no access to it. Create it with `POST /topics`, or run \
             nodes with `--auto-create`.",
        )
    }

    /// The response to a token that has no permission for a topic. It must not depend on whether the topic exists.
    pub(super) fn topic_not_permitted() -> Self {
        Self::new(
            ErrorCode::TopicNotFound,
            "Your token grants no access to this topic, which may or may not exist. Get a token with a permission for it. \
             `repl token verify` shows what a token allows.",
        )
    }

    pub(super) fn topic_ended_and_expired() -> Self {
        Self::new(ErrorCode::TopicNotFound, "This topic has ended, and then expired. Nothing more is to come.")
            .with("ended", true)
    }

    fn topic_exists(TopicSettings { retention, presence, presence_log, expiry, end, .. }: TopicSettings) -> Self {
        let mut settings = serde_json::Map::new();
        settings.insert("retention".to_owned(), serde_json::json!(RetentionBody::from(retention)));
        settings.insert("presence".to_owned(), presence.into());
        if let Expiry::AfterSeconds(seconds) = expiry {
            settings.insert("expireAfterSeconds".to_owned(), seconds.into());
        }
        if let Some(seconds) = end.after_seconds {
            settings.insert("endAfterSeconds".to_owned(), seconds.into());
        }
        if let Some(end) = EndPermissionBody::unless_default(end.permission) {
            settings.insert("endPermission".to_owned(), serde_json::json!(end));
        }
        if let Some(log) = presence_log {
            settings.insert("presenceLog".to_owned(), log.as_str().into());
        }
        Self::new(
            ErrorCode::TopicExists,
            "Use the topic as it is, or change its settings with `PATCH /topics/{topic}`.",
        )
        .with("existing", settings)
    }

    /// There is no such topic policy.
    pub(crate) fn policy_not_found() -> Self {
        Self::new(
            ErrorCode::PolicyNotFound,
            "There is no policy for exactly this pattern. `/policies` lists all of them.",
        )
    }

    pub(crate) fn presence_off() -> Self {
        Self::new(
            ErrorCode::PresenceOff,
            "Presence is turned off for this topic. Turn it on with `PATCH /topics/{topic}` and `{\"presence\":true}`.",
        )
    }

    /// The whole response as bytes, for a connection that isn't served by hyper.
    pub(super) fn to_http_1(&self) -> Vec<u8> {
        let status = self.code.status();
        let body = self.body();
        let head = format!(
            "HTTP/1.1 {status}\r\ncontent-type: {PROBLEM_JSON}\r\ncontent-length: {}\r\ncache-control: no-store\r\n\
             connection: close\r\n\r\n",
            body.len()
        );
        [head.as_bytes(), &body].concat()
    }

    fn body(&self) -> Vec<u8> {
        let mut body = serde_json::to_vec(self).expect("serialization can't fail: all map keys are strings");
        body.push(b'\n');
        body
    }

    pub(super) fn detail(&self) -> &str {
        &self.detail
    }

    /// Returns an extra JSON field that [`Self::with`] has added, if it is a string.
    pub(super) fn extra_string_field(&self, name: &str) -> Option<&str> {
        self.extra_json_fields.iter().find(|(found, _)| *found == name)?.1.as_str()
    }

    /// The problem's `topic` field, if it is a valid name.
    pub(super) fn topic(&self) -> Option<TopicName> {
        TopicName::parse(self.extra_string_field("topic")?).ok()
    }

    /// The value of `Retry-After`, if the problem has one.
    pub(super) fn retry_after_seconds(&self) -> Option<u64> {
        let seconds = self.wait.as_secs() + u64::from(self.wait.subsec_nanos() > 0);
        self.code.retry_after_seconds().map(|minimum| minimum.max(seconds))
    }

    pub(crate) fn error_code(&self) -> ErrorCode {
        self.code
    }
}

impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("type", &format_args!("{TYPE_PREFIX}{}", self.code.as_str()))?;
        map.serialize_entry("title", self.code.title())?;
        map.serialize_entry("status", &self.code.status().as_u16())?;
        map.serialize_entry("code", self.code.as_str())?;
        map.serialize_entry("detail", &self.detail)?;
        for (name, value) in &self.extra_json_fields {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        if let Some(kind) = self.stream_kind_to_retry {
            return RetryLater::new(kind).after(self.wait).into_response();
        }

        let code = self.code;
        let retry_after = self.retry_after_seconds();
        // The trace id lets operators find the request in the log.
        let problem = match trace::current() {
            Some(context) => self.with("traceId", context.trace.to_string()),
            None => self,
        };

        let mut response = Response::new(Body::from(problem.body()));
        *response.status_mut() = code.status();
        // Attach the problem itself, so that logging, metrics and the Mercure hub can inspect it without parsing the
        // body.
        response.extensions_mut().insert(problem);

        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        if let Some(seconds) = retry_after {
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        if let Some(challenge) = code.challenge() {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        }
        response
    }
}
