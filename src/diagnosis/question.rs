//! The message that an operator asks about. If they name only a topic, they may mean a message that was never stored.

use super::evidence::Evidence;
use super::record::Time;
use super::report::answered;
use super::{Cause, Outcome, RefusedPublish, Reports, Source, Verdict};
use crate::domain::{Cursor, NodeId, Position, Timestamp, TopicName};

#[derive(Clone, Debug)]
pub(crate) struct Question {
    pub(crate) lookup: Lookup,
    /// The position of the topic's newest message. Set only if the operator has named a topic but no message.
    pub(crate) newest: Option<Newest>,
}

/// What the cluster knows of the message in question.
#[derive(Clone, Debug)]
pub(crate) enum Lookup {
    Found(Published),
    /// The topic has never had a message.
    EmptyTopic(TopicName),
    /// The topic has never had a message, but the name may be a Mercure topic, whose updates are stored in the hub's
    /// internal topic.
    EmptyBesideHub(TopicName),
    /// The topic's messages were deleted with it.
    DeletedTopic(TopicName),
    /// No message has this id, or the message is not in the given topic.
    NoSuchMessage,
    /// The message is no longer retained, so its topic is unknown.
    TopicForgotten,
    /// The node hasn't found the message, but may lag behind the cluster, so the message may still exist.
    OutOfDate,
}

#[derive(Clone, Debug)]
pub(crate) struct Published {
    pub(crate) topic: TopicName,
    pub(crate) position: Position,
    /// When the message was published. If it is no longer retained, this is only a lower bound.
    pub(crate) not_before: Timestamp,
    pub(crate) is_kept: bool,
    pub(crate) premise: Option<Premise>,
}

/// An assumption behind a verdict, which the verdict must state because the operator may not be aware of it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Premise {
    /// The cluster no longer knows the message's topic, and assumes that the operator has named the right one.
    Topic,
    /// The operator has named only a topic, so the verdict is about its newest message. They may mean a later one.
    Newest(Cursor),
}

/// The position of a topic's newest message as the answering node knows it, and whether a newer message may exist.
#[derive(Clone, Debug)]
pub(crate) struct Newest {
    pub(crate) topic: TopicName,
    /// The position of the topic's last message, even if it is no longer retained. Zero if there never was one.
    pub(crate) position: Position,
    /// Whether a leader has confirmed that the node doesn't lag behind.
    pub(crate) is_current: bool,
    pub(crate) is_outbox_failing: bool,
}

impl Question {
    pub(crate) fn topic(&self) -> Option<&TopicName> {
        self.newest.as_ref().map(|newest| &newest.topic).or(self.lookup.message().map(|message| &message.topic))
    }

    /// Answers the question from the nodes' reports. `removal` is the last node that was removed from the cluster, with
    /// an upper bound for the time of its removal.
    pub(crate) fn verdict(&self, reports: &Reports, removal: Option<(NodeId, Timestamp)>) -> Verdict {
        let stored = self.lookup.verdict(reports, removal);
        let message = self.lookup.message();
        let Some(newest) = &self.newest else { return stored };

        // The operator has named only a topic, and may mean a later publish that was refused or hasn't arrived yet.
        if let Some(refused) = newest.refusal(message, reports) {
            return match (message, refused.outcome) {
                (Some(_), _) => refused.with_sentence(Some(format!("Among the stored messages, {}", stored.text))),
                (None, Outcome::Unknown) => refused.qualifying(&stored),
                (None, Outcome::Sent | Outcome::NotSent) => refused,
            };
        }

        if stored.outcome == Outcome::Unknown {
            return stored;
        }
        match newest.doubt() {
            Some(doubt) => Verdict::unknown(Cause::Uncertain, doubt).qualifying(&stored),
            None => stored.with_sentence(message.and_then(|message| unknown_refusals(message, reports))),
        }
    }
}

impl Lookup {
    fn message(&self) -> Option<&Published> {
        if let Self::Found(message) = self { Some(message) } else { None }
    }

    fn verdict(&self, reports: &Reports, removal: Option<(NodeId, Timestamp)>) -> Verdict {
        let unknown = |text: &str| Verdict::unknown(Cause::NoMessage, text);
        match self {
            Self::Found(message) => {
                let premise = match message.premise {
                    Some(Premise::Topic) => format!("if it was published to {}, ", message.topic),
                    Some(Premise::Newest(id)) => {
                        format!("the newest message is {id} from {}, and ", Time(message.not_before))
                    }
                    None => String::new(),
                };
                let verdict = Evidence::new(message, reports, removal).verdict();
                Verdict { text: premise + &verdict.text, ..verdict }
            }
            Self::EmptyTopic(topic) => Verdict::not_sent(Cause::NoMessage, format!("nothing was published to {topic}")),
            Self::EmptyBesideHub(topic) => unknown(&format!(
                "nothing was published to {topic}, unless at the Mercure hub; for an update, give its id"
            )),
            Self::DeletedTopic(topic) => unknown(&format!(
                "the topic {topic} may have been deleted with its messages, so give a message's id too"
            )),
            Self::NoSuchMessage => unknown("no message has this id, or it is of another topic or another cluster"),
            Self::TopicForgotten => unknown("the message is no longer kept, so give its topic too"),
            Self::OutOfDate => unknown("this node knows no such message, and can't reach a leader"),
        }
    }
}

impl Newest {
    /// Returns a verdict if a publish was refused after the topic's newest message was stored. That order is certain if
    /// the refusing node had already applied the message. Otherwise, only timestamps suggest it, and the outcome is
    /// "unknown".
    fn refusal(&self, message: Option<&Published>, reports: &Reports) -> Option<Verdict> {
        let is_later = |(_, refused): &(NodeId, &RefusedPublish)| {
            refused.after >= self.position || message.is_some_and(|message| refused.time > message.not_before)
        };
        let known = || answered(reports).filter_map(|(node, report)| Some((node, &report.topic.as_ref()?.publishes)));
        let topic = &self.topic;

        let named = known().filter_map(|(node, publishes)| Some((node, publishes.last.as_ref()?)));
        if let Some((node, refused)) = named.filter(is_later).max_by_key(|(_, refused)| refused.time) {
            let RefusedPublish { time, after, source, reason } = refused;
            let text =
                |which| format!("node {node} rejected {which} {source} {topic} at {}, because {reason}", Time(*time));
            let is_certain = self.is_current && *after >= self.position && *source != Source::Doubtful;
            return Some(if is_certain {
                Verdict::not_sent(Cause::Refused, text("the last"))
            } else {
                Verdict::unknown(Cause::Refused, text("what may be the last"))
            });
        }

        let unread = known().filter_map(|(node, publishes)| Some((node, publishes.unread.as_ref()?)));
        let (node, RefusedPublish { time, reason, .. }) =
            unread.filter(is_later).max_by_key(|(_, refused)| refused.time)?;
        let what = format!("a publish to many topics, perhaps also to {topic},");
        Some(Verdict::unknown(
            Cause::Refused,
            format!("node {node} rejected {what} at {}, because {reason}", Time(*time)),
        ))
    }

    /// Returns a reason why a message newer than `self.position` may exist, if there is one.
    fn doubt(&self) -> Option<&'static str> {
        if !self.is_current {
            Some("this node can't reach a leader, so it may lack a newer message")
        } else if self.is_outbox_failing {
            Some("the outbox fails, so a newer message may wait in its table")
        } else {
            None
        }
    }
}

/// Returns a caveat if some node's records of refused publishes don't reach back to the message.
fn unknown_refusals(message: &Published, reports: &Reports) -> Option<String> {
    let (node, _) = reports.iter().find(|(_, report)| {
        let since = report.as_ref().and_then(|report| report.topic.as_ref()?.publishes.horizon.time());
        since.is_none_or(|since| since >= message.not_before)
    })?;
    Some(format!("Node {node} can't tell whether it has rejected a later publish"))
}
