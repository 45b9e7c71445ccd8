//! The queue of events that have been read but not yet acknowledged, and its division into batches.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::events::{Content, Event, Gap, Message, Reason};
use crate::domain::{Cursor, Position, Retention, Timestamp};
use crate::node::StuckDelivery;

pub(super) const MESSAGES_MAX: usize = 100;

/// The size limit of a batch, which is below Express's default body limit of 100 KiB. A larger message is sent alone.
const BYTES_MAX: usize = 96 * 1024;

#[derive(Debug)]
pub(super) struct Queue {
    /// Everything up to this cursor is acknowledged. The queued events come after it.
    cursor: Cursor,
    events: VecDeque<Event>,
    size_bytes: usize,
}

/// What one request carries: the first events of the queue.
#[derive(Debug, Default)]
pub(super) struct Batch<'a> {
    /// The gap that precedes the batch's messages, if any.
    pub(super) gap: Option<&'a Gap>,
    pub(super) messages: Vec<&'a str>,
    /// The number of queued events that the batch covers, including those that only advance the cursor.
    pub(super) events: usize,
}

impl Batch<'_> {
    /// The size of the batch. Each message counts as one *part*, and so does the gap.
    pub(super) fn parts(&self) -> usize {
        self.messages.len() + usize::from(self.gap.is_some())
    }

    pub(super) fn body(&self) -> Bytes {
        let gap = self.gap.map(|gap| format!(r#","gap":{}"#, gap.json()));
        format!(r#"{{"messages":[{}]{}}}"#, self.messages.join(","), gap.unwrap_or_default()).into()
    }
}

impl Queue {
    /// Creates a queue that starts at `cursor`, which is the `saved` position in the current epoch.
    ///
    /// `cursor` and `saved` differ after a restore. The position is still valid, because it was restored together with
    /// the messages, but the receiver is told of the new epoch with a gap.
    pub(super) fn new(saved: Cursor, cursor: Cursor) -> Self {
        let mut queue = Self { cursor, events: VecDeque::new(), size_bytes: 0 };
        if saved != cursor {
            let gap = Gap::new(saved, next(cursor), Reason::Epoch, Vec::new());
            queue.extend(vec![Event { id: cursor, content: Content::Gap(gap) }]);
        }
        queue
    }

    pub(super) fn len(&self) -> usize {
        self.events.len()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(super) fn extend(&mut self, events: Vec<Event>) {
        self.size_bytes += size_bytes(&events);
        self.events.extend(events);
    }

    /// The creation time of the first queued message.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.events.iter().find_map(|event| match &event.content {
            Content::Message(message) => Some(message.created_at),
            Content::Gap(_) | Content::Progress => None,
        })
    }

    pub(super) fn batch(&self, parts_max: usize) -> Batch<'_> {
        let mut batch = Batch::default();
        let mut bytes = 0;
        for Event { content, .. } in &self.events {
            match content {
                Content::Message(message) => {
                    bytes += message.json.len() + 1;
                    if batch.parts() > 0 && (batch.parts() >= parts_max || bytes > BYTES_MAX) {
                        break;
                    }
                    batch.messages.push(&message.json);
                }
                Content::Gap(_) if batch.parts() > 0 => break,
                Content::Gap(gap) => {
                    batch.gap = Some(gap);
                    bytes = gap.json().len();
                }
                Content::Progress => {}
            }
            batch.events += 1;
        }
        batch
    }

    /// Removes the first events. Returns the cursor after them.
    pub(super) fn acknowledge(&mut self, events: usize) -> Cursor {
        self.size_bytes -= size_bytes(self.events.range(..events));
        self.cursor = self.events.drain(..events).next_back().map_or(self.cursor, |last| last.id);
        if self.events.is_empty() {
            self.events.shrink_to(MESSAGES_MAX);
        }
        self.cursor
    }

    /// Identifies the first queued message or gap, for reporting that its delivery is stuck.
    pub(super) fn first(&self) -> Option<StuckDelivery> {
        self.events.iter().find_map(|Event { id, content }| match content {
            Content::Message(message) => {
                Some(StuckDelivery { position: id.position, topic: Some(message.topic.clone()) })
            }
            Content::Gap(_) => Some(StuckDelivery { position: id.position, topic: None }),
            Content::Progress => None,
        })
    }

    /// Replaces the first message with a gap, or drops the first gap.
    pub(super) fn skip(&mut self) {
        let Some(first) = self.events.iter_mut().find(|event| !matches!(event.content, Content::Progress)) else {
            return;
        };

        first.content = match &first.content {
            Content::Message(message) => {
                let topics = vec![message.topic.as_str().to_owned()];
                Content::Gap(Gap::new(self.cursor, next(first.id), Reason::Skipped, topics))
            }
            Content::Gap(_) | Content::Progress => Content::Progress,
        };
        self.size_bytes = size_bytes(&self.events);
    }

    /// Replaces lost messages with one gap per reason. The gaps go before all messages, because a topic loses its
    /// oldest messages first.
    pub(super) fn remove_lost(&mut self, loss: impl Fn(&Message, Position) -> Option<Reason>) {
        let mut lost = BTreeMap::<Reason, BTreeSet<String>>::new();
        let mut first_kept = None;
        let mut last_lost = self.cursor;
        for Event { id, content } in &mut self.events {
            let Content::Message(message) = &*content else { continue };
            let Some(reason) = loss(message, id.position) else {
                first_kept.get_or_insert(*id);
                continue;
            };
            lost.entry(reason).or_default().insert(message.topic.as_str().to_owned());
            *content = Content::Progress;
            last_lost = *id;
        }

        // Insert new gaps after any gaps at the front of the queue. Acknowledging an event moves the cursor to its id,
        // so a new gap takes the id of what precedes it. A lost message's id could move the cursor past queued
        // messages.
        let at = self.events.iter().take_while(|event| matches!(event.content, Content::Gap(_))).count();
        let id = self.events.range(..at).next_back().map_or(self.cursor, |gap| gap.id);
        for (reason, topics) in lost {
            let gap = Gap::new(id, first_kept.unwrap_or_else(|| next(last_lost)), reason, topics.into_iter().collect());
            let earlier = self.events.range_mut(..at).find_map(|event| match &mut event.content {
                Content::Gap(earlier) if earlier.reason == reason => Some(earlier),
                Content::Gap(_) | Content::Message(_) | Content::Progress => None,
            });
            match earlier {
                Some(earlier) => earlier.extend(gap),
                None => self.events.insert(at, Event { id, content: Content::Gap(gap) }),
            }
        }

        // Drop progress events, which would pile up in a long outage. The last event is kept for its cursor.
        let end = self.events.pop_back();
        self.events.retain(|event| !matches!(event.content, Content::Progress));
        self.events.extend(end);
        self.size_bytes = size_bytes(&self.events);
    }
}

/// Whether a topic with this retention keeps enough messages of this size to fill one webhook request. This is always
/// false for a topic that keeps only its latest message.
pub(crate) fn keeps_a_request(retention: Retention, message_bytes: usize) -> bool {
    let messages = (BYTES_MAX / message_bytes.max(1)).clamp(2, MESSAGES_MAX) as u64;
    retention.max_age_seconds > 0
        && retention.max_messages >= messages
        && retention.max_bytes >= messages * message_bytes as u64
}

fn size_bytes<'a>(events: impl IntoIterator<Item = &'a Event>) -> usize {
    events.into_iter().map(Event::size_bytes).sum()
}

fn next(cursor: Cursor) -> Cursor {
    Cursor { position: cursor.position.next(), ..cursor }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Epoch, TopicName};

    fn at(position: u64) -> Cursor {
        Cursor { epoch: Epoch::from_seed([0; 16]), position: Position::new(position) }
    }

    fn message(bytes: usize) -> Content {
        let topic = TopicName::parse("a").expect("a name");
        Content::Message(Message { topic, created_at: Timestamp::default(), json: "1".repeat(bytes) })
    }

    fn gap(bytes: usize) -> Content {
        Content::Gap(Gap::new(at(0), at(0), Reason::Retention, vec!["x".repeat(bytes)]))
    }

    fn queue(contents: impl IntoIterator<Item = Content>) -> Queue {
        let mut queue = Queue::new(at(0), at(0));
        queue.extend((1..).zip(contents).map(|(position, content)| Event { id: at(position), content }).collect());
        queue
    }

    /// Drains the queue. Returns the gap's reason, the number of messages and the end position of each batch.
    fn batches(mut queue: Queue) -> Vec<(Option<Reason>, usize, u64)> {
        let mut found = Vec::new();
        while queue.len() > 0 {
            let Batch { gap, messages, events } = queue.batch(MESSAGES_MAX);
            let reason = gap.map(|gap| gap.reason);
            let count = messages.len();
            found.push((reason, count, queue.acknowledge(events).position.get()));
        }
        found
    }

    const GAP: Option<Reason> = Some(Reason::Retention);

    #[test]
    fn a_batch_is_limited_by_number_and_size() {
        assert_eq!(batches(queue([10; 150].map(message))), [(None, 100, 100), (None, 50, 150)]);
        let sizes = [40_000, 40_000, 40_000, 200_000, 10];
        assert_eq!(batches(queue(sizes.map(message))), [(None, 2, 2), (None, 1, 3), (None, 1, 4), (None, 1, 5)]);
        assert_eq!(batches(queue([gap(25_000), message(80_000)])), [(GAP, 0, 1), (None, 1, 2)]);
    }

    #[test]
    fn a_gap_event_starts_a_new_webhook_batch() {
        let contents = [message(1), gap(1), gap(1), message(1), Content::Progress];
        assert_eq!(batches(queue(contents)), [(None, 1, 1), (GAP, 0, 2), (GAP, 1, 5)]);
    }

    #[test]
    fn the_cursor_moves_past_a_lost_message_only_together_with_the_gap_that_reports_it() {
        let mut queue = queue([gap(1), message(1), message(1), message(1)]);
        queue.remove_lost(|_, position| (position.get() == 3).then_some(Reason::Recreated));
        assert_eq!(batches(queue), [(GAP, 0, 1), (Some(Reason::Recreated), 2, 4)]);
    }

    #[test]
    fn consecutive_lost_messages_are_merged_into_one_gap_event() {
        let mut queue = queue([]);
        for position in 1..=1_000 {
            queue.extend(vec![Event { id: at(position), content: message(1) }]);
            queue.remove_lost(|_, _| GAP);
        }
        assert_eq!((queue.len(), queue.size_bytes()), (2, 2 * size_of::<Event>()));
        assert_eq!(batches(queue), [(GAP, 0, 1_000)]);
    }

    #[test]
    fn skipping_a_queued_message_turns_it_into_a_gap_event_and_skipping_that_drops_it() {
        let [mut once, mut twice] = [(); 2].map(|()| queue([message(1), message(1)]));
        once.skip();
        assert_eq!(batches(once), [(Some(Reason::Skipped), 1, 2)]);
        twice.skip();
        twice.skip();
        assert_eq!(batches(twice), [(None, 1, 2)]);
    }
}
