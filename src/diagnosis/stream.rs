//! One of a user's streams, open or ended, as the reports of all nodes show it.

use std::fmt;
use std::time::Duration;

use super::record::Time;
use super::report::answered;
use super::{Cause, Coverage, EndReason, Event, Loss, NodeReport, Published, Record, Reports, Verdict};
use crate::domain::{NodeId, Timestamp, TopicName};

/// If another stream opens within this time of a stream's end, the client is assumed to have replaced the stream on
/// purpose. After a lost connection, an `EventSource` waits longer than this before it reconnects.
const REPLACED_WITHIN: Duration = Duration::from_secs(1);

/// The time within which a client that is told to reconnect does so, even if its first attempt fails.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(30);

pub(super) struct Stream<'a> {
    pub(super) node: NodeId,
    pub(super) coverage: &'a Coverage,
    /// All of the user's records on the stream's node.
    records: &'a [Record],
    /// Whether the stream reads the topic in question, or `None` if its truncated list of topics doesn't show that.
    pub(super) has_topic: Option<bool>,
    pub(super) is_stalled: bool,
    pub(super) end: Option<End>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    pub(super) time: Timestamp,
    pub(super) reason: EndReason,
    /// Whether a newer stream of the user was open when this one ended, or opened within [`FOLLOWED_WITHIN`].
    is_followed: bool,
    /// Whether the connection was closed, and another stream opened within [`REPLACED_WITHIN`].
    is_replaced: bool,
}

impl<'a> Stream<'a> {
    /// Collects the user's streams from all reports, in the order in which they opened.
    pub(super) fn all(reports: &'a Reports, topic: &TopicName) -> Vec<Self> {
        let mut streams = Vec::new();
        for (node, NodeReport { open, records, .. }) in answered(reports) {
            for open in open {
                let coverage = &open.coverage;
                let has_topic = Some(open.has_topic);
                streams.push(Self { node, coverage, records, has_topic, is_stalled: open.is_stalled, end: None });
            }

            for Record { time, event } in records {
                let Event::Ended { coverage, reason } = event else { continue };
                let has_topic = coverage.reads.includes(topic);
                let is_stalled = *reason == EndReason::Stalled;
                let end = Some(End::new(coverage, *time, *reason, reports));
                streams.push(Self { node, coverage, records, has_topic, is_stalled, end });
            }
        }

        streams.sort_by_key(|stream| stream.coverage.opened);
        streams
    }

    /// Returns a verdict if the stream has written the message or may have, and `None` if it certainly hasn't.
    pub(super) fn written(&self, message: &Published) -> Option<Verdict> {
        let Coverage { after, written, writing, holes_until, skips, .. } = *self.coverage;
        let node = self.node;
        let position = message.position;
        let is_in_range = after.is_some_and(|after| after < position && position <= writing);
        if self.has_topic == Some(false) || !is_in_range || self.loss(message).is_some() {
            return None;
        }

        let uncertain =
            |why| Verdict::unknown(Cause::Uncertain, format!("{self} got as far as the message, but {why}"));
        Some(if self.has_topic.is_none() {
            uncertain("had too many topics to remember them all")
        } else if message.topic.is_hub() {
            uncertain("has sent it only if its selectors and its token match the update")
        } else if position <= holes_until && (skips || !message.is_kept) {
            uncertain("has left out some messages, and this may be one of them")
        } else if self.is_stalled {
            let text =
                format!("node {node} began to send it, but {self} stalled, perhaps with the message in a buffer");
            Verdict::unknown(Cause::Stalled, text)
                .with_sentence(Some("The client doesn't read, or has lost its network"))
        } else if position > written {
            uncertain("the write has not completed")
        } else if self.end.is_some_and(|end| end.reason == EndReason::Moved && !end.is_followed) {
            uncertain("its client didn't reconnect when it was told to, and may have been gone already")
        } else {
            let end = self.end.map(|end| format!(", which ended at {}, {end}", Time(end.time)));
            Verdict::sent(format!("node {node} wrote it to {self}{}", end.unwrap_or_default()))
        })
    }

    /// The verdict for a Mercure stream whose recorded position is before the update. That position advances only when
    /// the stream writes something, so the update probably didn't match the stream's selectors or token.
    pub(super) fn unmatched(&self) -> Verdict {
        let text = format!("the selectors or the token of {self} don't match the update, unless it lagged behind");
        Verdict::not_sent(Cause::Unmatched, text)
    }

    pub(super) fn starts_after(&self, message: &Published) -> bool {
        self.coverage.after.is_some_and(|after| after >= message.position)
    }

    /// Whether this stream looks like a reconnect of `earlier` after the message was published. This is a guess from
    /// topics and times, since the records don't show which of a user's clients opened a stream.
    pub(super) fn may_resume(&self, earlier: &Self, message: &Published) -> bool {
        let opened_later = self.coverage.opened >= earlier.coverage.opened.max(message.not_before);
        self.has_topic == Some(true) && earlier.end.is_some() && opened_later
    }

    /// Whether the stream had certainly not ended when the message was published.
    pub(super) fn outlasts(&self, message: &Published) -> bool {
        self.end.is_none_or(|end| message.is_kept && end.time > message.not_before)
    }

    pub(super) fn loss(&self, message: &Published) -> Option<Loss> {
        self.events().find_map(|event| event.loss_of(&message.topic, message.position))
    }

    pub(super) fn events(&self) -> impl Iterator<Item = &'a Event> {
        self.records.iter().map(|record| &record.event).filter(|event| event.stream() == Some(self.coverage.stream))
    }
}

impl End {
    /// Classifies the end of a stream by looking for a successor in all reports. A node can't see why a client closes a
    /// connection, and the client may reconnect to another node.
    pub(super) fn new(ended: &Coverage, time: Timestamp, reason: EndReason, reports: &Reports) -> Self {
        let outlasting = answered(reports).flat_map(|(_, report)| {
            let ended_later = report.records.iter().filter_map(move |record| match &record.event {
                Event::Ended { coverage, .. } => (record.time > time).then_some(coverage),
                Event::Opened { .. } | Event::Gap { .. } | Event::Refused { .. } => None,
            });
            report.open.iter().map(|open| &open.coverage).chain(ended_later)
        });
        let later: Vec<_> = outlasting.map(|other| other.opened).filter(|opened| *opened >= ended.opened).collect();

        let is_near = |opened: &Timestamp| opened.since(time).max(time.since(*opened)) < REPLACED_WITHIN;
        let is_replaced = reason == EndReason::Closed && later.iter().any(is_near);
        let is_followed = later.iter().any(|opened| opened.since(time) < FOLLOWED_WITHIN);
        Self { time, reason, is_followed, is_replaced }
    }
}

/// Names the stream as the history and the list of streams do. Its id is unique only on its node.
impl fmt::Display for Stream<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stream {} (node {}, opened at {})", self.coverage.stream, self.node, Time(self.coverage.opened))
    }
}

/// Formats the reason as a clause, such as "because its token was revoked".
impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_replaced {
            f.write_str("when another stream replaced it")
        } else {
            write!(f, "because {}", self.reason)
        }
    }
}
