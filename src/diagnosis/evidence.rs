//! Decides whether a message was sent to a user, from the reports of all nodes.
//!
//! The first case that applies gives the verdict: a stream has written the message, has reported it as lost, has yet to
//! reach it, or began after it. If none applies, the user's current streams take precedence over ended streams and
//! earlier refusals.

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
    /// The last node that was removed from the cluster, and an upper bound for the time of its removal.
    removal: Option<(NodeId, Timestamp)>,
    /// The user's open and ended streams, in the order in which they opened.
    streams: Vec<Stream<'a>>,
}

/// Something that kept the user from reading the topic: a stream ended, a token allowed only some of a stream's topics,
/// or a request was refused.
struct Obstacle {
    time: Timestamp,
    /// Whether this still explains the missing message. It doesn't if the user has since moved on to other topics.
    still_applies: bool,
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

        let cause =
            self.gap().or_else(|| self.backlog()).or_else(|| self.late_start()).or_else(|| self.not_subscribed());
        match (self.incomplete_records().or_else(|| self.removed_node()), cause) {
            (None, Some(cause)) => cause,
            (None, None) => self.never_connected(),
            (Some(doubt), None) => doubt,
            (Some(doubt), Some(cause)) => doubt.qualifying(&cause),
        }
    }

    /// Returns a verdict if a stream has written the message, or may have.
    fn written(&self) -> Option<Verdict> {
        let written = self.streams.iter().filter_map(|stream| stream.written(self.message));
        let best = written.max_by_key(|verdict| verdict.outcome == Outcome::Sent)?;

        // A socket write can succeed although the connection is already lost. If another stream has reported the
        // message as a gap, the client may therefore never have received it.
        if let Some(gap) = self.gap() {
            return Some(Verdict::unknown(gap.cause, format!("{}, but for another stream, {}", best.text, gap.text)));
        }
        if best.outcome != Outcome::Sent {
            return Some(best);
        }

        let doubt = self
            .stream_that_may_lack_message()
            .map(|stream| format!("But {stream}, perhaps in another tab or device, may lack it"));
        let caveat = "A proxy can buffer the message, or hide that a device has lost its network";
        Some(best.with_sentence(doubt).with_sentence(Some(caveat)))
    }

    /// A stream whose client asked for the topic and may lack the message, although another stream has sent it.
    fn stream_that_may_lack_message(&self) -> Option<&Stream<'a>> {
        let message = self.message;
        let (senders, others): (Vec<_>, Vec<_>) = self
            .streams
            .iter()
            .partition(|stream| stream.written(message).is_some_and(|verdict| verdict.outcome == Outcome::Sent));

        let wants_topic = |stream: &&Stream<'a>| stream.has_topic != Some(false) || self.narrowing(stream).is_some();
        others.into_iter().filter(wants_topic).rfind(|stream| match stream.end {
            None => {
                let resumes_sender =
                    stream.starts_after(message) && senders.iter().any(|sender| stream.may_resume(sender, message));
                !resumes_sender
            }
            Some(_) => {
                let is_resumed_by_sender = senders.iter().any(|sender| sender.may_resume(stream, message));
                stream.is_stalled && stream.outlasts(message) && !is_resumed_by_sender
            }
        })
    }

    /// Returns an "unknown" verdict if a node's report is missing or incomplete, and so may omit a stream that sent the
    /// message.
    fn incomplete_records(&self) -> Option<Verdict> {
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

    /// Returns an "unknown" verdict if a node may have been removed since the message was published, because its
    /// records are gone.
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

    /// Returns a verdict if a stream has reported the message as lost.
    fn gap(&self) -> Option<Verdict> {
        let (stream, loss) = self.streams.iter().find_map(|stream| Some((stream, stream.loss(self.message)?)))?;
        let returned_at = stream.coverage.opened;
        let ends =
            self.streams_with_topic().filter(|other| !other.starts_after(self.message)).filter_map(|other| other.end);
        let left_at = ends.map(|end| end.time).filter(|time| *time < returned_at).max();

        let text = match (loss, left_at) {
            (Loss::Overrun, _) => format!("{stream} was read too slowly, and the message expired"),
            (Loss::Deleted, _) => format!("the message was deleted with its topic before {stream} reached it"),
            (Loss::Expired | Loss::ForeignCursor, Some(left_at)) => {
                format!("the user was away from {} to {}, and the message expired", Time(left_at), Time(returned_at))
            }
            (Loss::Expired | Loss::ForeignCursor, None) => format!("the message expired before {stream} reached it"),
        };
        Some(Verdict::not_sent(Cause::Gap, text).with_sentence(Some("A gap reported it")))
    }

    /// Returns a verdict if an open stream has not reached the message yet.
    fn backlog(&self) -> Option<Verdict> {
        let stream =
            self.streams_with_topic().rfind(|stream| stream.end.is_none() && !stream.starts_after(self.message))?;
        let node = stream.node;
        Some(if stream.is_stalled {
            let text = format!("{stream} has stalled, and node {node} waits for its connection to take data");
            Verdict::not_sent(Cause::Stalled, text)
        } else if self.message.topic.is_hub() {
            stream.unmatched()
        } else {
            Verdict::not_sent(Cause::Behind, format!("{stream} has yet to reach it"))
        })
    }

    /// Returns a verdict if a stream of the topic started after the message's position. Reconnecting won't deliver the
    /// message either, since the client's cursor is already past it.
    fn late_start(&self) -> Option<Verdict> {
        let stream = self.streams_with_topic().find(|stream| stream.starts_after(self.message))?;
        let verdict = Verdict::not_sent(Cause::SubscribedLater, format!("{stream} began after the message"));
        let earlier = self.obstacles().filter(|obstacle| obstacle.time <= stream.coverage.opened);
        Some(verdict.with_sentence(describe_latest(earlier)))
    }

    /// Explains why the user wasn't reading the topic. The verdict names the latest `Obstacle` that still applies, or
    /// else lists the other topics that the user asked for.
    fn not_subscribed(&self) -> Option<Verdict> {
        let latest = self.obstacles().filter(|obstacle| obstacle.still_applies).max_by_key(|obstacle| obstacle.time);
        match latest {
            Some(obstacle) => Some(obstacle.verdict),
            None => Some(self.other_topics()?.with_sentence(describe_latest(self.obstacles()))),
        }
    }

    fn obstacles(&self) -> impl Iterator<Item = Obstacle> {
        let ended = self.streams_with_topic().filter_map(|stream| self.early_end(stream));
        let narrowed = self.streams_without_topic().filter_map(|stream| self.narrowing(stream));
        let refused = self.refusals().filter_map(|(node, time, refusal)| self.denial(node, time, refusal));
        ended.chain(narrowed).chain(refused)
    }

    /// Returns an obstacle if the stream ended before it reached the message.
    fn early_end(&self, stream: &Stream<'_>) -> Option<Obstacle> {
        let end = stream.end?;
        if stream.starts_after(self.message) {
            return None;
        }

        let has_outlasted = stream.outlasts(self.message);
        let was_replaying = matches!(end.reason, EndReason::ReplayLimit | EndReason::Unreadable);
        if self.message.topic.is_hub() && has_outlasted && !was_replaying && !stream.is_stalled {
            return Some(Obstacle { time: end.time, still_applies: true, verdict: stream.unmatched() });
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

        // A refused request also shows that the user came back for other topics. A misspelt topic usually appears only
        // as a refusal, since the token doesn't allow it.
        let has_tried_others =
            cause == Cause::Away && self.refusals_for_other_topics().any(|(time, _)| time >= end.time);
        let has_moved_on = has_tried_others || self.current_streams_without_topic().next().is_some();
        let still_applies = has_outlasted || !has_moved_on;
        let text = format!("the user's last stream with the topic ended at {}, {end}", Time(end.time));
        Some(Obstacle { time: end.time, still_applies, verdict: Verdict::not_sent(cause, text) })
    }

    /// Returns an obstacle if the stream asked for the topic, but its token allowed only other topics.
    fn narrowing(&self, stream: &Stream<'_>) -> Option<Obstacle> {
        let time = stream.coverage.opened;
        stream.events().find_map(|event| {
            let Event::Opened { asked, narrowed: Some(reads), .. } = event else { return None };
            if asked.includes(&self.message.topic) != Some(true) {
                return None;
            }

            let text = format!("the stream asked for {asked}, but its token or ticket allows only {reads}");
            let still_applies = stream.end.is_none() || !self.has_other_stream_after(time);
            let verdict = Verdict::not_sent(Cause::Narrowed, text);
            Some(Obstacle { time, still_applies, verdict })
        })
    }

    /// Returns an obstacle if the refused request may have included the topic.
    fn denial(&self, node: NodeId, time: Timestamp, refusal: &Refusal) -> Option<Obstacle> {
        let Refusal { asked, reason, .. } = refusal;
        let topic = &self.message.topic;
        let may_include_topic = match reason {
            RefusalReason::Forbidden(name) if name.includes(topic) => true,
            // A request with unknown topics is relevant only if the user has opened no stream since.
            _ if asked.is_empty() => self.streams.iter().all(|stream| stream.coverage.opened < time),
            _ => asked.includes(topic) != Some(false),
        };
        if !may_include_topic {
            return None;
        }

        let cause = match reason {
            RefusalReason::Expired => Cause::TokenExpired,
            RefusalReason::Revoked => Cause::TokenRevoked,
            RefusalReason::Forbidden(_) => Cause::Forbidden,
            RefusalReason::Limit(_) => Cause::Limit,
            RefusalReason::NotServing | RefusalReason::Other(_) => Cause::Refused,
        };

        // After a refusal, a client may reconnect without the forbidden topic. The refusal then still explains the
        // missing message, for as long as the user's token doesn't allow the topic.
        let is_still_forbidden = cause == Cause::Forbidden && self.may_read() == Some(false);
        let still_applies = is_still_forbidden || !self.has_other_stream_after(time);
        let text = format!("node {node} rejected a {} at {}, because {reason}", refusal.request(), Time(time));
        Some(Obstacle { time, still_applies, verdict: Verdict::not_sent(cause, text) })
    }

    /// Returns a verdict if the user has asked for other topics. It lists the most similar names first, to reveal a
    /// misspelling.
    fn other_topics(&self) -> Option<Verdict> {
        let since = self.current_streams_without_topic().map(|stream| stream.coverage.opened).min();
        if since.is_none() && self.streams.iter().any(|stream| stream.has_topic.is_none()) {
            return Some(Verdict::not_sent(
                Cause::Away,
                "no stream that may have had the topic has reached the message",
            ));
        }

        let streams: Vec<_> = if since.is_some() {
            self.current_streams_without_topic().collect()
        } else {
            self.streams_without_topic().collect()
        };
        let refused = self.refusals_for_other_topics().filter(|(time, _)| Some(*time) >= since).map(|(_, asked)| asked);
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
        let asks = if is_now { "now asks" } else { "asked" };
        let target = Name::Topic(topic.clone());
        let text = format!("the message went to {}, but the user {asks} for {names}", target.as_str());
        let missing_permission = (self.may_read() == Some(false)).then(|| format!("Their token doesn't allow {topic}"));
        Some(Verdict::not_sent(Cause::OtherTopic, text).with_sentence(missing_permission))
    }

    /// Whether the token of any open stream allows the topic. Returns `None` if no node knows.
    fn may_read(&self) -> Option<bool> {
        answered(self.reports).filter_map(|(_, report)| report.topic.as_ref()?.may_read).max()
    }

    /// The streams that are known to subscribe to the message's topic.
    fn streams_with_topic(&self) -> impl DoubleEndedIterator<Item = &Stream<'a>> {
        self.streams.iter().filter(|stream| stream.has_topic == Some(true))
    }

    /// The streams that are known not to subscribe to the message's topic.
    fn streams_without_topic(&self) -> impl Iterator<Item = &Stream<'a>> {
        self.streams.iter().filter(|stream| stream.has_topic == Some(false))
    }

    /// The streams without the message's topic that are open now, or were open when the message was published.
    fn current_streams_without_topic(&self) -> impl Iterator<Item = &Stream<'a>> {
        self.streams_without_topic().filter(|stream| {
            let was_open = stream.coverage.opened <= self.message.not_before && stream.outlasts(self.message);
            stream.end.is_none() || was_open
        })
    }

    fn has_other_stream_after(&self, time: Timestamp) -> bool {
        self.streams_without_topic().any(|stream| stream.coverage.opened > time)
    }

    fn refusals(&self) -> impl Iterator<Item = (NodeId, Timestamp, &'a Refusal)> {
        let records =
            answered(self.reports).flat_map(|(node, report)| report.records.iter().map(move |record| (node, record)));
        records.filter_map(|(node, record)| match &record.event {
            Event::Refused { refusal, .. } => Some((node, record.time, refusal)),
            Event::Opened { .. } | Event::Gap { .. } | Event::Ended { .. } => None,
        })
    }

    /// Returns the time and the topics of each refused request that didn't include the message's topic.
    fn refusals_for_other_topics(&self) -> impl Iterator<Item = (Timestamp, &'a Names)> {
        let asked = self.refusals().map(|(_, time, refusal)| (time, &refusal.asked));
        asked.filter(|(_, asked)| !asked.is_empty() && asked.includes(&self.message.topic) == Some(false))
    }
}

/// Describes the latest obstacle in a sentence that begins with "Earlier".
fn describe_latest(obstacles: impl Iterator<Item = Obstacle>) -> Option<String> {
    obstacles.max_by_key(|obstacle| obstacle.time).map(|obstacle| format!("Earlier, {}", obstacle.verdict.text))
}
