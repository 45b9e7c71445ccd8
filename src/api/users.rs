//! What the cluster knows about one user.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::presence::UserBody;
use super::revocations::ListedRevocation;
use super::streams::OpenStream;

#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct UserReport {
    pub(crate) id: String,
    /// The user's open streams: at most 100 per node.
    pub(crate) streams: Vec<OpenStream>,
    /// A lower bound on how many of the user's streams are omitted from `streams`. `/cluster/streams` lists all of
    /// them.
    pub(crate) more_streams: usize,
    pub(crate) presence: UserBody,
    /// The active revocation of this user's tokens (by `subject`), if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) revocation: Option<ListedRevocation>,
    /// The user's recent events, oldest first.
    pub(crate) history: Vec<UserRecord>,
    /// For each node, whether it responded and how far back its records of the user reach.
    pub(crate) nodes: Vec<AskedNode>,
    /// Whether the message was sent to the user. Present only if the request has the `message` or `topic` parameter.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) verdict: Option<VerdictBody>,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub(crate) struct UserRecord {
    /// When the event occurred, according to the node's clock. RFC 3339, with millisecond precision.
    #[schema(format = DateTime)]
    pub(crate) time: String,
    pub(crate) node: u64,
    /// What happened: `opened` (a stream opened), `gap` (a stream reported missing messages), `ended` (a stream closed)
    /// or `refused` (a request was rejected).
    pub(crate) kind: String,
    /// The id of the stream on its node. Absent for a rejected request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stream: Option<u64>,
    /// A human-readable description. Its wording may change.
    pub(crate) text: String,
}

#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub(crate) struct AskedNode {
    pub(crate) node: u64,
    /// Whether the node responded.
    pub(crate) answered: bool,
    /// The node's records of the user are complete after this time. Absent if the node didn't respond, or keeps no
    /// records. RFC 3339.
    #[schema(format = DateTime)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<String>,
    /// A human-readable description. Its wording may change.
    pub(crate) text: String,
}

/// Whether a node wrote a message to one of the user's streams. The broker can't tell whether the client received or
/// processed the message.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[schema(as = Verdict)]
pub(crate) struct VerdictBody {
    /// `sent`, `not-sent` or `unknown`.
    pub(crate) outcome: String,
    /// The cause of the outcome, such as `narrowed` or `token-expired`. The operations guide lists the causes under "A
    /// message didn't arrive". Later releases may add causes.
    pub(crate) cause: String,
    /// The outcome and the evidence, as human-readable text. Its wording may change.
    pub(crate) text: String,
    /// The verdict, divided into parts for display.
    pub(crate) explanation: Explanation,
}

/// A verdict as `repl user` and the console show it. Its wording may change.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[schema(as = VerdictExplanation)]
pub(crate) struct Explanation {
    /// The outcome and its cause in one short sentence.
    pub(crate) headline: String,
    /// What to do next.
    pub(crate) fix: String,
    /// The records that support the verdict.
    pub(crate) evidence: String,
}
