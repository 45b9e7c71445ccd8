//! The responses to batch publishes. A [`LinesBody`] has all the fields of a [`BatchBody`], so `repl pub` parses both
//! responses as a `BatchBody`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub(crate) struct BatchBody<T = BatchMessage> {
    /// One result for each line of the request, in the same order.
    #[schema(value_type = Vec<BatchMessage>)]
    pub(crate) messages: Vec<T>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub(crate) struct BatchMessage {
    /// The message's cursor.
    pub(crate) id: String,
    /// The message's sequence number in its topic, starting at 1. It is 0 if you publish to another user's inbox
    /// (`inbox:USER`) and your token has no explicit permission for that topic.
    pub(crate) seq: u64,
    /// Whether the message had already been stored with this idempotency key.
    pub(crate) repeated: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct LinesBody {
    /// One result for each line of the request, in the same order.
    pub(crate) messages: Vec<StoredLine>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct StoredLine {
    pub(crate) topic: String,
    /// The message's cursor.
    pub(crate) id: String,
    /// The message's sequence number in its topic, starting at 1. It is 0 if you publish to another user's inbox
    /// (`inbox:USER`) and your token has no explicit permission for that topic.
    pub(crate) seq: u64,
    /// Whether the message had already been stored with this idempotency key.
    pub(crate) repeated: bool,
}
