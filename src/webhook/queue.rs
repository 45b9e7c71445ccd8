//! One page of messages that the receiver has yet to acknowledge, and its division into batches.

use std::collections::VecDeque;

use bytes::Bytes;

use super::gap::{Gap, Reason};
use super::portable::portable;
use crate::domain::{Cursor, Position, Timestamp, TopicName};
use crate::node::{FeedPage, LostMessages, StuckDelivery};

pub(super) const MESSAGES_MAX: usize = 100;

/// The size limit of a batch, which is below Express's default body limit of 100 KiB. A larger message is sent alone.
const BYTES_MAX: usize = 96 * 1024;

#[derive(Debug)]
pub(super) struct Queue {
    /// Everything up to this cursor is acknowledged.
    cursor: Cursor,
    /// At most one gap for each reason. They go before all messages, because a topic loses its oldest messages first.
    gaps: VecDeque<Gap>,
    messages: VecDeque<QueuedMessage>,
    /// The position that the cursor reaches once the queue is empty.
    end: Position,
}

#[derive(Debug)]
pub(super) struct QueuedMessage {
    pub(super) position: Position,
    pub(super) topic: TopicName,
    pub(super) created_at: Timestamp,
    /// The message as it is sent to the receiver.
    json: String,
}

/// What one request carries: the front of the queue.
#[derive(Debug, Default)]
pub(super) struct Batch<'a> {
    /// The gap that precedes the batch's messages, if any.
    pub(super) gap: Option<&'a Gap>,
    pub(super) messages: Vec<&'a str>,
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
        let mut queue = Self { cursor, gaps: VecDeque::new(), messages: VecDeque::new(), end: cursor.position };
        if saved != cursor {
            let first_available = queue.first_available();
            queue.gaps.push_back(Gap {
                reason: Reason::Epoch,
                requested: saved,
                first_available,
                lost: LostMessages::default(),
            });
        }
        queue
    }

    pub(super) fn is_empty(&self) -> bool {
        self.gaps.is_empty() && self.messages.is_empty()
    }

    /// Fills the queue, which must be empty.
    pub(super) fn fill(&mut self, FeedPage { evicted, deleted, messages, up_to }: FeedPage) {
        let mut json = String::new();
        for message in messages {
            json.clear();
            message.write_json(self.cursor.epoch, &mut json);
            self.messages.push_back(QueuedMessage {
                position: message.position,
                topic: message.topic.clone(),
                created_at: message.created_at,
                json: portable(&json),
            });
        }

        self.end = up_to;
        self.add_gap(Reason::Retention, evicted);
        self.add_gap(Reason::Recreated, deleted);
    }

    /// The creation time of the first queued message.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.messages.front().map(|message| message.created_at)
    }

    pub(super) fn batch(&self, parts_max: usize) -> Batch<'_> {
        let mut batch = Batch { gap: self.gaps.front(), messages: Vec::new() };
        if self.gaps.len() > 1 {
            return batch;
        }

        let mut bytes = batch.gap.map_or(0, |gap| gap.json().len());
        for message in &self.messages {
            bytes += message.json.len() + 1;
            if batch.parts() > 0 && (batch.parts() >= parts_max || bytes > BYTES_MAX) {
                break;
            }
            batch.messages.push(&message.json);
        }
        batch
    }

    /// Removes the last [batch](Self::batch), which had this many messages. Returns the cursor after it.
    pub(super) fn acknowledge(&mut self, messages: usize) -> Cursor {
        self.gaps.pop_front();
        if let Some(last) = self.messages.drain(..messages).next_back() {
            self.cursor.position = last.position;
        }
        if self.is_empty() {
            self.cursor.position = self.end;
        }
        self.cursor
    }

    /// Identifies the first queued gap or message, for reporting that its delivery is stuck.
    pub(super) fn first(&self) -> Option<StuckDelivery> {
        if !self.gaps.is_empty() {
            return Some(StuckDelivery { position: self.cursor.position, topic: None });
        }
        let message = self.messages.front()?;
        Some(StuckDelivery { position: message.position, topic: Some(message.topic.clone()) })
    }

    /// Drops the first gap, or replaces the first message with a gap.
    pub(super) fn skip(&mut self) {
        if self.gaps.pop_front().is_none()
            && let Some(message) = self.messages.pop_front()
        {
            self.add_gap(Reason::Skipped, LostMessages::of(message.topic));
        }
    }

    /// Replaces lost messages with gaps.
    pub(super) fn remove_lost(&mut self, loss: impl Fn(&QueuedMessage) -> Option<Reason>) {
        let mut lost = Vec::new();
        self.messages.retain(|message| {
            let Some(reason) = loss(message) else { return true };
            lost.push((reason, message.topic.clone()));
            false
        });

        for (reason, topic) in lost {
            self.add_gap(reason, LostMessages::of(topic));
        }
    }

    fn add_gap(&mut self, reason: Reason, lost: LostMessages) {
        if lost.is_empty() {
            return;
        }

        let first_available = self.first_available();
        match self.gaps.iter_mut().find(|gap| gap.reason == reason) {
            Some(gap) => {
                gap.first_available = first_available;
                gap.lost.extend(lost);
            }
            None => self.gaps.push_back(Gap { reason, requested: self.cursor, first_available, lost }),
        }
    }

    fn first_available(&self) -> Cursor {
        let position = self.messages.front().map_or(self.end.next(), |message| message.position);
        Cursor { position, ..self.cursor }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::domain::{Epoch, Headers, JsonText, Message, Seq};

    const GAP: Option<Reason> = Some(Reason::Retention);

    fn name(text: &str) -> TopicName {
        TopicName::parse(text).expect("a name")
    }

    /// A page whose messages have values of these sizes. One message of another topic follows them.
    fn page(sizes: &[usize]) -> FeedPage {
        let message = |(position, bytes): (u64, &usize)| {
            Arc::new(Message {
                position: Position::new(position),
                topic: name("a"),
                seq: Seq::new(position),
                created_at: Timestamp::default(),
                value: JsonText::parse(&format!("{:?}", "x".repeat(*bytes))).expect("JSON"),
                headers: Headers::default(),
                kind: None,
                end: false,
            })
        };
        let messages = (1..).zip(sizes).map(message).collect();
        FeedPage { messages, up_to: Position::new(sizes.len() as u64 + 1), ..FeedPage::default() }
    }

    fn queue(page: FeedPage) -> Queue {
        let start = Cursor { epoch: Epoch::from_seed([0; 16]), position: Position::ZERO };
        let mut queue = Queue::new(start, start);
        queue.fill(page);
        queue
    }

    /// Drains the queue. Returns the gap's reason, the number of messages and the end position of each batch.
    fn batches(mut queue: Queue) -> Vec<(Option<Reason>, usize, u64)> {
        let mut found = Vec::new();
        while !queue.is_empty() {
            let Batch { gap, messages } = queue.batch(MESSAGES_MAX);
            let reason = gap.map(|gap| gap.reason);
            let count = messages.len();
            found.push((reason, count, queue.acknowledge(count).position.get()));
        }
        found
    }

    #[test]
    fn a_batch_is_limited_by_number_and_size() {
        assert_eq!(batches(queue(page(&[10; 150]))), [(None, 100, 100), (None, 50, 151)]);
        let sizes = [40_000, 40_000, 40_000, 200_000, 10];
        assert_eq!(batches(queue(page(&sizes))), [(None, 2, 2), (None, 1, 3), (None, 1, 4), (None, 1, 6)]);

        let mut after_gap = page(&[80_000]);
        (0..100).for_each(|number| after_gap.evicted.add(name(&format!("{number:x>250}"))));
        assert_eq!(batches(queue(after_gap)), [(GAP, 0, 0), (None, 1, 2)]);
    }

    #[test]
    fn the_cursor_moves_past_a_lost_message_only_together_with_the_gap_that_reports_it() {
        let mut queue = queue(FeedPage { evicted: LostMessages::of(name("b")), ..page(&[1, 1, 1]) });
        queue.remove_lost(|message| (message.position.get() == 2).then_some(Reason::Recreated));
        assert_eq!(batches(queue), [(GAP, 0, 0), (Some(Reason::Recreated), 2, 4)]);
    }

    #[test]
    fn messages_that_are_lost_one_after_another_are_merged_into_one_gap() {
        let mut queue = queue(page(&[1; 10]));
        for position in 1..=10 {
            queue.remove_lost(|message| GAP.filter(|_| message.position.get() == position));
        }
        assert_eq!(batches(queue), [(GAP, 0, 11)]);
    }

    #[test]
    fn skipping_a_message_turns_it_into_a_gap_and_skipping_that_drops_it() {
        let [mut once, mut twice] = [(); 2].map(|()| queue(page(&[1, 1])));
        once.skip();
        assert_eq!(batches(once), [(Some(Reason::Skipped), 1, 3)]);
        twice.skip();
        twice.skip();
        assert_eq!(batches(twice), [(None, 1, 3)]);
    }
}
