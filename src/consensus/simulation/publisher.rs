//! Publishers, which record every response for the checker.

use std::collections::BTreeSet;

use tokio_util::sync::CancellationToken;

use super::client::{Client, keep_all, name};
use super::history::{Attempt, Message, Outcome};
use super::subscriber::{message_of, retained};
use super::world::WriteResult;
use crate::domain::{Headers, IdempotencyKey, JsonText, NewMessage, NodeId, Position, Selection, TopicName};
use crate::state::{BatchItem, Command, OutboxRow, Reply};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// Single messages, batches for one topic, and lines for many. Some are given up when their outcome is unknown.
    Api,
    /// Batches of rows. They have no idempotency keys: only the number of the batch keeps a retry from being stored.
    Outbox,
    /// Single updates.
    Hub,
}

/// Each of its messages has a key of its own, which is also its value.
pub(super) struct Publisher {
    client: Client,
    source: Source,
    topics: Vec<TopicName>,
    /// That of the newest message that was acknowledged.
    position: Position,
}

struct Request {
    command: Command,
    /// The topic and the key of each message that is to be stored.
    messages: Vec<(TopicName, String)>,
    /// They are stored after this position.
    after: Position,
}

impl Publisher {
    pub(super) fn new(client: Client, source: Source, topics: Vec<TopicName>) -> Self {
        Self { client, source, topics, position: Position::ZERO }
    }

    /// Publishes until told to stop.
    pub(super) async fn run(mut self, publisher: usize, stop: CancellationToken) {
        let mut acknowledged = Vec::new();
        for number in (0..).take_while(|_| !stop.is_cancelled()) {
            let request = self.request(publisher, number);
            if request.messages.len() > 1 {
                let keys = request.messages.iter().map(|(_, key)| key.clone()).collect();
                self.client.recorder.lock().history.batches.push(keys);
            }
            let stop_if_unknown = self.source == Source::Api && self.client.rng.u32(..8) == 0;
            if self.publish(&request, stop_if_unknown).await {
                acknowledged.push(request);
            }
            if self.client.rng.u32(..20) == 0
                && let Some(request) = self.client.rng.choice(&acknowledged)
            {
                self.publish(request, true).await;
            }
        }
    }

    /// Publishes to each topic the message that subscribers wait for.
    pub(super) async fn publish_sentinels(mut self) {
        for topic in self.topics.clone() {
            let keys = vec![format!("last-{}", topic.as_str())];
            self.publish(&self.for_one_topic(&topic, keys), false).await;
        }
    }

    fn request(&mut self, publisher: usize, number: u64) -> Request {
        let rng = &mut self.client.rng;
        let count = if self.source != Source::Hub && rng.u32(..3) == 0 { rng.usize(2..5) } else { 1 };
        let mut any_topic = || rng.choice(&self.topics).expect("a topic").clone();
        let messages: Vec<_> = (0..count).map(|index| (any_topic(), format!("{publisher}-{number}-{index}"))).collect();
        let mut lines: Vec<BatchItem> = messages.iter().map(|(topic, key)| line(topic, key)).collect();
        let command = match self.source {
            Source::Outbox => {
                lines.insert(rng.usize(..=count), refused_line());
                let row = |(id, mut line): (i64, BatchItem)| {
                    line.message.key = None;
                    (OutboxRow { id, key: number.into() }, line)
                };
                Command::PublishOutboxBatch { after_batch: number, rows: (0..).zip(lines).map(row).collect() }
            }
            Source::Api if rng.bool() => Command::PublishItems(lines),
            Source::Api | Source::Hub => {
                let topic = messages[0].0.clone();
                return self.for_one_topic(&topic, messages.into_iter().map(|(_, key)| key).collect());
            }
        };
        Request { command, messages, after: self.position }
    }

    fn for_one_topic(&self, topic: &TopicName, keys: Vec<String>) -> Request {
        let messages = keys.iter().map(|key| line(topic, key).message).collect();
        Request {
            command: Command::Publish { topic: topic.clone(), messages, create: Some(keep_all()) },
            messages: keys.into_iter().map(|key| (topic.clone(), key)).collect(),
            after: self.position,
        }
    }

    /// Retries a request until it is applied (`true`) or, with `stop_if_unknown`, its outcome is unknown.
    async fn publish(&mut self, request: &Request, stop_if_unknown: bool) -> bool {
        loop {
            self.client.pause().await;
            let begun = self.client.recorder.clock.now();
            let (node, result) = self.client.send(&request.command).await;
            let outcomes = match &result {
                WriteResult::Applied(outcome) => {
                    let stored = self.stored(node, request, outcome.as_ref().ok());
                    self.client.require(stored.len() == request.messages.len(), "a valid request is stored whole");
                    self.position = stored.iter().map(|one| Position::new(one.position)).fold(self.position, Ord::max);
                    stored.into_iter().map(Outcome::Acknowledged).collect()
                }
                WriteResult::NotProposed => vec![Outcome::Refused; request.messages.len()],
                WriteResult::Unknown => vec![Outcome::Unknown; request.messages.len()],
            };
            let ended = self.client.recorder.clock.now();
            for ((_, key), outcome) in request.messages.iter().zip(outcomes) {
                let attempt = Attempt { key: key.clone(), node: node.to_string(), begun, ended, outcome };
                self.client.recorder.lock().history.attempts.push(attempt);
            }
            match result {
                WriteResult::Applied(_) => return true,
                WriteResult::Unknown if stop_if_unknown => return false,
                WriteResult::Unknown | WriteResult::NotProposed => {}
            }
        }
    }

    /// The messages that a reply names. The outbox is told none, so they are read from the node that has answered.
    fn stored(&self, node: NodeId, request: &Request, reply: Option<&Reply>) -> Vec<Message> {
        if let Some(Reply::Published(published)) = reply {
            let pairs = request.messages.iter().zip(published);
            return pairs
                .map(|((topic, key), one)| message_of(topic.as_str(), one.position, one.seq.get(), key))
                .collect();
        }
        let process = self.client.net.process(node).expect("it has just answered");
        let selection = Selection { topics: self.topics.iter().cloned().collect(), patterns: BTreeSet::new() };
        let mut messages = retained(&process, &selection, request.after, Position::new(u64::MAX));
        messages.retain(|message| request.messages.iter().any(|(_, key)| *key == message.key));
        messages
    }
}

pub(super) fn line(topic: &TopicName, key: &str) -> BatchItem {
    let value = JsonText::parse(&format!("\"{key}\"")).expect("JSON");
    let message = NewMessage::new(value, Headers::default(), None, Some(IdempotencyKey::parse(key).expect("a key")));
    BatchItem { topic: topic.clone(), message, create: Some(keep_all()) }
}

/// Its topic never exists.
pub(super) fn refused_line() -> BatchItem {
    BatchItem { create: None, ..line(&name("missing"), "refused") }
}
