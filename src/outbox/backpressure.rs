//! Backpressure from the webhook: rows wait in their table while the backlog is full, and the receiver empties it.
//!
//! All later rows wait behind them, to keep their order. Below data format 12 there is no backlog, and rows wait until the
//! receiver has acknowledged the previous batch.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::domain::{Position, Selection, TopicName};
use crate::node::Node;
use crate::state::BatchItem;

/// The longest wait of a row. All rows share it, and it is renewed when the outbox catches up.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Rows wait for a failing receiver only if it has acknowledged a message within this time.
const RECEIVER_UP_FOR: Duration = Duration::from_secs(10);

/// The longest single wait, after which control returns to the relay's loop.
const WAIT_STEP: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct WebhookBackpressure {
    /// The topics of the webhook.
    topics: Selection,
    /// How long rows have waited for the webhook. Other delays, such as a database outage, don't count.
    waited: Duration,
    /// While the cluster has no backlog, the webhook's topics in the previous batch that had any.
    previous_topics: Vec<TopicName>,
    /// The position of the newest message of `previous_topics`, once it has been looked up.
    previous_end: Position,
}

impl WebhookBackpressure {
    pub(super) fn new(topics: Selection) -> Self {
        Self { topics, waited: Duration::ZERO, previous_topics: Vec::new(), previous_end: Position::ZERO }
    }

    /// Truncates `items` to those that may be published now. If the first has to wait, it waits for a short time.
    pub(super) async fn admit(&mut self, node: &Node, items: &mut Vec<BatchItem>) {
        let Some(first_selected) = items.iter().position(|item| self.topics.contains(&item.topic)) else { return };
        let previous_ends = self.previous_topics.drain(..).filter_map(|topic| node.last_position(&topic));
        self.previous_end = previous_ends.fold(self.previous_end, Position::max);

        if first_selected == 0 && self.must_wait(node) {
            self.wait(node).await;
        }
        if self.must_wait(node) {
            items.truncate(first_selected);
        } else if node.is_webhook_backlog_full().is_none() {
            let topics = items.iter().map(|item| &item.topic);
            self.previous_topics = topics.filter(|topic| self.topics.contains(topic)).cloned().collect();
        }
    }

    /// Lets rows wait for the whole time again. Call this once all rows are published.
    pub(super) fn renew(&mut self) {
        self.waited = Duration::ZERO;
    }

    async fn wait(&mut self, node: &Node) {
        let began = Instant::now();
        let mut acknowledged = node.webhook().acknowledged.subscribe();
        let _ =
            timeout(WAIT_STEP, async { while self.must_wait(node) && acknowledged.changed().await.is_ok() {} }).await;

        self.waited += began.elapsed();
        if self.waited >= WAIT_MAX {
            warn!("the outbox no longer waits for the webhook, whose receiver may miss messages");
        }
    }

    fn must_wait(&self, node: &Node) -> bool {
        let webhook = node.webhook();
        let acknowledged = webhook.acknowledged.borrow().map_or(Position::ZERO, |cursor| cursor.position);
        let is_behind = node.is_webhook_backlog_full().unwrap_or(acknowledged < self.previous_end);

        // A receiver that was idle has acknowledged nothing recently either, so it counts as up until a request fails.
        let status = webhook.status();
        let is_up = status.failure.is_none() || status.acknowledged_at.is_some_and(|at| at.elapsed() < RECEIVER_UP_FOR);
        is_behind && is_up && self.waited < WAIT_MAX
    }
}
