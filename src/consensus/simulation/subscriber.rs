//! Subscribers, which record all that they receive.

use std::collections::BTreeSet;
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::history::{Message, Seen, Subscriber};
use super::net::SimNetwork;
use super::world::Process;
use crate::broker::{Delivery, Encoding};
use crate::domain::{NodeId, Position, Selection, TopicName};
use crate::state::{HistoryScan, MessageSource, PageLimit, View, WantedMessages};

/// Messages that a subscriber reads before it switches to another node.
const MESSAGES_PER_STREAM: usize = 50;

/// How often a subscriber checks whether its node still runs.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn message_of(topic: &str, position: Position, seq: u64, key: &str) -> Message {
    let position = position.get();
    Message { topic: topic.to_owned(), id: position.to_string(), position, seq, key: key.to_owned() }
}

/// The messages of the selected topics after a position. All are in memory: there are no checkpoints.
pub(super) fn retained(process: &Process, selection: &Selection, after: Position, up_to: Position) -> Vec<Message> {
    let limit = PageLimit { messages: usize::MAX, bytes: u64::MAX };
    let page = process.replica.read(|machine| {
        let mut unread =
            HistoryScan::new(Arc::new(selection.clone()), WantedMessages::After(after), up_to).finish(machine).unread;
        let located = iter::repeat_with(|| unread.take_next_batch(machine, up_to)).take_while(|refs| !refs.is_empty());
        machine.read_refs(&located.flatten().collect(), limit, View::Retained)
    });
    let in_memory = |source| match source {
        MessageSource::Memory(message) => message,
        MessageSource::Stored { .. } => unreachable!("there are no checkpoints"),
    };
    let sources = page.sources;
    sources
        .into_iter()
        .map(in_memory)
        .map(|message| {
            let key = message.value.as_str().trim_matches('"').to_owned();
            message_of(message.topic.as_str(), message.position, message.seq.get(), &key)
        })
        .collect()
}

/// A subscriber that reads topics from their first message on, at one node after another, like an SSE stream: it
/// registers, reads the history up to there, and then live messages.
pub(super) struct SimSubscriber {
    pub(super) net: SimNetwork,
    pub(super) rng: fastrand::Rng,
    pub(super) topics: BTreeSet<String>,
    /// Number of sentinel messages (keys `last-*`) to wait for.
    pub(super) sentinel_count: usize,
}

impl SimSubscriber {
    pub(super) async fn run(mut self, name: String) -> Subscriber {
        let topics = self.topics.iter().map(|topic| TopicName::parse(topic).expect("a name")).collect();
        let selection = Selection { topics, patterns: BTreeSet::new() };
        let (mut cursor, mut seen) = (Position::ZERO, Vec::new());
        let is_last = |seen: &&Message| seen.key.starts_with("last-");
        while seen.iter().filter(is_last).count() < self.sentinel_count {
            let node = self.rng.choice(self.net.desired_members()).expect("a node");
            match self.net.process(node) {
                Some(process) => self.stream(node, &process, &selection, &mut cursor, &mut seen).await,
                None => sleep(POLL_INTERVAL).await,
            }
        }
        Subscriber { name, topics: self.topics, seen: seen.into_iter().map(Seen::Message).collect() }
    }

    async fn stream(
        &self,
        node: NodeId,
        process: &Process,
        selection: &Selection,
        cursor: &mut Position,
        seen: &mut Vec<Message>,
    ) {
        let mut subscription = process.broker.subscribe(selection.clone(), Encoding::Full);
        let from = subscription.start_position();
        if *cursor > from {
            // If it has seen more at another node, it waits until this one has caught up.
            let mut progress = process.replica.progress();
            let reached = progress.wait_for(|progress| progress.position >= *cursor);
            if timeout(POLL_INTERVAL, reached).await.is_err() {
                return;
            }
        } else {
            seen.extend(retained(process, selection, *cursor, from));
            *cursor = from;
        }
        let begun = seen.len();
        while seen.len() < begun + MESSAGES_PER_STREAM {
            let is_alive = self.net.process(node).is_some_and(|now| now.incarnation == process.incarnation);
            match timeout(POLL_INTERVAL, subscription.next()).await {
                _ if !is_alive => return,
                Ok(Delivery::Frames { chunk, position }) => {
                    let bytes = chunk.sse_bytes();
                    let text = str::from_utf8(&bytes).expect("UTF-8");
                    let data = text.lines().filter_map(|line| line.strip_prefix("data: "));
                    // The subscriber itself must skip messages already received from another node.
                    seen.extend(data.map(read).filter(|message| message.position > cursor.get()));
                    *cursor = position.max(*cursor);
                }
                // The broker has dropped unread messages: the next stream reads them from history.
                Ok(Delivery::Behind) => return,
                Err(_) if seen.last().is_some_and(|message| message.key.starts_with("last-")) => return,
                Err(_) => {}
            }
        }
    }
}

fn read(data: &str) -> Message {
    let json: serde_json::Value = serde_json::from_str(data).expect("JSON");
    let text = |name: &str| json[name].as_str().expect("a text");
    let position = text("id").rsplit_once('-').and_then(|(_, number)| number.parse().ok()).expect("an id");
    message_of(text("topic"), Position::new(position), json["seq"].as_u64().expect("a number"), text("value"))
}
