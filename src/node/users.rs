//! Collects what the nodes know about one user, and about a message that they miss, for a [diagnosis](crate::diagnosis).

use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Node;
use super::stream::{LEADER_TIMEOUT, StreamSummary};
use crate::diagnosis::{Event, Lookup, NodeReport, OpenCoverage, Premise, Published, Record};
use crate::domain::{Cursor, Epoch, NodeId, Pattern, Position, Timestamp, TopicName, UserId};
use crate::mercure::event_id;
use crate::state::{Machine, Missed, Search};

/// Open streams of one user that a node reports.
const OPEN_STREAMS_MAX: usize = 100;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AskUser {
    user: UserId,
    /// That of the message in question.
    topic: Option<TopicName>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct UserReply {
    streams: Vec<StreamSummary>,
    report: NodeReport,
}

/// What all nodes know about a user.
#[derive(Debug, Default)]
pub(crate) struct UserReports {
    pub(crate) streams: Vec<(NodeId, StreamSummary)>,
    pub(crate) reports: Vec<(NodeId, Option<NodeReport>)>,
}

impl Node {
    pub(crate) fn remember(&self, user: &UserId, event: Event) {
        self.inner.user_history.lock().add(user, Record { time: Timestamp::now(), event });
    }

    pub(crate) async fn user_reports(&self, user: UserId, message: Option<&Lookup>) -> UserReports {
        let topic = if let Some(Lookup::Found(message)) = message { Some(message.topic.clone()) } else { None };
        let (ask, mut all) = (AskUser { user, topic }, UserReports::default());
        for (node, reply) in self.ask_all(&ask, async { self.local_user_report(&ask) }).await {
            let (streams, report) = reply.map(|reply| (reply.streams, reply.report)).unzip();
            all.streams.extend(streams.into_iter().flatten().map(|stream| (node, stream)));
            all.reports.push((node, report));
        }
        all
    }

    pub(crate) fn local_user_report(&self, AskUser { user, topic }: &AskUser) -> UserReply {
        let (now, position) = (Instant::now(), self.inner.broker.position());
        let tracked = self.inner.streams.of_user(user, 0);
        let (mut streams, mut open) = (Vec::new(), Vec::new());
        for (id, stream) in tracked.iter().take(OPEN_STREAMS_MAX) {
            let has_topic = topic.as_ref().is_some_and(|topic| stream.metadata.selection.contains(topic));
            open.push(OpenCoverage { coverage: stream.coverage(*id), has_topic, is_stalled: stream.is_stalled() });
            streams.push(stream.view(*id, position, now).into());
        }
        // Last, so that a stream that ends meanwhile isn't missed.
        let (records, horizon) = self.inner.user_history.lock().of(user);
        UserReply { streams, report: NodeReport { unlisted: tracked.len() - open.len(), open, records, horizon } }
    }

    /// The message with an id, or else the newest of a topic. `None` without either.
    pub(crate) async fn look_up(&self, id: Option<&str>, topic: Option<&TopicName>) -> Option<Lookup> {
        if id.is_none() && topic.is_none() {
            return None;
        }
        let is_current = self.read_barrier(Instant::now() + LEADER_TIMEOUT).await.is_ok();
        let lookup = match id {
            Some(id) => self.look_up_id(id, topic).await,
            None => topic
                .map(|topic| self.inner.consensus.replica().read(|machine| newest(machine, topic, self.epoch())))?,
        };
        Some(if is_current || matches!(lookup, Lookup::Found(_)) { lookup } else { Lookup::OutOfDate })
    }

    async fn look_up_id(&self, id: &str, topic: Option<&TopicName>) -> Lookup {
        let assigned = Position::ZERO.next()..=self.cursor().position;
        let Some(position) = event_id::parse(id, self.epoch()).filter(|position| assigned.contains(position)) else {
            return Lookup::NoSuchMessage;
        };
        // The operator's word counts only if the cluster doesn't know better.
        match self.topic_of(position, topic).await.as_ref().or(topic) {
            Some(topic) => self.inner.consensus.replica().read(|machine| in_topic(machine, topic, position, None)),
            None => Lookup::TopicForgotten,
        }
    }

    /// No index leads from a position to its topic, so for an older message that isn't in the `likely` one this visits all topics, in steps.
    async fn topic_of(&self, position: Position, likely: Option<&TopicName>) -> Option<TopicName> {
        let replica = self.inner.consensus.replica();
        let has_it = |machine: &Machine, topic: &TopicName| machine.published_at(topic, position).is_some();
        let mut found = replica.read(|machine| {
            let guess =
                || TopicName::hub_topics().into_iter().chain(likely.cloned()).find(|topic| has_it(machine, topic));
            machine.topic_of_recent(position).or_else(guess)
        });
        let mut search = Search::new([Pattern::all()]);
        while found.is_none() && !search.is_done() {
            replica.read(|machine| {
                search.step(machine, |topic| {
                    found = has_it(machine, topic).then(|| topic.clone());
                    if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                })
            });
            yield_now().await;
        }
        found
    }
}

fn newest(machine: &Machine, topic: &TopicName, epoch: Epoch) -> Lookup {
    let last_of = |topic: &TopicName| {
        machine.topic_info(topic).map(|info| info.last_position).filter(|last| *last > Position::ZERO)
    };
    match last_of(topic) {
        Some(position) => in_topic(machine, topic, position, Some(Premise::Newest(Cursor { epoch, position }))),
        None if machine.loss(topic, Position::ZERO).is_some() => Lookup::DeletedTopic(topic.clone()),
        None if last_of(&TopicName::hub()).is_some() => Lookup::EmptyBesideHub(topic.clone()),
        None => Lookup::EmptyTopic(topic.clone()),
    }
}

fn in_topic(machine: &Machine, topic: &TopicName, position: Position, premise: Option<Premise>) -> Lookup {
    let (time, loss) = (machine.published_at(topic, position), machine.loss(topic, position));
    let not_before = match (time, loss) {
        (Some(time), _) => time,
        (None, Some(Missed::Evicted { .. })) => {
            machine.topic_info(topic).map(|info| info.created_at).unwrap_or_default()
        }
        (None, Some(Missed::Deleted { .. })) => Timestamp::default(),
        (None, None) => return Lookup::NoSuchMessage,
    };
    let premise = if time.is_some() { premise } else { Some(Premise::Topic) };
    Lookup::Found(Published { topic: topic.clone(), position, not_before, is_kept: loss.is_none(), premise })
}
