//! Turns the errors of other modules into problems.

use super::Problem;
use crate::auth::{ClaimError, HubTokenError, TokenError};
use crate::domain::{
    CursorError, EventTypeError, HeadersError, IdempotencyKeyError, JsonError, NodeId, POLICIES_MAX, PatternError,
    TopicNameError, UserIdError, json_error,
};
use crate::http::ErrorCode;
use crate::http::server::ReservationLost;
use crate::mercure::{SelectorError, UpdateError};
use crate::node::{
    AdminCommandError, AdminCommandRefused, HistoryError, NoRoom, NotReady, ProbeFailure, VOTERS_MAX, WriteError,
};
use crate::state::Refusal;

impl From<WriteError> for Problem {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Refused(refusal) => refusal.into(),
            WriteError::NoLeader => Self::new(
                ErrorCode::NoLeader,
                "Nothing was written. Retry: a leader is elected within seconds if a majority of the voters is up and \
                 connected; see /cluster.",
            ),
            WriteError::Stopping => {
                Self::new(ErrorCode::Stopping, "Nothing was written. Retry on another node, or when this one is back.")
            }
            WriteError::NotUpgraded { nodes } => {
                let names: Vec<_> = nodes.iter().map(|node| format!("node {node}")).collect();
                let detail = format!(
                    "The cluster stays in an older data format until you upgrade or start {}. If a node is lost for good, \
                     run `repl cluster remove`.",
                    names.join(" and ")
                );
                Self::new(ErrorCode::NotUpgraded, detail)
                    .with("nodes", nodes.into_iter().map(NodeId::get).collect::<Vec<_>>())
            }
            WriteError::Unknown { waited } => Self::new(
                ErrorCode::OutcomeUnknown,
                format!(
                    "The cluster did not confirm the write within {} ms. It may still be applied. Retrying is safe for \
                     creating a topic and for publishing with the same Idempotency-Key. Check the topic before you \
                     change or delete it again.",
                    waited.as_millis()
                ),
            )
            .with("outcome", "unknown"),
        }
    }
}

impl From<AdminCommandError> for Problem {
    fn from(error: AdminCommandError) -> Self {
        match error {
            AdminCommandError::Refused(refused) => refused.into(),
            AdminCommandError::NoLeader => Self::new(
                ErrorCode::NoLeader,
                "The change was probably not made. It needs a leader, which is elected within seconds if a majority of the \
                 voters is up and connected. Start the missing voters first, even to remove one. If they are lost for good, \
                 see `repl recover --help`.",
            ),
            AdminCommandError::Unreachable { node } => Self::new(
                ErrorCode::NodeUnreachable,
                format!(
                    "Node {node} did not respond. Check that it is running, and try again. If it is gone for good, remove it."
                ),
            ),
        }
    }
}

impl From<AdminCommandRefused> for Problem {
    fn from(refused: AdminCommandRefused) -> Self {
        match refused {
            AdminCommandRefused::NotLeader => AdminCommandError::NoLeader.into(),
            AdminCommandRefused::UnknownNode { node } => {
                Self::new(ErrorCode::NodeNotFound, format!("No node has the id {node}. See /cluster for the nodes."))
            }
            AdminCommandRefused::LastVoter { node } => {
                Self::new(ErrorCode::LastVoter, format!("Node {node} is the only voter. Add another node first."))
            }
            AdminCommandRefused::QuorumAtRisk { node, voters, answering: reachable } => Self::new(
                ErrorCode::QuorumAtRisk,
                format!(
                    "Without node {node} there would be {voters} voters, only {reachable} of them reachable: nothing \
                     could be written. Restart the unreachable voters, or remove them first if they are permanently \
                     lost. If they are about to come back, use `force`."
                ),
            )
            .with("voters", voters)
            .with("answering", reachable),
            AdminCommandRefused::VotersFull => Self::new(
                ErrorCode::VotersFull,
                format!("There are {VOTERS_MAX} voters already, and more would make writes slower. Remove one first."),
            ),
            AdminCommandRefused::NotCaughtUp { node } => Self::new(
                ErrorCode::NotCaughtUp,
                format!("Node {node} is unreachable, or lags behind the leader. Wait until its lag in /cluster is 0."),
            ),
            AdminCommandRefused::NotVoter { node } => Self::new(
                ErrorCode::NotVoter,
                format!("Node {node} is a learner. Promote it first, or choose a voter."),
            ),
            AdminCommandRefused::NoSuccessor => Self::new(
                ErrorCode::NotCaughtUp,
                "No other voter is reachable, so none could become leader. Start one, or add a node.",
            ),
            AdminCommandRefused::Busy => {
                Self::new(ErrorCode::Busy, "The membership is already being changed. Check /cluster, and try again.")
            }
        }
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::TopicNotFound => Self::topic_not_found(),
            Refusal::TopicExists { existing } => Self::topic_exists(existing),
            Refusal::TicketsFull => Self::new(
                ErrorCode::TicketsFull,
                "The cluster has reached its limit of tickets (`--max-tickets`). Retry after some have expired.",
            ),
            Refusal::RevocationsFull => Self::new(
                ErrorCode::RevocationsFull,
                "The cluster has reached its limit of revocations (`--max-revocations`). Each revocation is kept for \
                 `--token-life-max` plus one minute, so lower that setting to the lifetime of your tokens. If you must \
                 revoke a token now, lift an old revocation.",
            ),
            Refusal::TopicsFull => Self::new(
                ErrorCode::TopicsFull,
                "The cluster has reached its limit of topics (`--max-topics`). Delete topics that are no longer needed.",
            ),
            Refusal::SubjectTicketsFull => Self::new(
                ErrorCode::SubjectTicketsFull,
                "This subject has reached its limit of tickets (`--max-tickets-per-subject`). Reuse existing tickets: \
                 each can open any number of streams until it expires.",
            ),
            Refusal::TopicEnded => Self::new(
                ErrorCode::TopicEnded,
                "Nothing was stored: a final message closed the topic. Publish to another topic, or delete this one first.",
            ),
            Refusal::WriterSeqReused { .. } => Self::new(
                ErrorCode::WriterSeqReused,
                "Nothing was stored: the topic already has a message with this `writerSeq`, or a higher one.",
            ),
            Refusal::PolicyNotFound => Self::policy_not_found(),
            Refusal::PoliciesFull => Self::new(
                ErrorCode::PoliciesFull,
                format!("There are {POLICIES_MAX} policies already. Use patterns that match more topics."),
            ),
            // This is a generic fallback: the handler of `POST /messages` builds its own error, with the rejected line
            // and the cause.
            Refusal::Item(_) => Self::new(ErrorCode::InvalidBody, "Nothing was stored: a line was refused."),
            Refusal::Revoked => Self::invalid_token("revoked", "The token was revoked."),
            Refusal::KeyReused { .. } => Self::new(
                ErrorCode::KeyReused,
                "Use a new key for a new message. A retry has to send exactly the same message.",
            ),
        }
    }
}

impl From<NoRoom> for Problem {
    fn from(no_room: NoRoom) -> Self {
        let problem = |cause: &str, remedy: &str| {
            let detail = format!("Nothing was written: {cause}. Delete topics, lower their retention, or {remedy}.");
            Self::new(ErrorCode::StorageFull, detail)
        };
        match no_room {
            NoRoom::Disks(nodes) => problem("the disks of the cluster are nearly full", "enlarge the disks")
                .with("nodes", nodes.into_iter().map(NodeId::get).collect::<Vec<_>>()),
            NoRoom::VotersDown(nodes) => {
                let detail = "Nothing was written: too few voters with free disk space are up. Retry: publishes resume when the \
                              missing voters are back; see /cluster.";
                Self::new(ErrorCode::NoLeader, detail)
                    .with("missing", nodes.into_iter().map(NodeId::get).collect::<Vec<_>>())
            }
            NoRoom::Total(bytes) => {
                problem("all topics together are at their limit", "raise `--max-total-bytes`").with("maxBytes", bytes)
            }
        }
    }
}

impl From<HistoryError> for Problem {
    fn from(error: HistoryError) -> Self {
        match &error {
            HistoryError::TopicNotFound => Self::topic_not_found(),
            HistoryError::Storage(_) => Self {
                detail: "This node can't read these messages; see its log. Retry, or use another node.".to_owned(),
                ..Self::internal(&error)
            },
        }
    }
}

impl From<TokenError> for Problem {
    fn from(error: TokenError) -> Self {
        let is_too_long = matches!(error, TokenError::Claim(ClaimError::TooLong { .. }));
        let detail = error_as_sentence(&format!("{error}{}", if is_too_long { " (`--token-life-max`)" } else { "" }));

        // The token's verification key is still being fetched, so a retry may succeed.
        if error == TokenError::NewKey {
            return Self::new(ErrorCode::NotReady, detail);
        }
        Self::invalid_token(error.reason(), detail)
    }
}

impl From<HubTokenError> for Problem {
    fn from(error: HubTokenError) -> Self {
        match error {
            HubTokenError::Token(error) => error.into(),
            _ => Self::invalid_token(error.reason(), error_as_sentence(&error)),
        }
    }
}

impl From<ReservationLost> for Problem {
    fn from(_: ReservationLost) -> Self {
        Self::new(
            ErrorCode::NotReady,
            "Too many large responses are under way. Send fewer requests at once, and try again.",
        )
    }
}

impl From<NotReady> for Problem {
    fn from(reason: NotReady) -> Self {
        let problem = Self::new(ErrorCode::NotReady, format!("Use another node for now: {reason}."));
        match reason {
            NotReady::NoMajority { voters, missing } => {
                let missing: Vec<u64> = missing.into_iter().map(NodeId::get).collect();
                problem.with("voters", voters).with("answering", voters - missing.len()).with("missing", missing)
            }
            // `NoRoom`: the disk is full.
            NotReady::Starting
            | NotReady::CatchingUp { .. }
            | NotReady::NoRoom
            | NotReady::NoLeader
            | NotReady::Stopping => problem,
        }
    }
}

impl From<ProbeFailure> for Problem {
    fn from(failure: ProbeFailure) -> Self {
        match failure {
            ProbeFailure::NotReady(reason) => reason.into(),
            ProbeFailure::DiskStalled | ProbeFailure::TwoClusters => {
                Self::new(ErrorCode::NotReady, format!("Use another node for now: {failure}."))
            }
            ProbeFailure::NoVote | ProbeFailure::RolloutHeld { .. } | ProbeFailure::NotLinked { .. } => {
                Self::new(ErrorCode::NotReady, format!("Don't stop another node yet: {failure}."))
            }
        }
    }
}

macro_rules! codes {
    ($($error:ty => $code:ident,)*) => {
        $(impl From<$error> for Problem {
            fn from(error: $error) -> Self {
                Self::new(ErrorCode::$code, error_as_sentence(&error))
            }
        })*
    };
}

codes! {
    TopicNameError => InvalidTopicName,
    UserIdError => InvalidUser,
    CursorError => InvalidCursor,
    IdempotencyKeyError => InvalidKey,
    EventTypeError => InvalidBody,
    HeadersError => InvalidBody,
    UpdateError => InvalidBody,
    SelectorError => InvalidQuery,
}

impl From<PatternError> for Problem {
    fn from(error: PatternError) -> Self {
        match &error {
            // Both errors mean that a wildcard is misplaced.
            PatternError::RestNotLast | PatternError::PartOfLevel => {
                Self::new(ErrorCode::InvalidPattern, error_as_sentence(&error))
            }
            PatternError::Name(source) => Self::new(ErrorCode::InvalidPattern, error_as_sentence(source)),
        }
    }
}

impl From<JsonError> for Problem {
    fn from(error: JsonError) -> Self {
        match error {
            JsonError::Syntax(_) => Self::new(ErrorCode::MalformedJson, error_as_sentence(&error)),
            JsonError::TooDeep => Self::new(ErrorCode::InvalidBody, error_as_sentence(&error)),
        }
    }
}

impl From<serde_json::Error> for Problem {
    fn from(error: serde_json::Error) -> Self {
        let code = if error.is_data() { ErrorCode::InvalidBody } else { ErrorCode::MalformedJson };
        Self::new(code, error_as_sentence(&json_error(&error)))
    }
}

/// An error's message as a sentence. Our errors are lower case, without a final dot.
fn error_as_sentence(error: &dyn ToString) -> String {
    let message = error.to_string();
    let mut characters = message.chars();
    let first = characters.next().map(char::to_uppercase).into_iter().flatten();
    first.chain(characters).chain(['.']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_a_membership_change_without_a_leader_says_to_start_the_missing_voters() {
        let problem = format!("{:?}", Problem::from(AdminCommandError::NoLeader));
        assert!(problem.contains("Start the missing voters first, even to remove one"), "{problem}");
    }
}
