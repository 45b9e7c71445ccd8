//! Publishing to many topics at once: for a request, or for a batch of the outbox.

use std::sync::Arc;

use tokio::time::Instant;

use crate::domain::{NewMessage, Position, Retention, Selection, TopicName};
use crate::node::write::{WriteError, stored_message};
use crate::node::{NoRoom, Node, Stored};
use crate::state::log::{Command, Refusal, Reply};
use crate::state::{BatchItem, ItemRefusal, Machine, OutboxBatch, OutboxRow};

/// Why lines were not acknowledged.
#[derive(Debug)]
pub(crate) enum LinesError {
    /// Nothing was stored, because of the line with this index and topic.
    Refused(usize, TopicName, ItemRefusal),
    Write(WriteError),
}

/// Why a batch of the outbox was not acknowledged. It is safe to try again.
#[derive(Debug)]
pub(crate) enum FeedError {
    NoRoom(NoRoom),
    Write(WriteError),
}

impl Node {
    /// Makes lines of messages: decides which of them create their topics.
    pub(crate) async fn lines(
        &self,
        messages: Vec<(TopicName, NewMessage)>,
        deadline: Instant,
    ) -> Result<Vec<BatchItem>, WriteError> {
        self.hold_for_policies(deadline).await?;
        let (replica, new_topics) = (self.inner.consensus.replica(), &self.inner.settings.new_topics);
        let mut lines: Vec<_> =
            messages.into_iter().map(|(topic, message)| BatchItem { topic, message, create: None }).collect();
        let mut decide = |machine: &Machine| {
            for line in &mut lines {
                line.create = new_topics.on_publish(machine, &line.topic);
            }
            lines.iter().all(|line| line.create.is_some() || machine.has_topic(&line.topic))
        };
        if !replica.read(&mut decide) {
            // Another node may have created a topic, or set a policy, a moment ago.
            self.read_barrier(deadline).await?;
            replica.read(decide);
        }
        Ok(lines)
    }

    /// The index of each line whose topic this node doesn't have, and that would create it.
    pub(crate) fn creating_lines(&self, lines: &[BatchItem]) -> Vec<usize> {
        self.inner.consensus.replica().read(|machine| {
            let creates = |line: &BatchItem| line.create.is_some() && !machine.has_topic(&line.topic);
            lines.iter().enumerate().filter_map(|(index, line)| creates(line).then_some(index)).collect()
        })
    }

    /// Publishes all lines, in this order and in one log entry, or none. Retries as [`Self::publish_messages`] does.
    pub(crate) async fn publish_lines(
        &self,
        mut lines: Vec<BatchItem>,
        deadline: Instant,
    ) -> Result<Vec<Stored>, LinesError> {
        loop {
            let command = Command::PublishItems(lines);
            let written = self.write(&command, deadline).await;
            let Command::PublishItems(same) = command else { unreachable!("it was just made") };
            lines = same;
            let refused = match written {
                Ok(Reply::Published(published)) => {
                    let stored = lines.into_iter().zip(published);
                    return Ok(stored.map(|(line, at)| stored_message(&line.topic, line.message, at)).collect());
                }
                Ok(reply) => unreachable!("unexpected reply to a publish: {reply:?}"),
                Err(WriteError::Refused(Refusal::Item(refused))) => refused,
                Err(error) => return Err(LinesError::Write(error)),
            };
            // The leader can't tell another node why. If this node finds no reason, a later entry has removed it.
            let find = || self.inner.consensus.replica().read(|machine| machine.first_refused(&lines));
            if let Some((index, refusal)) = refused.or_else(find) {
                let topic = lines.get(index).expect("one of the lines").topic.clone();
                return Err(LinesError::Refused(index, topic, refusal));
            }
        }
    }

    /// The last batch of the outbox that this node has applied.
    pub(crate) fn outbox_batch(&self) -> Arc<OutboxBatch> {
        self.inner.consensus.replica().read(Machine::outbox_batch)
    }

    /// See [`Machine::items_before_eviction`].
    pub(crate) fn items_before_eviction(
        &self,
        lines: &[BatchItem],
        topics: &Selection,
        position: Position,
        applies: fn(Retention, usize) -> bool,
    ) -> usize {
        self.inner.consensus.replica().read(|machine| machine.items_before_eviction(lines, topics, position, applies))
    }

    /// The position of a topic's newest message.
    pub(crate) fn last_position(&self, topic: &TopicName) -> Option<Position> {
        self.inner.consensus.replica().read(|machine| Some(machine.topic_info(topic)?.last_position))
    }

    /// Publishes the lines of the first rows, as the batch after `after_batch`. Does nothing if that isn't the last one.
    /// [`Self::outbox_batch`] has the result.
    ///
    /// Returns how many it has taken. It stops where room is short, and before an end that would seal a topic with a refused row.
    pub(crate) async fn feed(
        &self,
        after_batch: u64,
        rows: Vec<OutboxRow>,
        mut lines: Vec<BatchItem>,
        deadline: Instant,
    ) -> Result<usize, FeedError> {
        lines.truncate(self.inner.consensus.replica().read(|machine| machine.items_before_early_end(&lines)));
        // Refusals don't stay in the last batch, or the next connection would mark a row again that somebody has reset.
        if lines.is_empty() && self.outbox_batch().rows.iter().all(|(_, refusal)| refusal.is_none()) {
            return Ok(0);
        }
        while let Err(no_room) =
            self.capacity().check_room(&lines.iter().map(BatchItem::topic_messages).collect::<Vec<_>>())
        {
            if lines.len() <= 1 {
                return Err(FeedError::NoRoom(no_room));
            }
            lines.truncate(lines.len() / 2);
        }
        let taken = lines.len();
        self.growth()
            .record(None, &self.growth().addition(&lines.iter().map(BatchItem::topic_messages).collect::<Vec<_>>()));
        let command = Command::Feed { after_batch, rows: rows.into_iter().zip(lines).collect() };
        self.write(&command, deadline).await.map(|_| taken).map_err(FeedError::Write)
    }
}
