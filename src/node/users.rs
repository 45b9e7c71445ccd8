//! Collects what the nodes know about one user, and about a message that they miss, for a
//! [diagnosis](crate::diagnosis).

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Node;
use super::stream::{LEADER_TIMEOUT, StreamSummary};
use crate::diagnosis::{
    Event, Lookup, Newest, NodeReport, OpenCoverage, Premise, Published, Question, Record, RefusedPublish, Source,
    TopicReport,
};
use crate::domain::{Cursor, Epoch, NodeId, Pattern, Position, Timestamp, TopicName, UserId};
use crate::health::FindingCode;
use crate::mercure::event_id;
use crate::state::{Machine, Missed, Search, View};
use crate::{platform, task};

/// The maximum number of a user's open streams that a node reports.
const REPORTED_STREAMS_MAX: usize = 100;

/// How long a diagnosis waits for a client's TCP acknowledgements to find out whether it has stalled. The kernel's
/// first timeout comes after about half a second.
const TCP_ACK_TIMEOUT: Duration = Duration::from_millis(800);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AskUser {
    user: UserId,
    /// The topic of the message that is being diagnosed.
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
    pub(crate) fn record_user_event(&self, user: &UserId, event: Event) {
        self.inner.user_history.lock().add(user, Record { time: Timestamp::now(), event });
    }

    /// Records a refused publish for later diagnosis. A `None` in `topics` stands for topics whose names weren't read
    /// from the request.
    pub(crate) fn record_refused_publish(&self, topics: Vec<Option<TopicName>>, source: Source, reason: String) {
        let refused = RefusedPublish { time: Timestamp::now(), after: self.cursor().position, source, reason };
        self.inner.refused_publishes.lock().add(topics, refused);
    }

    pub(crate) fn record_refused_outbox_row(&self, topic: TopicName, id: i64, reason: &str) {
        let reason = format!("of the error \"{reason}\" in row {id}");
        self.record_refused_publish(vec![Some(topic)], Source::Outbox, reason);
    }

    pub(crate) async fn user_reports(&self, user: UserId, question: Option<&Question>) -> UserReports {
        let ask = AskUser { user, topic: question.and_then(Question::topic).cloned() };
        let mut all = UserReports::default();
        for (node, reply) in self.ask_all(&ask, self.local_user_report(&ask)).await {
            let (streams, report) = reply.map(|reply| (reply.streams, reply.report)).unzip();
            all.streams.extend(streams.into_iter().flatten().map(|stream| (node, stream)));
            all.reports.push((node, report));
        }
        all
    }

    pub(crate) async fn local_user_report(&self, AskUser { user, topic }: &AskUser) -> UserReply {
        let now = Instant::now();
        let tracked = self.inner.streams.of_user(user, 0);
        let mut streams: Vec<StreamSummary> = Vec::new();
        let mut open = Vec::new();
        for (id, stream) in tracked.iter().take(REPORTED_STREAMS_MAX) {
            let has_topic = topic.as_ref().is_some_and(|topic| stream.metadata.selection.contains(topic));
            open.push(OpenCoverage { coverage: stream.coverage(*id), has_topic, is_stalled: stream.is_stalled() });
            streams.push(stream.view(*id, |position| self.messages_after(position), now).into());
        }

        // Read the history after the open streams, so that a stream that ends in between isn't missed.
        let (records, horizon) = self.inner.user_history.lock().of(user);

        let readers = streams.iter().zip(&open).filter(|(_, open)| open.has_topic);
        let stalled = stalled_clients(readers.filter_map(|(stream, _)| stream.address).collect()).await;
        for (stream, open) in streams.iter().zip(&mut open) {
            open.is_stalled |= stream.address.is_some_and(|address| stalled.contains(&address));
        }

        let topic = topic.as_ref().filter(|topic| !topic.is_hub()).map(|topic| TopicReport {
            may_read: tracked.iter().filter_map(|(_, stream)| stream.allowed.as_ref()?.includes(topic)).max(),
            publishes: self.inner.refused_publishes.lock().of(topic),
        });
        UserReply {
            streams,
            report: NodeReport { unlisted: tracked.len() - open.len(), open, records, horizon, topic },
        }
    }

    /// Looks up the message with `id`, or else the newest message of `topic`. Returns `None` if neither is given.
    pub(crate) async fn look_up_message(&self, id: Option<&str>, topic: Option<&TopicName>) -> Option<Question> {
        if id.is_none() && topic.is_none() {
            return None;
        }

        let is_current = !self.is_leaderless() && self.read_barrier(Instant::now() + LEADER_TIMEOUT).await.is_ok();
        let (lookup, newest) = if let Some(id) = id {
            (self.look_up_id(id, topic).await, None)
        } else {
            let topic = topic?.clone();
            let (lookup, position) =
                self.inner.consensus.replica().read(|machine| look_up_newest_message(machine, &topic, self.epoch()));
            let (_, health) = self.health();
            let is_outbox_failing = health.has(FindingCode::OutboxFailing);
            (lookup, Some(Newest { topic, position, is_current, is_outbox_failing }))
        };

        let lookup = if is_current || matches!(lookup, Lookup::Found(_)) { lookup } else { Lookup::OutOfDate };
        Some(Question { lookup, newest })
    }

    async fn look_up_id(&self, id: &str, topic: Option<&TopicName>) -> Lookup {
        let is_assigned = |position: &Position| *position > Position::ZERO && self.has_passed(*position);
        let Some(position) = event_id::parse(id, self.epoch()).filter(is_assigned) else {
            return Lookup::NoSuchMessage;
        };

        // The topic that the operator named is used only if the message's actual topic can't be found.
        match self.topic_of(position, topic).await.as_ref().or(topic) {
            Some(topic) => {
                self.inner.consensus.replica().read(|machine| look_up_in_topic(machine, topic, position, None))
            }
            None => Lookup::TopicForgotten,
        }
    }

    /// Finds the topic of the message at `position`. There is no index by position, so unless the message is recent or
    /// in `likely_topic`, this searches all topics in steps.
    async fn topic_of(&self, position: Position, likely_topic: Option<&TopicName>) -> Option<TopicName> {
        let replica = self.inner.consensus.replica();
        let has_message = |machine: &Machine, topic: &TopicName| machine.published_at(topic, position).is_some();
        let mut found = replica.read(|machine| {
            let guess = || {
                TopicName::hub_topics()
                    .into_iter()
                    .chain(likely_topic.cloned())
                    .find(|topic| has_message(machine, topic))
            };
            machine.topic_of_message_in_memory(position).or_else(guess)
        });

        let mut search = Search::new([Pattern::all()]);
        while found.is_none() && !search.is_done() {
            replica.read(|machine| {
                search.step(machine, |topic| {
                    if !has_message(machine, topic) {
                        return ControlFlow::Continue(());
                    }
                    found = Some(topic.clone());
                    ControlFlow::Break(())
                })
            });
            yield_now().await;
        }
        found
    }
}

/// Asks the kernel which clients have stopped acknowledging data. Writes don't reveal this, because they succeed while
/// the socket's buffer has room.
async fn stalled_clients(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    // Port 0 marks an address that a proxy has reported. The node has no connection to such a client.
    addresses.retain(|address| address.port() != 0);
    if addresses.is_empty() {
        return addresses;
    }
    task::spawn_blocking(move || platform::stalled_peers(addresses, TCP_ACK_TIMEOUT)).await.unwrap_or_default()
}

/// Looks up a topic's newest message, and also returns its position.
fn look_up_newest_message(machine: &Machine, topic: &TopicName, epoch: Epoch) -> (Lookup, Position) {
    let last_of = |topic: &TopicName| {
        machine.topic_info(topic).map(|info| info.last_position).filter(|last| *last > Position::ZERO)
    };
    match (last_of(topic), machine.loss_reason(topic, Position::ZERO, View::Retained)) {
        (Some(position), _) => {
            (look_up_in_topic(machine, topic, position, Some(Premise::Newest(Cursor { epoch, position }))), position)
        }
        (None, Some(Missed::Evicted { up_to } | Missed::Deleted { up_to })) => {
            (Lookup::DeletedTopic(topic.clone()), up_to)
        }
        (None, None) if last_of(&TopicName::hub()).is_some() => (Lookup::EmptyBesideHub(topic.clone()), Position::ZERO),
        (None, None) => (Lookup::EmptyTopic(topic.clone()), Position::ZERO),
    }
}

fn look_up_in_topic(machine: &Machine, topic: &TopicName, position: Position, premise: Option<Premise>) -> Lookup {
    let time = machine.published_at(topic, position);
    let loss = machine.loss_reason(topic, position, View::Retained);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::call::Body;
    use crate::diagnosis::{Horizon, RefusedPublishes};

    #[test]
    fn the_encoding_of_a_reply_is_stable() {
        let publishes = RefusedPublishes::new(false, Timestamp::default()).of(&TopicName::hub());
        let topic = Some(TopicReport { may_read: Some(true), publishes });
        let report = NodeReport { open: Vec::new(), unlisted: 7, records: Vec::new(), horizon: Horizon::Off, topic };
        let bytes = UserReply { streams: Vec::new(), report }.encode();
        assert!(bytes.starts_with(&[0, 0, 7, 0, 2, 1, 1, 1]), "{bytes:?}");
        assert_eq!(UserReply::decode(&bytes).expect("a reply").encode(), bytes);
    }
}
