//! Open streams.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Open;

#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OpenStream {
    /// The node that serves the stream. Absent in the response of `GET /streams`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<u64>,
    /// The stream's id, which is unique on its node. Later streams have higher ids.
    pub(crate) id: u64,
    /// The client's address, or the proxy's address if the proxy isn't trusted. Includes the port, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
    /// The `sub` of the token, or the `as` parameter if the node doesn't require tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    /// The stream's topics.
    pub(crate) topics: Vec<String>,
    /// The stream's patterns. `topics` and `match` together list at most 10 entries.
    #[serde(rename = "match")]
    pub(crate) patterns: Vec<String>,
    /// How many of the stream's topics and patterns are omitted from `topics` and `match`.
    pub(crate) more: usize,
    /// The number of topics and users whose presence the stream reports.
    pub(crate) watched: usize,
    /// When the stream was opened. RFC 3339, with millisecond precision.
    #[schema(format = DateTime)]
    pub(crate) since: String,
    #[schema(value_type = OpenStreamPhase)]
    pub(crate) phase: Open<OpenStreamPhase>,
    /// `true` if the stream has fallen so far behind that its next messages are no longer buffered in memory, or if its
    /// client hasn't read anything for a second.
    pub(crate) slow: bool,
    /// Bytes of events sent.
    pub(crate) bytes: u64,
    /// How many messages the stream lags behind the newest message on its node. The count includes topics that the
    /// stream doesn't subscribe to, but is 0 if the stream is up to date with its own topics.
    pub(crate) behind: u64,
    /// How long the node has been waiting for the client to read pending data, in milliseconds. After 25,000 ms, the
    /// stream is closed.
    pub(crate) blocked_ms: u64,
}

/// A stream is `waiting` until its node has received the messages that the client has already seen on another node. It
/// is in `history` while it replays past messages, `catching-up` while it recovers from falling behind, and otherwise
/// `live`.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = StreamPhase)]
pub(crate) enum OpenStreamPhase {
    Waiting,
    History,
    CatchingUp,
    Live,
}

/// A page of the cluster's streams, sorted by node. Each node's oldest stream comes first.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub(crate) struct ClusterStreams<T = OpenStream> {
    #[schema(value_type = Vec<OpenStream>)]
    pub(crate) streams: Vec<T>,
    /// Send this as `after` for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
    /// The ids of the nodes that didn't respond. Their streams are missing from the list.
    pub(crate) unanswered: Vec<u64>,
}
