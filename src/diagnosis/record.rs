//! The events in a user's history, and their descriptions for operators.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::stream::End;
use super::{Name, Names, POLL_SERIES, Reports};
use crate::domain::{Cursor, Epoch, Position, Timestamp, TopicName};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    /// When the event happened, by the clock of the node that recorded it.
    pub(crate) time: Timestamp,
    pub(crate) event: Event,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    Opened {
        stream: u64,
        asked: Names,
        /// The topics that the stream actually reads, if its token allows fewer than it asked for.
        narrowed: Option<Names>,
        /// The position after which the stream starts, or `None` if it still has to find its start in the history.
        after: Option<Position>,
    },
    Gap {
        stream: u64,
        loss: Loss,
        topics: Names,
        after: Position,
        /// For each of the topics, the position up to which its messages were certainly not sent.
        up_to: Box<[Position]>,
    },
    Ended {
        coverage: Coverage,
        reason: EndReason,
    },
    Refused {
        refusal: Refusal,
        /// How often the request was refused. Clients retry, so equal refusals share one record, which has the time of
        /// the latest.
        count: u32,
        first: Timestamp,
    },
}

/// Which messages a stream has sent: those of its topics from `after` to `written`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Coverage {
    pub(crate) stream: u64,
    pub(crate) opened: Timestamp,
    pub(crate) reads: Names,
    /// The position after which the stream started, or `None` until that is known.
    pub(crate) after: Option<Position>,
    pub(crate) written: Position,
    /// The position of the last message that is being written to the socket. Equals `written` if no write is in
    /// progress.
    pub(crate) writing: Position,
    /// Up to this position, the stream has omitted messages that were no longer retained.
    pub(crate) holes_until: Position,
    /// Whether the stream may also have omitted retained messages up to `holes_until`.
    pub(crate) skips: bool,
}

/// Why there is a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Loss {
    Expired,
    Overrun,
    Deleted,
    ForeignCursor,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EndReason {
    Closed,
    Stalled,
    Expired,
    Revoked,
    Moved,
    TopicEnded,
    ReplayLimit,
    Cut,
    Unreadable,
    Stopping,
}

/// A refused request for a stream or a ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refusal {
    pub(crate) is_for_ticket: bool,
    /// The requested topics and patterns, or an empty list if they are unknown.
    pub(crate) asked: Names,
    pub(crate) reason: RefusalReason,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RefusalReason {
    Expired,
    Revoked,
    /// The token doesn't allow this topic or pattern, so the whole request was refused.
    Forbidden(Name),
    /// A limit was reached. Holds the name of its setting.
    Limit(Box<str>),
    /// The node has told the client to try again.
    NotServing,
    /// Any other error. Holds the text that the client received.
    Other(Box<str>),
}

impl Event {
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Opened { .. } => "opened",
            Self::Gap { .. } => "gap",
            Self::Ended { .. } => "ended",
            Self::Refused { .. } => "refused",
        }
    }

    pub(crate) fn stream(&self) -> Option<u64> {
        match self {
            Self::Opened { stream, .. } | Self::Gap { stream, .. } => Some(*stream),
            Self::Ended { coverage, .. } => Some(coverage.stream),
            Self::Refused { .. } => None,
        }
    }

    /// Why the message at this position was lost, if this is a gap that includes it.
    pub(super) fn loss_of(&self, topic: &TopicName, position: Position) -> Option<Loss> {
        let Self::Gap { loss, topics, after, up_to, .. } = self else { return None };
        let wanted = Name::Topic(topic.clone());
        let (_, up_to) = topics.listed().iter().zip(up_to).find(|(name, _)| **name == wanted)?;
        if *after < position && position <= *up_to { Some(*loss) } else { None }
    }
}

impl Record {
    /// Describes the event for an operator. The nodes' `reports` show whether another stream replaced an ended one.
    pub(crate) fn sentence(&self, epoch: Epoch, reports: &Reports) -> String {
        let cursor = |position| Cursor { epoch, position };
        match &self.event {
            Event::Opened { stream, asked, narrowed, after } => {
                let start = after.map_or("with history".to_owned(), |after| format!("after {}", cursor(after)));
                let narrowed = narrowed.as_ref().map(|reads| format!(" Its token or ticket allows only {reads}."));
                format!("Stream {stream} opened for {asked}, {start}.{}", narrowed.unwrap_or_default())
            }
            Event::Gap { stream, loss, topics, after, .. } => {
                let topics = if topics.is_empty() { String::new() } else { format!(" in {topics}") };
                let why = match loss {
                    Loss::Expired => "messages were no longer kept",
                    Loss::Overrun => "the client read too slowly, and messages were no longer kept",
                    Loss::Deleted => "messages were deleted with their topic",
                    Loss::ForeignCursor => {
                        return format!(
                            "Stream {stream} reported a gap: its cursor is not from this cluster's history."
                        );
                    }
                };
                format!("Stream {stream} reported a gap{topics} after {}: {why}.", cursor(*after))
            }
            Event::Ended { coverage, reason: EndReason::Closed } if POLL_SERIES.contains(&coverage.stream) => {
                let Coverage { stream, opened, written, .. } = *coverage;
                format!("Stream {stream} has polled this node since {}, up to {}.", Time(opened), cursor(written))
            }
            Event::Ended { coverage, reason } => {
                let end = End::new(coverage, self.time, *reason, reports);
                format!("Stream {} ended at {}, {end}.", coverage.stream, cursor(coverage.written))
            }
            Event::Refused { refusal, count, first } => {
                let times = if *count > 1 { format!(" {count} times since {}", Time(*first)) } else { String::new() };
                format!("A {} was rejected{times}, because {}.", refusal.request(), refusal.reason)
            }
        }
    }

    /// Estimates the memory that the record takes.
    pub(super) fn bytes(&self) -> usize {
        let texts = match &self.event {
            Event::Opened { asked, narrowed, .. } => asked.bytes() + narrowed.as_ref().map_or(0, Names::bytes),
            Event::Gap { topics, up_to, .. } => topics.bytes() + size_of_val(&**up_to),
            Event::Ended { coverage, .. } => coverage.reads.bytes(),
            Event::Refused { refusal, .. } => refusal.asked.bytes() + refusal.reason.to_string().len(),
        };
        size_of::<Self>() + texts
    }
}

impl Refusal {
    /// Describes the refused request, such as "stream for orders:7".
    pub(super) fn request(&self) -> String {
        let what = if self.is_for_ticket { "ticket" } else { "stream" };
        if self.asked.is_empty() { what.to_owned() } else { format!("{what} for {}", self.asked) }
    }
}

impl fmt::Display for EndReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Closed => "its connection was closed or lost",
            Self::Stalled => "its connection stalled",
            Self::Expired => "its token or ticket had expired",
            Self::Revoked => "its token was revoked",
            Self::Moved => "it was told to reconnect, perhaps to another node",
            Self::TopicEnded => "its topic had ended",
            Self::ReplayLimit => "it reached the limit --replay-bytes-max",
            Self::Cut => "it has no other way to report that messages are missing",
            Self::Unreadable => "the node couldn't read stored messages",
            Self::Stopping => "the node was stopping",
        })
    }
}

impl fmt::Display for RefusalReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired => f.write_str("the token or ticket had expired"),
            Self::Revoked => f.write_str("the token was revoked"),
            Self::Forbidden(name) => write!(f, "the token or ticket doesn't allow {}", name.as_str()),
            Self::Limit(setting) => write!(f, "the limit --{setting} was reached"),
            Self::NotServing => f.write_str("the node couldn't serve it just then"),
            Self::Other(detail) => write!(f, "of the error \"{}\"", detail.trim_end_matches('.')),
        }
    }
}

/// Formats a time for the texts that operators read, as RFC 3339 in whole seconds. The web console recognizes this
/// format in a text, and converts it to local time.
pub(super) struct Time(pub(super) Timestamp);

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}Z", self.0.to_string().split('.').next().unwrap_or_default())
    }
}
