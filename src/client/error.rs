//! Why a request failed.

use std::time::Duration;

use reqwest::StatusCode;
use thiserror::Error;

use super::{Server, TlsFault};

/// Why a request failed, or a stream ended.
#[derive(Debug, Error)]
#[non_exhaustive]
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
    /// The server refused the request, with these problem details (RFC 9457). If the server is not a node, `code` is
    /// the HTTP status.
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
    /// A transport error. Its message names only the server, not the full URL with its query.
    pub(super) fn unanswered(server: &Server, source: reqwest::Error) -> Self {
        Self::Unanswered { server: server.clone(), source: source.without_url() }
    }

    /// The error for a request that isn't sent, because every node would reject it in this way.
    pub(super) fn local(status: StatusCode, code: &str, detail: &str) -> Self {
        Self::Problem {
            status,
            code: code.to_owned(),
            detail: detail.to_owned(),
            line: None,
            retry_after: Duration::ZERO,
        }
    }

    /// The error for an input that exceeds the limits of every node.
    pub(crate) fn too_large(detail: &str) -> Self {
        Self::local(StatusCode::PAYLOAD_TOO_LARGE, "too-large", detail)
    }

    /// Whether the response came from something other than a node, such as a proxy.
    pub(crate) fn is_foreign(&self) -> bool {
        matches!(self, Self::Garbled(_))
            || matches!(self, Self::Problem { status, code, .. } if code == status.as_str())
    }

    /// Whether the body's size may have caused this timeout or broken connection, so that a smaller body may succeed.
    pub(super) fn may_be_due_to_size(&self) -> bool {
        match self {
            Self::Timeout(_) | Self::Problem { status: StatusCode::REQUEST_TIMEOUT, .. } => true,
            // A server that refuses a body may close the connection while it is being sent.
            Self::Unanswered { .. } => !self.is_connect_error(),
            Self::Problem { .. } | Self::Setup(_) | Self::Ended(_) | Self::Garbled(_) => false,
        }
    }

    /// Whether the server was unavailable, and has certainly not executed the request. After a 504 it may have.
    pub(super) fn was_not_executed(&self) -> bool {
        self.is_connect_error()
            || matches!(self.status(), Some(StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS))
    }

    /// Whether the address seems to belong to another website: the response is a redirect, or has a success status but
    /// a body that no node sends.
    pub(super) fn is_other_site(&self) -> bool {
        matches!(self, Self::Garbled(_)) || self.status().is_some_and(|status| status.is_redirection())
    }

    /// Whether the user has exceeded their publish rate. A retry can succeed after `Retry-After`.
    pub(super) fn is_publish_rate(&self) -> bool {
        matches!(self, Self::Problem { code, .. } if code == "publish-rate")
    }

    /// Whether the attempt to connect failed.
    pub(super) fn is_connect_error(&self) -> bool {
        matches!(self, Self::Unanswered { source, .. } if source.is_connect())
    }

    /// The invalid line of the body, counted from 1.
    pub(crate) fn line(&self) -> Option<usize> {
        if let Self::Problem { line, .. } = self { *line } else { None }
    }

    /// The problem with TLS, if that is the cause.
    pub(crate) fn tls_fault(&self) -> Option<TlsFault> {
        if let Self::Unanswered { source, .. } = self { TlsFault::of(source) } else { None }
    }

    pub(super) fn status(&self) -> Option<StatusCode> {
        if let Self::Problem { status, .. } = self { Some(*status) } else { None }
    }
}
