//! The texts that operators see for each verdict: a one-line summary, and advice on what to do.

use super::{Cause, Outcome, Verdict};

impl Verdict {
    /// The outcome and its cause in one short sentence, without names or times.
    pub(crate) fn headline(&self) -> String {
        let is_unknown = self.outcome == Outcome::Unknown;
        let summary = match self.cause {
            Cause::Sent => "a node wrote the message to the user's connection",
            Cause::Forbidden => "the user lacks permission for a topic of their stream",
            Cause::Narrowed => "the user lacks permission for this topic",
            Cause::TokenExpired => "the user's token or ticket expired",
            Cause::TokenRevoked => "the user's token was revoked",
            Cause::Limit => "the user's stream hit a limit",
            Cause::Refused if is_unknown => "the last publish may have been rejected",
            Cause::Refused => "a node rejected the publish or the user's stream",
            Cause::OtherTopic => "the user subscribed to other topics",
            Cause::Unmatched => "the update doesn't match the user's subscription",
            Cause::NoMessage if is_unknown => "the message was not found",
            Cause::NoMessage => "the topic has no messages",
            Cause::SubscribedLater => "the user subscribed after the message was published",
            Cause::Away => "the user was disconnected",
            Cause::Gap if is_unknown => "one of the user's streams missed the message",
            Cause::Gap => "the message was deleted before the user's stream reached it",
            Cause::Stalled => "the user's client stopped reading",
            Cause::Behind => "the user's stream is still catching up",
            Cause::NeverConnected => "no node has a record of this user",
            Cause::Unanswered => "a node didn't respond",
            Cause::Restarted => "a node has no records from before its start",
            Cause::Removed => "a node was removed, and its records are gone",
            Cause::Forgotten => "a node has no records from that time",
            Cause::Uncertain => "the records don't show whether the message was sent",
        };
        format!("{}: {summary}.", self.outcome)
    }

    /// What the operator should do next. Backticks mark code.
    pub(crate) fn fix(&self) -> &'static str {
        match self.cause {
            Cause::Sent => {
                "If the page didn't show the message, check its handler, and whether a proxy buffers the stream."
            }
            Cause::Forbidden | Cause::Narrowed => "Add the topic to the user's token or ticket.",
            Cause::TokenExpired => "Make the client fetch a new token or ticket when it reconnects.",
            Cause::TokenRevoked => "If the user should still have access, issue a new token.",
            Cause::Limit => "Check how the page opens and resumes its streams, or raise the limit that is named below.",
            Cause::Refused => "Correct the error that is named below, and retry the request.",
            Cause::OtherTopic => "Compare the topic's spelling in the backend and in the page.",
            Cause::Unmatched => "Compare the update's topics with the selectors of the stream and of its token.",
            Cause::NoMessage if self.outcome == Outcome::Unknown => {
                "Check the message's id and topic. For an expired message, give both."
            }
            Cause::NoMessage => "Check the topic name that the backend uses, and whether its publishes fail.",
            Cause::SubscribedLater => {
                "If the page loads its data when it subscribes, as a live list does, that load includes the change, \
                 and nothing is missing. Otherwise, make it resume from a cursor, or request history."
            }
            Cause::Away => {
                "Make the page resume from its cursor. It then gets the message, if the topic still retains it."
            }
            Cause::Gap => "Increase the topic's retention, and make the page reload its data after a gap.",
            Cause::Stalled => "Check the user's network, and whether the client or a proxy reads too slowly.",
            Cause::Behind => "Check again in a moment. If the stream stays behind, run `repl streams --slow`.",
            Cause::NeverConnected => {
                "Check the user's name and the page's URL, and test the token with `repl token verify`."
            }
            Cause::Unanswered => "Run `repl check`, and try again when all nodes are up.",
            Cause::Restarted | Cause::Removed => "Reproduce the problem, and look up the new message.",
            Cause::Forgotten => "Raise `--user-history-bytes`, reproduce the problem, and look up the new message.",
            Cause::Uncertain => "Run `repl check`. If the cluster is healthy, look up a newer message.",
        }
    }
}
