//! Publishing to many topics at once: for a request, or for a batch of the outbox.

use std::sync::Arc;

use tokio::time::Instant;

use crate::domain::{NewMessage, Position, TopicName};
use crate::node::write::{WriteError, stored_message};
use crate::node::{NoRoom, Node, Stored};
use crate::state::{BatchItem, Command, ItemRefusal, Machine, OutboxBatch, OutboxRow, Refusal, Reply};

/// Why a batch was not acknowledged.
#[derive(Debug)]
pub(crate) enum BatchError {
    /// The whole batch was rejected because of one message. The fields are its index in the batch, its topic, and the
    /// reason.
    Refused(usize, TopicName, ItemRefusal),
    Write(WriteError),
}

/// Why a batch of the outbox was not acknowledged. It is safe to try again.
#[derive(Debug)]
pub(crate) enum OutboxPublishError {
    NoRoom(NoRoom),
    Write(WriteError),
}

impl Node {
    /// Prepares messages for a batch publish, by deciding for each whether it may create its topic, and with which
    /// settings.
    pub(crate) async fn batch_items(
        &self,
        messages: Vec<(TopicName, NewMessage)>,
        deadline: Instant,
    ) -> Result<Vec<BatchItem>, WriteError> {
        self.wait_for_startup(deadline).await?;
        let replica = self.inner.consensus.replica();
        let new_topics = &self.inner.settings.new_topics;
        let mut items: Vec<_> =
            messages.into_iter().map(|(topic, message)| BatchItem { topic, message, create: None }).collect();

        // This closure decides which messages may create their topics, and returns whether every topic exists or will
        // be created.
        let mut decide = |machine: &Machine| {
            for item in &mut items {
                item.create = new_topics.auto_create_settings(machine, &item.topic);
            }
            items.iter().all(|item| item.create.is_some() || machine.has_topic(&item.topic))
        };
        if !replica.read(&mut decide) {
            // A topic seems to be missing. Catch up and decide again, since it or its policy may just have been created
            // through another node.
            self.read_barrier(deadline).await?;
            replica.read(decide);
        }
        Ok(items)
    }

    /// The indexes of the messages in a batch that would create a topic, as far as this node knows.
    pub(crate) fn topic_creating_item_indexes(&self, items: &[BatchItem]) -> Vec<usize> {
        self.inner.consensus.replica().read(|machine| {
            let creates = |item: &BatchItem| item.create.is_some() && !machine.has_topic(&item.topic);
            items.iter().enumerate().filter_map(|(index, item)| creates(item).then_some(index)).collect()
        })
    }

    /// Publishes a batch of messages atomically, in this order and in one log entry. It retries until the deadline,
    /// unless that could store them twice.
    pub(crate) async fn publish_items(
        &self,
        mut items: Vec<BatchItem>,
        deadline: Instant,
    ) -> Result<Vec<Stored>, BatchError> {
        loop {
            let command = Command::PublishItems(items);
            let written = self.write(&command, deadline).await;
            let Command::PublishItems(same) = command else { unreachable!("it was just made") };
            items = same;

            let refused = match written {
                Ok(Reply::Published(published)) => {
                    let stored = items.into_iter().zip(published);
                    return Ok(stored.map(|(item, at)| stored_message(&item.topic, item.message, at)).collect());
                }
                Ok(reply) => unreachable!("unexpected reply to a publish: {reply:?}"),
                Err(WriteError::Refused(Refusal::Item(refused))) => refused,
                Err(error) => return Err(BatchError::Write(error)),
            };

            // The leader's reply to a forwarded batch doesn't say which message was rejected, so this node checks the
            // batch against its own state. If it finds none, a later entry has removed the cause, and the batch is sent
            // again.
            let find = || self.inner.consensus.replica().read(|machine| machine.first_refused_item(&items));
            if let Some((index, refusal)) = refused.or_else(find) {
                let topic = items.get(index).expect("one of the items").topic.clone();
                return Err(BatchError::Refused(index, topic, refusal));
            }
        }
    }

    /// The last batch of the outbox that this node has applied.
    pub(crate) fn outbox_batch(&self) -> Arc<OutboxBatch> {
        self.inner.consensus.replica().read(Machine::outbox_batch)
    }

    /// The position of a topic's newest message.
    pub(crate) fn last_position(&self, topic: &TopicName) -> Option<Position> {
        self.inner.consensus.replica().read(|machine| Some(machine.topic_info(topic)?.last_position))
    }

    /// Publishes outbox `rows`, whose messages are `items`, as the batch that follows number `after_batch`. It has no
    /// effect unless `after_batch` is the latest batch. [`Self::outbox_batch`] has the result.
    ///
    /// Returns how many rows the batch has. It is shortened if space is short, and ends before a final message that
    /// would close a topic with a rejected row.
    pub(crate) async fn publish_outbox_rows(
        &self,
        after_batch: u64,
        rows: Vec<OutboxRow>,
        mut items: Vec<BatchItem>,
        deadline: Instant,
    ) -> Result<usize, OutboxPublishError> {
        items.truncate(self.inner.consensus.replica().read(|machine| machine.items_before_early_end(&items)));

        // The state remembers the last outbox batch. If that has rejected rows, even an empty batch is written to
        // replace it. Otherwise the next database connection would mark those rows as rejected again, even if an
        // operator has reset them.
        if items.is_empty() && self.outbox_batch().rows.iter().all(|(_, refusal)| refusal.is_none()) {
            return Ok(0);
        }

        let _reserved = loop {
            let messages: Vec<_> = items.iter().map(BatchItem::topic_messages).collect();
            match self.disk_capacity().reserve_space(&messages, deadline).await {
                Ok(reserved) => break reserved,
                Err(no_room) if items.len() <= 1 => return Err(OutboxPublishError::NoRoom(no_room)),
                Err(_) => items.truncate(items.len() / 2),
            }
        };

        let taken = items.len();
        let messages: Vec<_> = items.iter().map(BatchItem::topic_messages).collect();
        self.growth().record(None, &self.growth().estimate_growth(&messages));

        let command = Command::PublishOutboxBatch { after_batch, rows: rows.into_iter().zip(items).collect() };
        self.write(&command, deadline).await.map(|_| taken).map_err(OutboxPublishError::Write)
    }
}
