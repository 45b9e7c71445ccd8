//! Why a request failed.

use std::time::Duration;

use reqwest::header::{LOCATION, RETRY_AFTER};
use reqwest::{Response, StatusCode};
use serde_json::Value;
use thiserror::Error;

use super::{Idempotent, Server, TlsFault};
use crate::text::SecretUrl;

/// A maintenance page may ask for hours.
const FOREIGN_PAUSE_MAX: Duration = Duration::from_secs(15);

/// Why a request failed, or a stream ended.
#[derive(Debug, Error)]
pub enum ClientError {
    /// The options can't be used, such as an invalid certificate.
    #[error("can't set up the client")]
    Setup(#[source] reqwest::Error),
    /// A transport error: there is no connection, or it broke.
    #[error("no response from {server}")]
    Unanswered {
        server: Server,
        #[source]
        source: reqwest::Error,
    },
    #[error("no response within {} s", .0.as_secs_f32())]
    Timeout(Duration),
    /// The server refused the request, with these problem details (RFC 9457). If it is no node, the code is the status.
    #[error("{detail} ({code})")]
    Problem {
        status: StatusCode,
        /// The stable code of the problem.
        code: String,
        detail: String,
        /// The invalid line of the body, counted from 1.
        line: Option<usize>,
        retry_after: Duration,
    },
    /// The token no longer allows the stream. Contains the reason: expired or revoked.
    #[error("the server ended the stream: token {0}")]
    Ended(String),
    #[error("invalid response from {0}: is it a repl server?")]
    Garbled(Server),
}

impl ClientError {
    /// The message names the server, and not the URL with its query.
    pub(super) fn unanswered(server: &Server, source: reqwest::Error) -> Self {
        Self::Unanswered { server: server.clone(), source: source.without_url() }
    }

    /// The error in the head of a response. `None` if it is successful.
    pub(super) fn of(response: &Response) -> Option<Self> {
        let status = response.status();
        if status.is_success() {
            return None;
        }
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let seconds = header(RETRY_AFTER).and_then(|seconds| seconds.parse().ok());
        let origin = response.url().origin().ascii_serialization();
        let detail = match header(LOCATION).map(SecretUrl::new) {
            Some(location) => format!("A proxy or another server at {origin} redirects to {location:?}."),
            None => format!("A proxy or another server at {origin} responded in place of a node."),
        };
        Some(Self::Problem {
            status,
            code: status.as_str().to_owned(),
            detail,
            line: None,
            retry_after: Duration::from_secs(seconds.unwrap_or(0)),
        })
    }

    /// Adds the details in the body, if that is a node's.
    pub(super) fn with_details(self, body: &Value) -> Self {
        let text = |name: &str| body.get(name).and_then(Value::as_str).map(str::to_owned);
        let line = body.get("line").and_then(Value::as_u64).and_then(|line| usize::try_from(line).ok());
        // The caller knows the number of the line in its own input.
        let location = line.map(|line| format!("Line {line}: ")).unwrap_or_default();
        let description = || Some(format!("{}. {}", text("title")?, text("detail")?.trim_start_matches(&location)));
        let is_of_node = text("type").is_some_and(|kind| kind.starts_with("urn:repl:problem:"));
        match (self, text("code").zip(description()).filter(|_| is_of_node)) {
            (Self::Problem { status, retry_after, .. }, Some((code, detail))) => {
                Self::Problem { status, code, detail, line, retry_after }
            }
            (error, _) => error,
        }
    }

    /// Whether the response is not a node's.
    pub(crate) fn is_foreign(&self) -> bool {
        matches!(self, Self::Garbled(_))
            || matches!(self, Self::Problem { status, code, .. } if code == status.as_str())
    }

    /// Whether a smaller body may get through: this one took too long, or exceeds the limit of a proxy.
    pub(super) fn may_be_due_to_size(&self) -> bool {
        match self {
            Self::Timeout(_) | Self::Problem { status: StatusCode::REQUEST_TIMEOUT, .. } => true,
            Self::Problem { status, .. } => *status == StatusCode::PAYLOAD_TOO_LARGE && self.is_foreign(),
            // A server that refuses a body may close the connection while it is being sent.
            Self::Unanswered { .. } => !self.is_connect_error(),
            Self::Setup(_) | Self::Ended(_) | Self::Garbled(_) => false,
        }
    }

    /// Whether to retry the request.
    pub(super) fn is_temporary(&self, idempotent: Idempotent) -> bool {
        match self {
            Self::Unanswered { .. } => self.is_connect_error() || idempotent == Idempotent::YES,
            Self::Timeout(_) => idempotent == Idempotent::YES,
            // 503 means that it was not executed; after a 504 it may have been.
            Self::Problem { status, .. } => match *status {
                StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => true,
                // It lasts until an operator makes room.
                StatusCode::INSUFFICIENT_STORAGE => false,
                status => {
                    idempotent == Idempotent::YES && (status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT)
                }
            },
            Self::Setup(_) | Self::Ended(_) | Self::Garbled(_) => false,
        }
    }

    /// Whether the user has published too much. That passes after [`Self::retry_after`].
    pub(super) fn is_publish_rate(&self) -> bool {
        matches!(self, Self::Problem { code, .. } if code == "publish-rate")
    }

    /// Whether the attempt to connect failed.
    pub(super) fn is_connect_error(&self) -> bool {
        matches!(self, Self::Unanswered { source, .. } if source.is_connect())
    }

    /// The invalid line of the body, counted from 1.
    #[must_use]
    pub fn line(&self) -> Option<usize> {
        if let Self::Problem { line, .. } = self { *line } else { None }
    }

    /// The problem with TLS, if that is the cause.
    #[must_use]
    pub fn tls_fault(&self) -> Option<TlsFault> {
        if let Self::Unanswered { source, .. } = self { TlsFault::of(source) } else { None }
    }

    pub(super) fn retry_after(&self) -> Duration {
        let Self::Problem { retry_after, .. } = *self else { return Duration::ZERO };
        if self.is_foreign() { retry_after.min(FOREIGN_PAUSE_MAX) } else { retry_after }
    }
}
