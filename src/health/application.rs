//! The findings about the application: its token issuer, auth URL, outbox, webhook and presence logs.

use std::time::Duration;

use super::finding::format_rfc3339_seconds;
use super::{Finding, FindingCode};
use crate::domain::{Cursor, NodeId, Timestamp, TopicName};

impl Finding {
    pub(crate) fn issuer_unreachable(node: NodeId, cause: String) -> Self {
        let text = format!("Node {node} can't fetch the keys of the token issuer, so tokens with new keys don't work.");
        let advice = "Check the issuer, and `--token-jwks-url`.";
        Self { cause: Some(cause), ..Self::new(FindingCode::IssuerUnreachable, Some(node), text, advice) }
    }

    pub(crate) fn auth_unreachable(node: NodeId, cause: String) -> Self {
        let text = format!("Node {node} gets no response, or an error, from the auth URL, so users can't sign in.");
        let advice = "Check your application, and `--auth-url`. This clears with the next sign-in, or after a minute.";
        Self { cause: Some(cause), ..Self::new(FindingCode::AuthUnreachable, Some(node), text, advice) }
    }

    pub(crate) fn auth_response_invalid(node: NodeId, cause: String) -> Self {
        let text = format!("Node {node} can't use a response of the auth URL, so some or all users can't sign in.");
        let advice = "Correct the response of your application. This clears a minute after the last such response.";
        Self { cause: Some(cause), ..Self::new(FindingCode::AuthResponseInvalid, Some(node), text, advice) }
    }

    pub(crate) fn outbox_failing(node: NodeId, cause: String) -> Self {
        let text = format!("Node {node} can't publish the rows of the outbox, so they wait.");
        let advice = "Check the database, and `--outbox-url-file` or `REPL_OUTBOX_URL`. The node keeps trying.";
        Self { cause: Some(cause), ..Self::new(FindingCode::OutboxFailing, Some(node), text, advice) }
    }

    pub(crate) fn outbox_rows_refused(node: NodeId, count: u64, cause: String) -> Self {
        let text = format!("The outbox has {count} refused {}.", if count == 1 { "row" } else { "rows" });
        let advice = "The column `refused` says why. Set it to null to try again, or delete the row.";
        Self { cause: Some(cause), ..Self::new(FindingCode::OutboxRowsRefused, Some(node), text, advice) }
    }

    /// `cause` is the error of the last delivery attempt, or `None` if the webhook is merely slow.
    pub(crate) fn webhook_failing(node: NodeId, lag: Duration, cause: Option<String>) -> Self {
        let state = if cause.is_some() { "fails" } else { "is slower than its topics" };
        let text = format!("The webhook {state}, and messages have been waiting for {} s.", lag.as_secs());
        let advice = "Check your application, and `--webhook-url`. Messages wait in their topics, and then in the backlog until it is full.";
        Self { cause, ..Self::new(FindingCode::WebhookFailing, Some(node), text, advice) }
    }

    /// Reports a webhook delivery that fails even when it is sent alone: a message of `topic`, or a gap if `topic` is
    /// `None`. The id and the topic go into the `cause`, which only admins can see. The finding advises skipping the
    /// delivery only if the receiver accepts other messages.
    pub(crate) fn webhook_stuck(
        node: NodeId,
        lag: Duration,
        id: Cursor,
        topic: Option<&TopicName>,
        error: &str,
        receiver_accepts_other_messages: bool,
    ) -> Self {
        let what = match topic {
            Some(topic) => format!("message {id} of topic {:?}", topic.as_str()),
            None => format!("the gap at {id}"),
        };
        let failing = Self::webhook_failing(node, lag, Some(format!("{error}, for {what}")));
        let advice = "Check your application. If it can't use this one message, run `repl webhook skip ID`.";
        if receiver_accepts_other_messages { Self { advice: advice.to_owned(), ..failing } } else { failing }
    }

    pub(crate) fn webhook_messages_lost(node: NodeId, at: Timestamp, cause: String) -> Self {
        let at = format_rfc3339_seconds(at);
        let text = format!("Messages were gone before the webhook's receiver had acknowledged them, last at {at}.");
        let advice = "It gets a gap instead. Keep messages longer, or make it faster. This clears after an hour.";
        Self { cause: Some(cause), ..Self::new(FindingCode::WebhookMessagesLost, Some(node), text, advice) }
    }

    /// The name of the `log` topic goes into the `cause`, which only admins can see.
    pub(crate) fn presence_log_lost(log: &TopicName) -> Self {
        let text = "Joins and leaves are lost, because a `presenceLog` is missing or has ended.".to_owned();
        let advice = "Create that topic, or change the setting.";
        let cause = Some(format!("the log is {:?}", log.as_str()));
        Self { cause, ..Self::new(FindingCode::PresenceLogLost, None, text, advice) }
    }
}
