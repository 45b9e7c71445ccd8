//! The invariants of a scenario, each named after its violation.

use super::checker::Anomaly;
use super::stalls::Activity;

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "the fields are printed")]
pub(super) enum Violation {
    // Safety: docs/guarantees.md.
    /// An anomaly that the [checker](super::checker) found in the history.
    Anomaly(Anomaly),
    /// A read-your-writes violation: a node didn't have a message right after it had acknowledged it.
    NotReadable { node: String, key: String },
    /// A voter answered a read without a message that was acknowledged before the read began.
    StaleRead { node: String, key: String },
    /// An idempotency key was reused for a different message, and the request was not refused.
    KeyReused { key: String, status: u16 },
    /// A retry was stored as a new message, although its topic still had to remember the key.
    KeyForgotten { key: String, seqs: [u64; 2] },
    /// A message's `createdAt` is earlier than that of its predecessor.
    TimestampRegression { id: String },
    /// A topic keeps more or fewer messages than its retention specifies.
    WrongRetention { topic: String },
    /// A request got a status that it must never get, or a stream was refused permanently.
    UnexpectedResponse(String),
    /// A raw stream ended cleanly with the wrong chunks, or not exactly one of two competing writers finished.
    WrongChunks { topic: String, chunks: Vec<String> },
    /// An abandoned topic has no end message, has two, or differs between nodes.
    WrongEnd { topic: String },
    /// A stream delivered a message that was published after its user was revoked.
    SentToRevoked { user: String, id: String },
    /// A node has more members, tickets, revocations or subscriptions than its settings allow.
    LimitExceeded { kind: &'static str, count: u64 },
    /// A backup couldn't be saved, verified or restored, or lacks messages.
    BadBackup(String),
    /// After the volumes were restored, a new message got the id of a lost one.
    IdReused { id: String },
    /// A reader that resumed after a lost message got no gap, or not all new messages.
    LostCursorAccepted { received: Vec<String> },
    /// A node exited without being told to, or didn't start.
    UnexpectedExit { node: usize, last_line: String },
    /// An ephemeral node exited without being told to, or panicked.
    EphemeralFailed { line: String },
    /// A thread of a node panicked, or a debug assertion failed.
    Panicked { node: usize, line: String },
    /// A node found corruption in a store that no fault had touched.
    SpontaneousCorruption { node: usize, line: String },
    /// A node reported that the data of nodes differs, or began to replace its store for that reason.
    ReportedDifference { node: usize, line: String },
    /// A single node refused to start because one message was corrupt.
    StartFailedOnCorruptMessage { last_line: String },

    // Safety: docs/presence.md, webhook.md and outbox.md.
    /// A user whose page stayed open was logged as `left`.
    FalseLeave { user: String },
    /// A user is still a member long after their page was closed.
    LateLeave { user: String },
    /// A request of the webhook is too large, wrongly signed, or has the id of another body.
    BadWebhookRequest(String),
    /// The webhook keeps posting messages of a topic that was deleted.
    PostedAfterDeletion { topic: String },
    /// The webhook missed messages that their topic had evicted by number or size, although they fit in the backlog.
    LostDespiteBacklog { topic: String },
    /// The webhook missed outbox rows of a topic with the default retention, although its receiver always responded
    /// promptly.
    RowsOutranWebhook,
    /// Without any fault, an outbox row was delayed by earlier rows for a topic that keeps one message.
    LateRow,
    /// The published rows are not the committed rows, each once and in order. The fields show the first difference.
    WrongRow { expected: Option<u64>, found: Option<u64> },
    /// A row that can't be published was not left in its table with the reason.
    RefusedRowMissing,

    // Stall reporting.
    /// An activity stalled for 30 s, and no finding reported it.
    UnreportedStall(Activity),
    /// The webhook's receiver missed messages, and no finding ever reported it.
    UnreportedWebhookLoss,

    // Liveness and quiescence.
    /// A condition that the scenario waited for was not met in time, which aborts the scenario.
    Timeout(String),
    /// A subscriber of this node got no new messages during a fault, although a majority accepted publishes.
    StrandedSubscriber { node: usize },
    /// The webhook keeps retrying a request that is too large for its receiver, without splitting it.
    WebhookNeverShrinks,
    /// A node can't read all its messages 30 s after the damage.
    SlowRepair { node: usize },
    /// A node uses more descriptors, disk space or memory than before the load, or still reports a finding.
    NotQuiescent { node: usize, what: String },
    /// A node has kept a damaged store for inspection, and no health warning reports it.
    UnreportedSetAsideStore { node: usize },
}

impl Violation {
    /// The name of the variant, by which reports group violations.
    pub(super) fn name(&self) -> String {
        let text = match self {
            Self::Anomaly(anomaly) => format!("{anomaly:?}"),
            Self::UnreportedStall(_) => return format!("{self:?}"),
            _ => format!("{self:?}"),
        };
        text.chars().take_while(char::is_ascii_alphanumeric).collect()
    }
}
