//! The rules that judge a world, each named by its breach.

use super::checker::Violation;
use super::honesty::Flow;

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "the fields are printed")]
pub(super) enum Breach {
    // Safety: docs/guarantees.md.
    /// What the [checker](super::checker) finds in the history.
    Guarantee(Violation),
    /// A node didn't have a message right after it had acknowledged it.
    NotReadable { node: String, key: String },
    /// A key was sent again with another message, and not refused.
    KeyReused { key: String, status: u16 },
    /// A repeat was stored anew, although its topic had to keep the key.
    KeyForgotten { key: String, seqs: [u64; 2] },
    /// `createdAt` is earlier than that of the message before.
    TimeWentBack { id: String },
    /// A topic keeps more or less than its retention says.
    WrongRetention { topic: String },
    /// A status that this request must never get, or a stream that is refused for good.
    Unexpected(String),
    /// A raw stream ended quietly with other pieces than those of its answer, or of two writers not just one went on.
    WrongAnswer { topic: String, pieces: Vec<String> },
    /// A topic whose writer has died has no end, two, or not the same on all nodes.
    WrongEnd { topic: String },
    /// A stream got a message that was published after its user was revoked.
    SentToRevoked { user: String, id: String },
    /// A node has more members, tickets, revocations or subscriptions than its settings allow.
    BeyondLimit { kind: &'static str, count: u64 },
    /// A backup couldn't be saved, verified or restored, or lacks messages.
    BadBackup(String),
    /// A node exited without being told to, or didn't start.
    NodeEnded { node: usize, last_line: String },
    /// An ephemeral node exited without being told to, or panicked.
    EphemeralFailed { line: String },
    /// Any thread of a node did, or a debug assertion failed.
    Panicked { node: usize, line: String },
    /// A node found damage in a store that no fault has touched.
    DamagedItself { node: usize, line: String },
    /// A single node doesn't start at all because one message is damaged.
    DamageSpread { last_line: String },

    // Safety: docs/presence.md, webhook.md and outbox.md.
    /// A user whose page stayed open was logged as `left`.
    FalseLeave { user: String },
    /// A user is still a member long after their page was closed.
    LateLeave { user: String },
    /// A request of the webhook is too large, wrongly signed, or has the id of another body.
    BadWebhookRequest(String),
    /// The webhook keeps posting messages of a topic that was deleted.
    PostedAfterDeletion { topic: String },
    /// A receiver that was always quick missed rows, and not because its sender was new.
    RowsOutranWebhook,
    /// Without a fault, a row waited long behind those of a topic that keeps one message.
    LateRow,
    /// The rows that were published are not those that were committed, each once and in order. This is the first wrong one.
    WrongRow { expected: Option<u64>, found: Option<u64> },
    /// A row that can't be published is not in its table with the reason.
    RefusedRowMissing,

    // Honesty.
    /// It stood still for 30 s, and no finding named it.
    SilentStandstill(Flow),
    /// The receiver of the webhook missed messages, and no finding ever said so.
    SilentWebhookLoss,

    // Rest.
    /// What a world waits for didn't happen in time. It ends there.
    Stuck(String),
    /// The webhook repeats a request that is too much for its receiver, unchanged.
    WebhookNeverShrinks,
    /// A node can't read all its messages 30 s after the damage.
    SlowRepair { node: usize },
    /// A node holds more descriptors, disk or memory than before the load, or still has a finding.
    NotAtRest { node: usize, what: String },
    /// A node keeps a damaged store that it has set aside, and no finding says so.
    SetAsideStays { node: usize },
}

impl Breach {
    /// The name of its rule.
    pub(super) fn name(&self) -> String {
        let text = match self {
            Self::Guarantee(violation) => format!("{violation:?}"),
            Self::SilentStandstill(_) => return format!("{self:?}"),
            _ => format!("{self:?}"),
        };
        text.chars().take_while(char::is_ascii_alphanumeric).collect()
    }
}
