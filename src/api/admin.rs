//! The request and response bodies that are used only on the admin socket.

use serde::{Deserialize, Serialize};

use crate::domain::NodeId;

/// The HTTP header of a backup response that counts the messages left out because the store is damaged.
pub(crate) const MISSING_MESSAGES: &str = "repl-missing-messages";

/// The HTTP header of a backup response that says whether the node had caught up with a leader: `true` or `false`.
pub(crate) const RECENT: &str = "repl-recent";

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TransferBody {
    /// The next leader. Default: the most advanced voter.
    pub(crate) to: Option<NodeId>,
}

/// The response to a request to rebalance streams.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct RebalanceBody {
    pub(crate) nodes: Vec<RebalancedNode>,
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct RebalancedNode {
    pub(crate) id: NodeId,
    /// How many streams the node asks to reconnect to other nodes.
    pub(crate) streams: u64,
}

/// Whether all nodes have the same data.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct VerificationBody {
    /// The log entry at which the nodes were compared.
    pub(crate) entry: u64,
    pub(crate) nodes: Vec<DigestBody>,
    /// Whether every node responded, and with the same digest (checksum of its state).
    pub(crate) equal: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) difference: Option<DifferenceBody>,
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct DigestBody {
    pub(crate) id: NodeId,
    /// Null if the node did not respond in time.
    pub(crate) digest: Option<String>,
}

/// The first difference between two nodes.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct DifferenceBody {
    pub(crate) nodes: [NodeId; 2],
    /// Null if the difference isn't in a topic, or the topic was deleted.
    pub(crate) topic: Option<String>,
    /// The position of a message. Null if the difference isn't in a message.
    pub(crate) position: Option<u64>,
}

/// What follows from keeping the data of one node.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct KeepBody {
    /// The node whose data is kept.
    pub(crate) node: NodeId,
    /// The nodes that will replace their stores.
    pub(crate) replacing: Vec<NodeId>,
    /// The nodes that were not compared, or haven't confirmed the choice.
    pub(crate) unreached: Vec<NodeId>,
}

/// The status of the webhook on the leader.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WebhookBody {
    /// The leader's id.
    pub(crate) node: NodeId,
    /// Whether a webhook is configured on the leader.
    pub(crate) on: bool,
    /// The age of the oldest undelivered message.
    pub(crate) lag_seconds: u64,
    /// The number of messages that the leader has delivered since its process started.
    pub(crate) delivered: u64,
    pub(crate) last_answer: Option<AnswerBody>,
    pub(crate) stuck: Option<StuckBody>,
    /// The cursor after which a new leader would resume delivery, once one is saved.
    pub(crate) saved: Option<String>,
}

/// The result of a webhook request: the HTTP status, or the error if there was no response.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct AnswerBody {
    pub(crate) at: String,
    pub(crate) text: String,
}

/// A message or a gap whose delivery fails even when it is sent alone.
#[derive(Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct StuckBody {
    pub(crate) id: String,
    /// The message's topic, or null for a gap.
    pub(crate) topic: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SkipBody {
    pub(crate) id: String,
}
