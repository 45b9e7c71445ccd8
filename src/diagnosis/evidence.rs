//! Compares a message with all that the nodes have reported of a user.
//!
//! The first of these decides: a stream has written it, has reported it as lost, has yet to reach it, or began after it. Otherwise
//! the present comes before the past: the streams that the user has outrank those that have ended, and earlier refusals.

use super::record::Time;
use super::report::answered;
use super::stream::Stream;
use super::{
    Cause, EndReason, Event, Horizon, Loss, Name, Names, Outcome, Published, Refusal, RefusalReason, Reports, Verdict,
};
use crate::domain::{NodeId, Timestamp};

pub(super) struct Evidence<'a> {
    message: &'a Published,
    reports: &'a Reports,
    removal: Option<(NodeId, Timestamp)>,
    /// Open and ended ones, in the order in which they opened.
    streams: Vec<Stream<'a>>,
}

/// Something that has kept the user from the topic.
struct Obstacle {
    time: Timestamp,
    /// False if the user has gone on to other topics since.
    holds: bool,
    verdict: Verdict,
}

impl<'a> Evidence<'a> {
    pub(super) fn new(message: &'a Published, reports: &'a Reports, removal: Option<(NodeId, Timestamp)>) -> Self {
        Self { message, reports, removal, streams: Stream::all(reports, &message.topic) }
    }

    pub(super) fn verdict(&self) -> Verdict {
        if let Some(written) = self.written() {
            return written;
        }
        let cause = self.gap().or_else(|| self.backlog()).or_else(|| self.late_start()).or_else(|| self.kept_out());
        match (self.blind_spot().or_else(|| self.removed_node()), cause) {
            (None, Some(cause)) => cause,
            (None, None) => self.never_connected(),
            (Some(blind), None) => blind,
            (Some(blind), Some(cause)) => blind.over(&cause),
        }
    }

    fn written(&self) -> Option<Verdict> {
        let written = self.streams.iter().filter_map(|stream| stream.written(self.message));
        let best = written.max_by_key(|verdict| verdict.outcome == Outcome::Sent)?;
        // A write to a connection that is already lost succeeds, too.
        if let Some(gap) = self.gap() {
            return Some(Verdict::unknown(gap.cause, format!("{}, but for another stream, {}", best.text, gap.text)));
        }
        if best.outcome != Outcome::Sent {
            return Some(best);
        }
        let doubt = self.lacking().map(|stream| format!("But {stream}, perhaps in another tab or device, may lack it"));
        Some(best.and(doubt).and(Some("A proxy can buffer the message, or hide that a device has lost its network")))
    }

    /// A stream whose client may lack the message, although another stream has sent it.
    fn lacking(&self) -> Option<&Stream<'a>> {
        let message = self.message;
        let (senders, others): (Vec<_>, Vec<_>) = self
            .streams
            .iter()
            .partition(|stream| stream.written(message).is_some_and(|verdict| verdict.outcome == Outcome::Sent));
        others.into_iter().rfind(|stream| match stream.end {
            None => !(stream.starts_after(message) && senders.iter().any(|sender| stream.may_resume(sender, message))),
            Some(_) => {
                stream.is_stalled
                    && stream.outlasts(message)
                    && !senders.iter().any(|sender| sender.may_resume(stream, message))
            }
        })
    }

    /// Why a stream that has sent the message might be missing from the reports.
    fn blind_spot(&self) -> Option<Verdict> {
        self.reports.iter().find_map(|(node, report)| {
            let unknown = |cause, text: &str| Some(Verdict::unknown(cause, format!("node {node} {text}")));
            let Some(report) = report else { return unknown(Cause::Unanswered, "didn't answer") };
            match report.horizon {
                _ if report.unlisted > 0 => unknown(Cause::Uncertain, "has more streams of the user than it reports"),
                Horizon::Started(time) | Horizon::Dropped(time) if time < self.message.not_before => None,
                Horizon::Started(_) if self.message.is_kept => {
                    unknown(Cause::Restarted, "has restarted or joined since then")
                }
                Horizon::Started(time) => unknown(
                    Cause::Restarted,
                    &format!("has records since {}, and the time of the message is unknown", Time(time)),
                ),
                Horizon::Dropped(time) => unknown(Cause::Forgotten, &format!("has records only since {}", Time(time))),
                Horizon::Off => unknown(Cause::Forgotten, "keeps no history of users"),
            }
        })
    }

    /// It has taken its records with it.
    fn removed_node(&self) -> Option<Verdict> {
        let (node, _) = self.removal.filter(|(_, time)| *time >= self.message.not_before)?;
        Some(Verdict::unknown(Cause::Removed, format!("node {node} was removed, and may have sent it before")))
    }

    fn never_connected(&self) -> Verdict {
        let since = answered(self.reports).filter_map(|(_, report)| report.horizon.time()).max().unwrap_or_default();
        let text = format!(
            "no node remembers a connection that it could attribute to this user. They may have had one before {}, or have come \
             without a valid token, or from an origin that isn't allowed",
            Time(since)
        );
        Verdict::not_sent(Cause::NeverConnected, text)
    }

    fn gap(&self) -> Option<Verdict> {
        let (stream, loss) = self.streams.iter().find_map(|stream| Some((stream, stream.loss(self.message)?)))?;
        let back = stream.coverage.opened;
        let ends = self.readers().filter(|other| !other.starts_after(self.message)).filter_map(|other| other.end);
        let text = match (loss, ends.map(|end| end.time).filter(|time| *time < back).max()) {
            (Loss::Overrun, _) => format!("{stream} was read too slowly, and the message expired"),
            (Loss::Deleted, _) => format!("the message was deleted with its topic before {stream} reached it"),
            (Loss::Expired | Loss::ForeignCursor, Some(left)) => {
                format!("the user was away from {} to {}, and the message expired", Time(left), Time(back))
            }
            (Loss::Expired | Loss::ForeignCursor, None) => format!("the message expired before {stream} reached it"),
        };
        Some(Verdict::not_sent(Cause::Gap, text).and(Some("A gap reported it")))
    }

    /// An open stream has yet to get to the message.
    fn backlog(&self) -> Option<Verdict> {
        let stream = self.readers().rfind(|stream| stream.end.is_none() && !stream.starts_after(self.message))?;
        let node = stream.node;
        Some(if stream.is_stalled {
            let text = format!("{stream} has stalled, and node {node} waits for its connection to take data");
            Verdict::not_sent(Cause::Stalled, text)
        } else if self.message.topic.is_hub() {
            stream.unmatched()
        } else {
            Verdict::not_sent(Cause::Behind, format!("{stream} has yet to reach it on node {node}"))
        })
    }

    /// The user has got the topic, but not from far enough back. Those that resume this stream won't have the message either.
    fn late_start(&self) -> Option<Verdict> {
        let stream = self.readers().find(|stream| stream.starts_after(self.message))?;
        let verdict = Verdict::not_sent(Cause::SubscribedLater, format!("{stream} began after the message"));
        Some(verdict.and(earlier(self.obstacles().filter(|obstacle| obstacle.time <= stream.coverage.opened))))
    }

    /// No stream has the topic, except for those that have ended too early.
    fn kept_out(&self) -> Option<Verdict> {
        let holding = self.obstacles().filter(|obstacle| obstacle.holds).max_by_key(|obstacle| obstacle.time);
        holding.map(|obstacle| obstacle.verdict).or_else(|| Some(self.other_topics()?.and(earlier(self.obstacles()))))
    }

    fn obstacles(&self) -> impl Iterator<Item = Obstacle> {
        let ended = self.readers().filter_map(|stream| self.early_end(stream));
        let narrowed = self.others().filter_map(|stream| self.narrowing(stream));
        ended
            .chain(narrowed)
            .chain(self.refusals().filter_map(|(node, time, refusal)| self.denial(node, time, refusal)))
    }

    fn early_end(&self, stream: &Stream<'_>) -> Option<Obstacle> {
        let end = stream.end.filter(|_| !stream.starts_after(self.message))?;
        let has_outlasted = stream.outlasts(self.message);
        let was_replaying = matches!(end.reason, EndReason::ReplayLimit | EndReason::Unreadable);
        if self.message.topic.is_hub() && has_outlasted && !was_replaying && !stream.is_stalled {
            return Some(Obstacle { time: end.time, holds: true, verdict: stream.unmatched() });
        }
        let cause = match end.reason {
            EndReason::Stalled => Cause::Stalled,
            EndReason::Expired => Cause::TokenExpired,
            EndReason::Revoked => Cause::TokenRevoked,
            EndReason::ReplayLimit => Cause::Limit,
            EndReason::Closed
            | EndReason::Moved
            | EndReason::TopicEnded
            | EndReason::Cut
            | EndReason::Unreadable
            | EndReason::Stopping => Cause::Away,
        };
        // A misspelt name is usually one that the token doesn't allow.
        let has_tried_others = cause == Cause::Away && self.refused_others().any(|(time, _)| time >= end.time);
        let holds = has_outlasted || self.present().next().is_none() && !has_tried_others;
        let text = format!("the user's last stream with the topic ended at {}, {end}", Time(end.time));
        Some(Obstacle { time: end.time, holds, verdict: Verdict::not_sent(cause, text) })
    }

    fn narrowing(&self, stream: &Stream<'_>) -> Option<Obstacle> {
        let time = stream.coverage.opened;
        stream.events().find_map(|event| {
            let Event::Opened { asked, narrowed: Some(reads), .. } = event else { return None };
            let text = format!("the stream asked for {asked}, but its token or ticket allows only {reads}");
            let holds = stream.end.is_none() || !self.has_other_stream_after(time);
            let verdict = Verdict::not_sent(Cause::Narrowed, text);
            asked.includes(&self.message.topic)?.then_some(Obstacle { time, holds, verdict })
        })
    }

    fn denial(&self, node: NodeId, time: Timestamp, refusal: &Refusal) -> Option<Obstacle> {
        let Refusal { asked, reason, .. } = refusal;
        let topic = &self.message.topic;
        let may_include_topic = match reason {
            RefusalReason::Forbidden(name) if name.includes(topic) => true,
            // A request whose topics aren't known counts until the user gets a stream.
            _ if asked.is_empty() => self.streams.iter().all(|stream| stream.coverage.opened < time),
            _ => asked.includes(topic) != Some(false),
        };
        let cause = match reason {
            RefusalReason::Expired => Cause::TokenExpired,
            RefusalReason::Revoked => Cause::TokenRevoked,
            RefusalReason::Forbidden(_) => Cause::Forbidden,
            RefusalReason::Limit(_) => Cause::Limit,
            RefusalReason::NotServing | RefusalReason::Other(_) => Cause::Refused,
        };
        // A client may go on without the topic that its token lacks.
        let holds = !self.has_other_stream_after(time) || cause == Cause::Forbidden && self.may_read() == Some(false);
        let text = format!("node {node} rejected a {} at {}, because {reason}", refusal.request(), Time(time));
        may_include_topic.then(|| Obstacle { time, holds, verdict: Verdict::not_sent(cause, text) })
    }

    /// The user has asked for other topics. The most similar names come first, which shows a misspelling.
    fn other_topics(&self) -> Option<Verdict> {
        let since = self.present().map(|stream| stream.coverage.opened).min();
        if since.is_none() && self.streams.iter().any(|stream| stream.has_topic.is_none()) {
            return Some(Verdict::not_sent(
                Cause::Away,
                "no stream that may have had the topic has reached the message",
            ));
        }
        let streams: Vec<_> = if since.is_some() { self.present().collect() } else { self.others().collect() };
        let refused = self.refused_others().filter(|(time, _)| Some(*time) >= since).map(|(_, asked)| asked);
        let lists: Vec<_> = streams.iter().map(|stream| &stream.coverage.reads).chain(refused).collect();
        if lists.is_empty() {
            return None;
        }
        let topic = &self.message.topic;
        let mut names: Vec<_> = lists.into_iter().flat_map(Names::listed).collect();
        names.sort_unstable_by_key(|name| name.as_str());
        names.dedup();
        names.sort_by_cached_key(|name| strsim::levenshtein(name.as_str(), topic.as_str()));
        let names: Names = names.into_iter().cloned().collect();
        let is_now = since.is_some() && streams.iter().all(|stream| stream.end.is_none());
        let (target, asks) = (Name::Topic(topic.clone()), if is_now { "now asks" } else { "asked" });
        let text = format!("the message went to {}, but the user {asks} for {names}", target.as_str());
        let lacking = (self.may_read() == Some(false)).then(|| format!("Their token doesn't allow {topic}"));
        Some(Verdict::not_sent(Cause::OtherTopic, text).and(lacking))
    }

    /// Whether the token of any open stream allows the topic. `None` if that isn't known of any.
    fn may_read(&self) -> Option<bool> {
        answered(self.reports).filter_map(|(_, report)| report.topic.as_ref()?.may_read).max()
    }

    /// The streams that are known to have the message's topic.
    fn readers(&self) -> impl DoubleEndedIterator<Item = &Stream<'a>> {
        self.streams.iter().filter(|stream| stream.has_topic == Some(true))
    }

    /// The streams that are known not to have it.
    fn others(&self) -> impl Iterator<Item = &Stream<'a>> {
        self.streams.iter().filter(|stream| stream.has_topic == Some(false))
    }

    /// Those of them that are open, or were when the message came.
    fn present(&self) -> impl Iterator<Item = &Stream<'a>> {
        self.others().filter(|stream| {
            stream.end.is_none() || stream.coverage.opened <= self.message.not_before && stream.outlasts(self.message)
        })
    }

    fn has_other_stream_after(&self, time: Timestamp) -> bool {
        self.others().any(|stream| stream.coverage.opened > time)
    }

    fn refusals(&self) -> impl Iterator<Item = (NodeId, Timestamp, &'a Refusal)> {
        let records =
            answered(self.reports).flat_map(|(node, report)| report.records.iter().map(move |one| (node, one)));
        records.filter_map(|(node, record)| match &record.event {
            Event::Refused { refusal, .. } => Some((node, record.time, refusal)),
            Event::Opened { .. } | Event::Gap { .. } | Event::Ended { .. } => None,
        })
    }

    /// What the user has asked for in vain, in requests without the topic.
    fn refused_others(&self) -> impl Iterator<Item = (Timestamp, &'a Names)> {
        let asked = self.refusals().map(|(_, time, refusal)| (time, &refusal.asked));
        asked.filter(|(_, asked)| !asked.is_empty() && asked.includes(&self.message.topic) == Some(false))
    }
}

/// A sentence on the last of them.
fn earlier(obstacles: impl Iterator<Item = Obstacle>) -> Option<String> {
    obstacles.max_by_key(|obstacle| obstacle.time).map(|obstacle| format!("Earlier, {}", obstacle.verdict.text))
}
