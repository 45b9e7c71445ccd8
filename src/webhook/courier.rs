//! The leader's loop, which reads messages, posts them to the webhook's URL, and removes delivered ones from its queue.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::gap::{Gap, Reason};
use super::pace::{Pace, Pause};
use super::queue::{Batch, Queue};
use super::receiver::{PostError, Receiver};
use crate::domain::{Cursor, Position, Selection, Timestamp};
use crate::node::{Node, WebhookFeed, WebhookLoss};
use crate::state::Missed;
use crate::text::with_causes;

/// A receiver keeps up if it is sent each message within this time. It then gets even those that were deleted or have
/// expired in the meantime, such as a topic's last messages.
const KEEPS_UP_WITHIN: Duration = Duration::from_secs(10);

/// The maximum number of topics that the health warning about a gap lists by name.
const NAMED_TOPICS_MAX: usize = 3;

/// A receiver counts as down once requests have failed for this long. Failures halve the batch size, so this leaves
/// time to get down to a single message, in case the batches were just too large.
const DOWN_AFTER: Duration = Duration::from_secs(10);

pub(super) struct Courier<'a> {
    node: &'a Node,
    receiver: &'a mut Receiver,
    feed: WebhookFeed,
    queue: Queue,
    pace: Pace,
    /// The messages up to this position have had to wait for a retry.
    delayed_up_to: Position,
}

impl<'a> Courier<'a> {
    pub(super) fn new(node: &'a Node, receiver: &'a mut Receiver, selection: &Selection, saved: Cursor) -> Self {
        let feed = node.webhook_feed(selection, saved.position);
        let queue = Queue::new(saved, Cursor { epoch: node.epoch(), ..saved });
        Self { node, receiver, feed, queue, pace: Pace::new(), delayed_up_to: Position::ZERO }
    }

    pub(super) async fn run(mut self) -> Infallible {
        loop {
            if self.queue.is_empty() {
                self.queue.fill(self.feed.next().await);
            }
            self.deliver().await;
        }
    }

    /// Tries until the receiver has acknowledged a request.
    async fn deliver(&mut self) {
        let webhook = self.node.webhook();
        let mut failing_since = None;
        while let Err(Pause { mandatory, skippable }) = self.post().await {
            let is_down = failing_since.get_or_insert_with(Instant::now).elapsed() >= DOWN_AFTER;
            let receiver_accepts_other_messages =
                is_down && webhook.status().stuck.is_some() && self.accepts_empty_batch().await;
            webhook.update(|status| status.receiver_accepts_other_messages = receiver_accepts_other_messages);

            sleep(mandatory).await;
            let _ = timeout(skippable, webhook.skip_requested()).await;

            if let Some(first) = self.queue.first()
                && webhook.take_skip_request(&first)
            {
                self.queue.skip();
            }
            self.delayed_up_to = self.node.cursor().position;
        }
    }

    /// Replaces queued messages that were deleted or have expired with gaps, unless the receiver keeps up.
    fn remove_lost(&mut self) {
        let now = self.node.leader_time();
        self.queue.remove_lost(|message| {
            if message.position > self.delayed_up_to && now.since(message.created_at) < KEEPS_UP_WITHIN {
                return None;
            }
            Some(match self.node.removal_reason(&message.topic, message.position, message.created_at)? {
                Missed::Evicted { .. } => Reason::Retention,
                Missed::Deleted { .. } => Reason::Recreated,
            })
        });
    }

    /// Makes one attempt to deliver the batch at the front of the queue. On failure, returns how long to wait.
    async fn post(&mut self) -> Result<(), Pause> {
        self.remove_lost();

        let webhook = self.node.webhook();
        let batch = self.queue.batch(self.pace.parts_max());
        let parts = batch.parts();
        let messages = batch.messages.len();

        if parts > 0 {
            webhook.update(|status| {
                status.oldest = self.queue.oldest().or(status.oldest).or(Some(Timestamp::now()));
                status.loss = batch.gap.and_then(loss).or(status.loss.take());
            });

            let body = batch.body();
            let gap = batch.gap.map(Gap::json);
            let answer = self.receiver.post(&body).await;
            let text = answer.as_ref().map_or_else(|error| with_causes(error), ToString::to_string);
            webhook.update(|status| status.last_answer = Some((Timestamp::now(), text)));
            if let Err(error) = answer {
                return Err(self.record_failure(parts, &error));
            }

            if let Some(gap) = gap {
                warn!(gap, "the webhook has told its receiver of a gap");
            }
            if webhook.status().failure.is_some() {
                info!("the webhook works again");
            }
            self.pace.record_success(parts);
        }

        webhook.acknowledged.send_replace(Some(self.queue.acknowledge(messages)));
        webhook.update(|status| {
            status.delivered += messages as u64;
            if messages > 0 {
                status.acknowledged_at = Some(Instant::now());
            }
            status.gaps += (parts - messages) as u64;
            status.oldest = self.queue.oldest();
            status.clear_failure();
        });
        Ok(())
    }

    /// Posts an empty batch, to distinguish a receiver that fails on one message from one that fails on every request.
    async fn accepts_empty_batch(&mut self) -> bool {
        self.receiver.post(&Batch::default().body()).await.is_ok()
    }

    fn record_failure(&mut self, parts: usize, error: &PostError) -> Pause {
        super::record_failure(self.node, error);

        let may_be_stuck = parts == 1 && error.may_be_about_the_body();
        let stuck = if may_be_stuck { self.queue.first() } else { None };
        self.node.webhook().update(|status| status.stuck = stuck);
        self.pace.record_failure(parts, error.is_rate_limit(), error.retry_after())
    }
}

/// Describes a gap for a finding. Returns `None` if the operator caused the gap, by a restore or a skip, and so knows
/// of it.
fn loss(gap: &Gap) -> Option<WebhookLoss> {
    let cause = match gap.reason {
        Reason::Retention => "their topics no longer keep them",
        Reason::Recreated => "their topics were deleted",
        Reason::Epoch | Reason::Skipped => return None,
    };

    let names: String =
        gap.lost.topics.iter().take(NAMED_TOPICS_MAX).map(|topic| format!(" {:?}", topic.as_str())).collect();
    let more = if gap.lost.topics.len() > NAMED_TOPICS_MAX { " and others" } else { "" };
    let colon = if names.is_empty() { "" } else { ":" };
    Some(WebhookLoss { at: Timestamp::now(), cause: format!("{cause}{colon}{names}{more}") })
}
