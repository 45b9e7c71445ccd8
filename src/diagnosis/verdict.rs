//! Whether a message was sent to a user, and why not.

use std::fmt;

#[derive(Clone, Debug)]
pub(crate) struct Verdict {
    pub(crate) outcome: Outcome,
    pub(crate) cause: Cause,
    /// The evidence for the verdict, worded to follow a prefix such as "Not sent: ". It has no final full stop.
    pub(super) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Sent,
    NotSent,
    Unknown,
}

/// The cause of a verdict. The operations guide explains each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Sent,
    Forbidden,
    Narrowed,
    TokenExpired,
    TokenRevoked,
    Limit,
    Refused,
    OtherTopic,
    Unmatched,
    NoMessage,
    SubscribedLater,
    Away,
    Gap,
    Stalled,
    Behind,
    NeverConnected,
    Unanswered,
    Restarted,
    Removed,
    Forgotten,
    Uncertain,
}

impl Verdict {
    pub(super) fn sent(text: impl Into<String>) -> Self {
        Self { outcome: Outcome::Sent, cause: Cause::Sent, text: text.into() }
    }

    pub(super) fn not_sent(cause: Cause, text: impl Into<String>) -> Self {
        Self { outcome: Outcome::NotSent, cause, text: text.into() }
    }

    pub(super) fn unknown(cause: Cause, text: impl Into<String>) -> Self {
        Self { outcome: Outcome::Unknown, cause, text: text.into() }
    }

    /// The records that support the verdict, as complete sentences.
    pub(crate) fn evidence(&self) -> String {
        let mut letters = self.text.chars();
        letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).chain(['.']).collect()
    }

    /// Appends a sentence to the evidence, if one is given.
    pub(super) fn with_sentence(mut self, sentence: Option<impl fmt::Display>) -> Self {
        if let Some(sentence) = sentence {
            self.text = format!("{}. {sentence}", self.text);
        }
        self
    }

    /// Extends this uncertain verdict with the text of `known`, the verdict that the available records support.
    pub(super) fn qualifying(self, known: &Self) -> Self {
        Self { text: format!("{}; as far as is known, {}", self.text, known.text), ..self }
    }
}

impl Cause {
    /// A stable name, for programs.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Sent => "sent",
            Self::Forbidden => "forbidden",
            Self::Narrowed => "narrowed",
            Self::TokenExpired => "token-expired",
            Self::TokenRevoked => "token-revoked",
            Self::Limit => "limit",
            Self::Refused => "refused",
            Self::OtherTopic => "other-topic",
            Self::Unmatched => "unmatched",
            Self::NoMessage => "no-message",
            Self::SubscribedLater => "subscribed-later",
            Self::Away => "away",
            Self::Gap => "gap",
            Self::Stalled => "stalled",
            Self::Behind => "behind",
            Self::NeverConnected => "never-connected",
            Self::Unanswered => "unanswered",
            Self::Restarted => "restarted",
            Self::Removed => "removed",
            Self::Forgotten => "forgotten",
            Self::Uncertain => "uncertain",
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}.", self.outcome, self.text)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sent => "Sent",
            Self::NotSent => "Not sent",
            Self::Unknown => "Unknown",
        })
    }
}
