//! The message that an operator asks about. With only a topic, they may mean one that was never stored.

use super::evidence::Evidence;
use super::record::Time;
use super::report::answered;
use super::{Cause, Outcome, RefusedPublish, Reports, Source, Verdict};
use crate::domain::{Cursor, NodeId, Position, Timestamp, TopicName};

#[derive(Clone, Debug)]
pub(crate) struct Question {
    pub(crate) lookup: Lookup,
    /// `Some` if they have named only a topic.
    pub(crate) newest: Option<Newest>,
}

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

/// The end of a topic, as the asked node knows it.
#[derive(Clone, Debug)]
pub(crate) struct Newest {
    pub(crate) topic: TopicName,
    /// That of its last message, even if that is gone. Zero if there was none.
    pub(crate) position: Position,
    /// Whether a leader has confirmed that the node doesn't lag behind.
    pub(crate) is_current: bool,
    pub(crate) is_outbox_failing: bool,
}

impl Question {
    pub(crate) fn topic(&self) -> Option<&TopicName> {
        self.newest.as_ref().map(|newest| &newest.topic).or(self.lookup.message().map(|message| &message.topic))
    }

    /// `removal`: the last node that has left the cluster, and a time by which it had.
    pub(crate) fn verdict(&self, reports: &Reports, removal: Option<(NodeId, Timestamp)>) -> Verdict {
        let (stored, message) = (self.lookup.verdict(reports, removal), self.lookup.message());
        let Some(newest) = &self.newest else { return stored };
        if let Some(refused) = newest.refusal(message, reports) {
            return match (message, refused.outcome) {
                (Some(_), _) => refused.and(Some(format!("Among the stored messages, {}", stored.text))),
                (None, Outcome::Unknown) => refused.over(&stored),
                (None, Outcome::Sent | Outcome::NotSent) => refused,
            };
        }
        if stored.outcome == Outcome::Unknown {
            return stored;
        }
        match newest.doubt() {
            Some(doubt) => Verdict::unknown(Cause::Uncertain, doubt).over(&stored),
            None => stored.and(message.and_then(|message| unknown_refusals(message, reports))),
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
    /// A refusal that came after the newest message. Positions prove that. Clocks only suggest it, for a node that lagged behind.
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
            return Some(if self.is_current && *after >= self.position && *source != Source::Doubtful {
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

    /// Why there may be a newer message.
    fn doubt(&self) -> Option<&'static str> {
        if self.is_current {
            self.is_outbox_failing.then_some("the outbox fails, so a newer message may wait in its table")
        } else {
            Some("this node can't reach a leader, so it may lack a newer message")
        }
    }
}

/// Names a node that may have refused a publish after the message, and doesn't say so.
fn unknown_refusals(message: &Published, reports: &Reports) -> Option<String> {
    let (node, _) = reports.iter().find(|(_, report)| {
        let since = report.as_ref().and_then(|report| report.topic.as_ref()?.publishes.horizon.time());
        since.is_none_or(|since| since >= message.not_before)
    })?;
    Some(format!("Node {node} can't tell whether it has rejected a later publish"))
}
