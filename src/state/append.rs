//! Appending messages to a topic, which is where they get their positions.

use super::jumps::Jumps;
use super::log::{Event, Published};
use super::topics::payloads::Payloads;
use super::topics::topic::{Topic, TopicId};
use super::{DedupWindow, Machine};
use crate::domain::{NewMessage, Position, Timestamp};

/// Appends messages to one topic.
pub(super) struct Appender<'a> {
    pub(super) topic: &'a mut Topic,
    /// Evicted messages after this position are held for the webhook.
    held_after: Option<Position>,
    time: Timestamp,
    position: &'a mut Position,
    jumps: &'a mut Jumps,
    payloads: &'a mut Payloads,
    events: &'a mut Vec<Event>,
}

impl Appender<'_> {
    pub(super) fn append(&mut self, message: NewMessage) -> Published {
        *self.position = self.jumps.next_position(*self.position, self.time);
        let message = self.topic.append(message, *self.position, self.time, self.held_after, self.payloads);

        let published = Published::of(&message);
        self.events.push(Event::Published(message));
        published
    }
}

impl Machine {
    /// Lets `write` append messages to a topic that exists.
    pub(super) fn append_to<R>(
        &mut self,
        id: TopicId,
        window: DedupWindow,
        events: &mut Vec<Event>,
        write: impl FnOnce(&mut Appender<'_>) -> R,
    ) -> R {
        let Self { topics, webhook, time, position, jumps, payloads, .. } = self;
        let written = topics.update(id, window, |topic| {
            let held_after = webhook.holds_after(&topic.name);
            write(&mut Appender { topic, held_after, time: *time, position, jumps, payloads, events })
        });
        written.expect("the topic exists")
    }

    /// Appends one message to a topic that exists.
    pub(super) fn append(
        &mut self,
        id: TopicId,
        message: NewMessage,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Published {
        self.append_to(id, window, events, |appender| {
            let published = appender.append(message);
            appender.topic.keys.prune_excess(window);
            published
        })
    }
}
