//! The one sentence that says whether a message was sent to a user, and why not.

use std::fmt;

use super::record::Time;
use super::{Coverage, EndReason, Event, Horizon, Loss, Name, Names, NodeReport, Record, RefusalReason, Reports};
use crate::domain::{Cursor, NodeId, Position, Timestamp, TopicName};

/// What the cluster knows of the message in question.
#[derive(Clone, Debug)]
pub(crate) enum Lookup {
    Found(Published),
    /// The topic has never had a message.
    EmptyTopic(TopicName),
    /// The same, but the name may be that of updates of the Mercure hub, which have no topic of their own.
    EmptyBesideHub(TopicName),
    /// The topic's messages were deleted with it.
    DeletedTopic(TopicName),
    /// The id is not that of a message, or not of one in the topic that came with it.
    NoSuchMessage,
    /// The message is gone, and with it the name of its topic.
    TopicForgotten,
    /// The node has found nothing, and can't tell whether it lags behind.
    OutOfDate,
}

#[derive(Clone, Debug)]
pub(crate) struct Published {
    pub(crate) topic: TopicName,
    pub(crate) position: Position,
    /// When it was published. Once it is no longer kept, this may be any earlier time.
    pub(crate) not_before: Timestamp,
    pub(crate) is_kept: bool,
    pub(crate) premise: Option<Premise>,
}

/// What the operator may not be aware of, so that the verdict has to say it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Premise {
    /// The cluster has forgotten the message's topic, and takes their word for it.
    Topic,
    /// They have named only a topic, whose newest message may be older than the one that they mean.
    Newest(Cursor),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Sent,
    NotSent,
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) struct Verdict {
    pub(crate) outcome: Outcome,
    /// A stable name, for programs.
    pub(crate) cause: &'static str,
    clause: String,
}

/// `removal`: the last node that has left the cluster, and a time by which it had.
pub(crate) fn verdict(lookup: &Lookup, reports: &Reports, removal: Option<(NodeId, Timestamp)>) -> Verdict {
    match lookup {
        Lookup::Found(message) => {
            let premise = match message.premise {
                Some(Premise::Topic) => format!("if it was published to {}, ", message.topic),
                Some(Premise::Newest(id)) => {
                    format!("the newest message is {id} of {}, and ", Time(message.not_before))
                }
                None => String::new(),
            };
            let verdict = Evidence::new(message, reports, removal).verdict();
            Verdict { clause: premise + &verdict.clause, ..verdict }
        }
        Lookup::EmptyTopic(topic) => {
            not_sent("no-message", format!("nothing was published to {topic}, so check the name that the backend uses"))
        }
        Lookup::EmptyBesideHub(topic) => unknown(
            "no-message",
            format!("nothing was published to {topic}, unless at the Mercure hub; for an update, give its id"),
        ),
        Lookup::DeletedTopic(topic) => unknown(
            "no-message",
            format!("{topic} may have been deleted with its messages, so give a message's id too"),
        ),
        Lookup::NoSuchMessage => {
            unknown("no-message", "no message has this id, or it is of another topic or another cluster")
        }
        Lookup::TopicForgotten => unknown("no-message", "the message is no longer kept, so give its topic too"),
        Lookup::OutOfDate => unknown("no-message", "this node knows no such message, and can't reach a leader"),
    }
}

/// All that the nodes have reported, beside the message.
struct Evidence<'a> {
    message: &'a Published,
    reports: &'a Reports,
    removal: Option<(NodeId, Timestamp)>,
    /// Open and ended ones, in the order in which they opened.
    streams: Vec<Stream<'a>>,
}

struct Stream<'a> {
    node: NodeId,
    coverage: &'a Coverage,
    /// All that its node has of the user.
    records: &'a [Record],
    /// `None` if that is forgotten.
    has_topic: Option<bool>,
    is_stalled: bool,
    end: Option<(Timestamp, EndReason)>,
}

impl<'a> Evidence<'a> {
    fn new(message: &'a Published, reports: &'a Reports, removal: Option<(NodeId, Timestamp)>) -> Self {
        let mut streams = Vec::new();
        for (node, NodeReport { open, records, .. }) in answered(reports) {
            for open in open {
                let (coverage, has_topic) = (&open.coverage, Some(open.has_topic));
                streams.push(Stream { node, coverage, records, has_topic, is_stalled: open.is_stalled, end: None });
            }
            for Record { time, event } in records {
                let Event::Ended { coverage, reason } = event else { continue };
                let (has_topic, is_stalled) = (coverage.reads.includes(&message.topic), *reason == EndReason::Stalled);
                streams.push(Stream { node, coverage, records, has_topic, is_stalled, end: Some((*time, *reason)) });
            }
        }
        streams.sort_by_key(|stream| stream.coverage.opened);
        Self { message, reports, removal, streams }
    }

    fn verdict(&self) -> Verdict {
        let written = self.streams.iter().filter_map(|stream| stream.written(self.message));
        if let Some(best) = written.max_by_key(|verdict| verdict.outcome == Outcome::Sent) {
            // A write to a connection that is already lost succeeds, too.
            return match self.gap() {
                Some(gap) => unknown(gap.cause, format!("{}, but for another stream, {}", best.clause, gap.clause)),
                None => best,
            };
        }
        let cause = self.gap().or_else(|| self.backlog()).or_else(|| self.last_obstacle());
        let cause = cause.or_else(|| self.other_topics());
        match (self.blind_spot().or_else(|| self.removed_node()), cause) {
            (None, Some(cause)) => cause,
            (None, None) => {
                not_sent("never-connected", "no node remembers a connection that it could attribute to this user")
            }
            (Some(blind), None) => blind,
            (Some(blind), Some(cause)) => {
                unknown(blind.cause, format!("{}; as far as is known, {}", blind.clause, cause.clause))
            }
        }
    }

    /// Why a stream that has sent the message might be missing from the reports.
    fn blind_spot(&self) -> Option<Verdict> {
        self.reports.iter().find_map(|(node, report)| {
            let Some(report) = report else { return Some(unknown("unanswered", format!("node {node} didn't answer"))) };
            let (cause, clause) = match report.horizon {
                _ if report.unlisted > 0 => ("uncertain", "has more streams of the user than it reports".to_owned()),
                Horizon::Started(time) | Horizon::Dropped(time) if time < self.message.not_before => return None,
                Horizon::Started(_) if self.message.is_kept => {
                    ("restarted", "has restarted or joined since then".to_owned())
                }
                Horizon::Started(time) => {
                    ("restarted", format!("started at {}, perhaps after the message", Time(time)))
                }
                Horizon::Dropped(time) => ("forgotten", format!("remembers only since {}", Time(time))),
                Horizon::Off => ("forgotten", "keeps no history of users".to_owned()),
            };
            Some(unknown(cause, format!("node {node} {clause}")))
        })
    }

    /// It has taken its records with it.
    fn removed_node(&self) -> Option<Verdict> {
        let (node, _) = self.removal.filter(|(_, time)| *time >= self.message.not_before)?;
        Some(unknown("removed", format!("node {node} was removed, and may have sent it before")))
    }

    fn gap(&self) -> Option<Verdict> {
        let (stream, loss) = self.streams.iter().find_map(|stream| Some((stream, stream.loss(self.message)?)))?;
        let back = Time(stream.coverage.opened);
        let clause = match (loss, self.end_before(stream)) {
            (Loss::Overrun, _) => format!("{stream} was read too slowly, and the message expired"),
            (Loss::Deleted, _) => format!("the message was deleted with its topic before {stream} reached it"),
            (Loss::Expired | Loss::ForeignCursor, Some((left, _))) => {
                format!("the user was away from {} to {back}, and the message expired", Time(left))
            }
            (Loss::Expired | Loss::ForeignCursor, None) => format!("the message expired before {stream} reached it"),
        };
        Some(not_sent("gap", format!("{clause}. A gap reported it")))
    }

    /// An open stream has yet to get to the message.
    fn backlog(&self) -> Option<Verdict> {
        let stream = self.readers().rfind(|stream| stream.end.is_none() && !stream.starts_after(self.message))?;
        let node = stream.node;
        Some(if stream.is_stalled {
            not_sent("stalled", format!("{stream} has stalled, and node {node} waits for its connection to take data"))
        } else if self.message.topic.is_hub() {
            stream.unmatched()
        } else {
            not_sent("behind", format!("{stream} has yet to reach it on node {node}"))
        })
    }

    /// What kept the user from the topic when the message came, or else how their last attempt has failed.
    fn last_obstacle(&self) -> Option<Verdict> {
        let denied = self.records().filter_map(|(node, record)| {
            self.denial(node, record).map(|verdict| (self.was_in_force(node, record), record.time, verdict))
        });
        let missed =
            self.readers().filter_map(|stream| self.missed_by(stream)).map(|(time, verdict)| (false, time, verdict));
        denied.chain(missed).max_by_key(|(was_in_force, time, _)| (*was_in_force, *time)).map(|(.., verdict)| verdict)
    }

    /// Whether a denial still held when the message came.
    fn was_in_force(&self, node: NodeId, record: &Record) -> bool {
        let published = self.message.not_before;
        let mut served = self.readers().filter(|stream| !stream.starts_after(self.message));
        let is_retried = matches!(&record.event, Event::Refused { refusal, .. } if refusal.reason.is_temporary());
        // A client that retries would have been refused again after the end of the user's other stream.
        let was_superseded = served.any(|stream| {
            let end = stream.end.filter(|_| is_retried);
            end.map_or(stream.coverage.opened, |(time, _)| time) >= record.time
        });
        let has_ended = self.streams.iter().any(|stream| {
            let is_own = stream.node == node && record.event.stream() == Some(stream.coverage.stream);
            is_own && stream.end.is_some_and(|(time, _)| time < published)
        });
        record.first_time() <= published && !was_superseded && !has_ended
    }

    /// A stream of the topic began too late, or ended too early.
    fn missed_by(&self, stream: &Stream<'_>) -> Option<(Timestamp, Verdict)> {
        if stream.starts_after(self.message) {
            let earlier = self.end_before(stream);
            let earlier =
                earlier.map(|(time, why)| format!(", and the one before it ended at {}, because {why}", Time(time)));
            let clause = format!("{stream} began after the message{}", earlier.unwrap_or_default());
            return Some((stream.coverage.opened, not_sent("subscribed-later", clause)));
        }
        let (time, reason) = stream.end?;
        let was_replaying = matches!(reason, EndReason::ReplayLimit | EndReason::Unreadable);
        let has_outlasted = self.message.is_kept && time > self.message.not_before && !was_replaying;
        if self.message.topic.is_hub() && has_outlasted && !stream.is_stalled {
            return Some((time, stream.unmatched()));
        }
        let cause = match reason {
            EndReason::Stalled => "stalled",
            EndReason::Expired => "token-expired",
            EndReason::Revoked => "token-revoked",
            EndReason::ReplayLimit => "limit",
            EndReason::Closed
            | EndReason::Moved
            | EndReason::TopicEnded
            | EndReason::Cut
            | EndReason::Unreadable
            | EndReason::Stopping => "away",
        };
        let clause = format!("the user's last stream with the topic ended at {}, because {reason}", Time(time));
        Some((time, not_sent(cause, clause)))
    }

    /// The user has asked for the topic, and has not got it.
    fn denial(&self, node: NodeId, Record { time, event }: &Record) -> Option<Verdict> {
        let topic = &self.message.topic;
        // A request whose topics aren't known counts until the user gets a stream.
        let may_include_topic = |asked: &Names| {
            if asked.is_empty() {
                self.streams.iter().all(|stream| stream.coverage.opened < *time)
            } else {
                asked.includes(topic) != Some(false)
            }
        };
        match event {
            Event::Opened { asked, narrowed: Some(reads), .. }
                if asked.includes(topic)? && !reads.includes(topic)? =>
            {
                Some(not_sent("narrowed", format!("the stream asked for {asked}, but its token allows only {reads}")))
            }
            Event::Refused { refusal, .. } if may_include_topic(&refusal.asked) => {
                let cause = match refusal.reason {
                    RefusalReason::Expired => "token-expired",
                    RefusalReason::Revoked => "token-revoked",
                    RefusalReason::Forbidden(_) => "forbidden",
                    RefusalReason::Limit(_) => "limit",
                    RefusalReason::NotServing | RefusalReason::Other(_) => "refused",
                };
                let (request, time, reason) = (refusal.request(), Time(*time), &refusal.reason);
                Some(not_sent(cause, format!("node {node} refused a {request} at {time}, because {reason}")))
            }
            Event::Opened { .. } | Event::Gap { .. } | Event::Ended { .. } | Event::Refused { .. } => None,
        }
    }

    /// The user has asked for other topics. The most similar names come first, which shows a misspelling.
    fn other_topics(&self) -> Option<Verdict> {
        let refused = self.records().filter_map(|(_, record)| match &record.event {
            Event::Refused { refusal, .. } => Some(&refusal.asked),
            Event::Opened { .. } | Event::Gap { .. } | Event::Ended { .. } => None,
        });
        let lists: Vec<_> = self.streams.iter().map(|stream| &stream.coverage.reads).chain(refused).collect();
        if lists.is_empty() {
            return None;
        }
        if self.streams.iter().any(|stream| stream.has_topic.is_none()) {
            return Some(not_sent("away", "no stream that may have had the topic has reached the message"));
        }
        let topic = &self.message.topic;
        let mut names: Vec<_> = lists.into_iter().flat_map(Names::listed).collect();
        names.sort_unstable_by_key(|name| name.as_str());
        names.dedup();
        names.sort_by_cached_key(|name| strsim::levenshtein(name.as_str(), topic.as_str()));
        let names: Names = names.into_iter().cloned().collect();
        let target = Name::Topic(topic.clone());
        Some(not_sent(
            "other-topic",
            format!("the message went to {}, but the user asked for {names}", target.as_str()),
        ))
    }

    /// The last end of a stream of the topic that had not got to the message, before this one opened.
    fn end_before(&self, later: &Stream<'_>) -> Option<(Timestamp, EndReason)> {
        let ends = self.readers().filter(|stream| !stream.starts_after(self.message)).filter_map(|stream| stream.end);
        ends.filter(|(time, _)| *time < later.coverage.opened).max_by_key(|(time, _)| *time)
    }

    /// The streams that are known to have the message's topic.
    fn readers(&self) -> impl DoubleEndedIterator<Item = &Stream<'a>> {
        self.streams.iter().filter(|stream| stream.has_topic == Some(true))
    }

    fn records(&self) -> impl Iterator<Item = (NodeId, &'a Record)> {
        answered(self.reports).flat_map(|(node, report)| report.records.iter().map(move |record| (node, record)))
    }
}

impl Stream<'_> {
    /// `None` if it has certainly not written the message.
    fn written(&self, message: &Published) -> Option<Verdict> {
        let Coverage { after, written, writing, holes_until, skips, .. } = *self.coverage;
        let (node, position) = (self.node, message.position);
        if self.has_topic == Some(false) || position <= after? || position > writing || self.loss(message).is_some() {
            return None;
        }
        let uncertain =
            |why| unknown("uncertain", format!("{self} on node {node} got as far as the message, but {why}"));
        Some(if self.has_topic.is_none() {
            uncertain("had too many topics to remember them all")
        } else if message.topic.is_hub() {
            uncertain("has sent it only if its selectors and its token match the update")
        } else if position <= holes_until && (skips || !message.is_kept) {
            uncertain("has left out some messages, and this may be one of them")
        } else if self.is_stalled {
            let clause =
                format!("node {node} began to send it, but {self} stalled, perhaps with the message in a buffer");
            unknown("stalled", clause)
        } else if position > written {
            uncertain("the write has not completed")
        } else {
            Verdict { outcome: Outcome::Sent, cause: "sent", clause: format!("node {node} wrote it to {self}") }
        })
    }

    /// A stream of the hub passes the updates that aren't for it only with its next write.
    fn unmatched(&self) -> Verdict {
        let clause = format!("the selectors or the token of {self} don't match the update, unless it lagged behind");
        not_sent("unmatched", clause)
    }

    fn starts_after(&self, message: &Published) -> bool {
        self.coverage.after.is_some_and(|after| after >= message.position)
    }

    fn loss(&self, message: &Published) -> Option<Loss> {
        let mut own = self.records.iter().filter(|record| record.event.stream() == Some(self.coverage.stream));
        own.find_map(|record| record.event.loss_of(&message.topic, message.position))
    }
}

impl fmt::Display for Stream<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the stream that the user opened at {}", Time(self.coverage.opened))
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = match self.outcome {
            Outcome::Sent => "Sent",
            Outcome::NotSent => "Not sent",
            Outcome::Unknown => "Unknown",
        };
        write!(f, "{outcome}: {}.", self.clause)
    }
}

fn answered(reports: &Reports) -> impl Iterator<Item = (NodeId, &NodeReport)> {
    reports.iter().filter_map(|(node, report)| Some((*node, report.as_ref()?)))
}

fn not_sent(cause: &'static str, clause: impl Into<String>) -> Verdict {
    Verdict { outcome: Outcome::NotSent, cause, clause: clause.into() }
}

fn unknown(cause: &'static str, clause: impl Into<String>) -> Verdict {
    Verdict { outcome: Outcome::Unknown, cause, clause: clause.into() }
}
