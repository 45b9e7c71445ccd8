//! Findings: the problems that a health check can detect, each with advice for the operator.

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{FindingCode, ObservedNode, Severity};
use crate::domain::{NodeId, Timestamp};

/// A problem detected by the health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Finding {
    pub(crate) code: FindingCode,
    pub(crate) status: Severity,
    /// The id of the node that the warning is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<u64>,
    /// Human-readable description.
    pub(crate) text: String,
    /// What to do.
    pub(crate) advice: String,
    /// The underlying error. Only for admins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
    /// When the responding node noticed the problem, in milliseconds since 1970. Absent during the first second of the
    /// problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<u64>,
    /// The URL of the manual's section on this warning, relative to `/docs/`.
    pub(crate) help: String,
}

/// A finding's code and node id, which identify it across health checks even if its text changes.
pub(super) type Key = (FindingCode, Option<u64>);

impl Finding {
    pub(super) fn new(code: FindingCode, node: Option<NodeId>, text: String, advice: &str) -> Self {
        Self {
            code,
            status: code.severity(),
            node: node.map(NodeId::get),
            text,
            advice: advice.to_owned(),
            cause: None,
            since: None,
            help: format!("operations#{}", code.section()),
        }
    }

    /// The message for when the problem is resolved, if it needs one. A finding about a node that has left needs none.
    pub(super) fn resolution(&self, node: Option<&ObservedNode>) -> Option<String> {
        let template = self.code.resolution()?;
        if self.node.is_none() {
            return Some(template.to_owned());
        }

        let node = node?;
        Some(template.replace("{id}", &node.id.to_string()).replace("{node}", &node.to_string()))
    }

    /// Whether this is more than a notice. A notice has the status `ok`, and must trigger no alert.
    pub(crate) fn needs_attention(&self) -> bool {
        self.status != Severity::Ok
    }

    /// What is wrong and what to do, with the cause if there is one.
    pub(crate) fn line(&self) -> String {
        let cause = self.cause.as_ref().map(|cause| format!(" Cause: {cause}"));
        format!("{} {}{}", self.text, self.advice, cause.unwrap_or_default())
    }

    pub(super) fn key(&self) -> Key {
        (self.code, self.node)
    }
}

pub(super) fn format_bytes(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

/// RFC 3339 without fractional seconds.
pub(super) fn format_rfc3339_seconds(time: Timestamp) -> String {
    jiff::Timestamp::from_second((time.as_millis() / 1_000).cast_signed()).unwrap_or_default().to_string()
}
