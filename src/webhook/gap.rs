//! The gaps that tell the receiver of lost messages.

use serde::Serialize;

use crate::domain::{Cursor, TopicName};
use crate::node::LostMessages;

#[derive(Debug)]
pub(super) struct Gap {
    pub(super) reason: Reason,
    pub(super) requested: Cursor,
    pub(super) first_available: Cursor,
    pub(super) lost: LostMessages,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Reason {
    Retention,
    Epoch,
    Recreated,
    /// The operator has skipped a message with `repl webhook skip`.
    Skipped,
}

/// The data of a `repl.gap` event, plus the webhook's own field `truncated`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct GapBody<'a> {
    requested: String,
    first_available: String,
    reason: Reason,
    topics: Vec<&'a TopicName>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    truncated: bool,
}

impl Gap {
    pub(super) fn json(&self) -> String {
        let body = GapBody {
            requested: self.requested.to_string(),
            first_available: self.first_available.to_string(),
            reason: self.reason,
            topics: self.lost.topics.iter().collect(),
            truncated: self.lost.is_truncated,
        };
        serde_json::to_string(&body).expect("texts always have a JSON form")
    }
}
