//! Backpressure from the webhook: a row waits in its table rather than evict a message that the receiver still needs.
//!
//! All later rows wait behind it, to keep their order. There are two reasons to wait, each with its own time budget:
//!
//! 1. **The message is not acknowledged.** As long as its topic retains the message, any leader can deliver it. Rows
//!    don't wait for this reason while the receiver is down. Nor do they wait for a topic that retains too few
//!    messages to fill a request, since that would slow the outbox down to a few rows per request.
//! 2. **The message is not read.** The webhook reads far ahead of its receiver, so this wait is short unless its queue
//!    is full. Rows don't wait for the full queue of a receiver that is down. A message that remains only in that queue
//!    is lost in an unplanned leader change.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::domain::{Position, Selection, TopicName};
use crate::node::{BufferedOutboxRows, Node, WriteError};
use crate::state::BatchItem;
use crate::webhook::{Reading, keeps_a_request};

/// The time budget for each kind of [`Wait`]. All rows share it, and it is renewed when the outbox catches up.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// A wait is reported as a finding after this long.
const REPORTED_AFTER: Duration = Duration::from_secs(5);

/// The longest single wait, after which control returns to the relay's loop.
const WAIT_STEP: Duration = Duration::from_millis(250);

/// How many bytes of live events the broker is sure to buffer until a stream has read them. This is half of a topic's
/// buffer.
const LIVE_BYTES_MAX: usize = 128 * 1024;

/// An upper bound on the size of an event without its topic name and its message.
const ENVELOPE_BYTES: usize = 256;

#[derive(Debug)]
pub(super) struct WebhookBackpressure {
    /// The topics of the webhook.
    topics: Selection,
    reading: watch::Receiver<Reading>,
    /// How long rows have waited for the webhook's receiver to acknowledge messages, out of `WAIT_MAX`. Other delays,
    /// such as a database outage, don't count.
    waited_for_acknowledgement: Duration,
    /// How long rows have waited for the webhook to read messages, out of `WAIT_MAX`.
    waited_for_read: Duration,
    /// The topics in which the items that `admit` last let through may have evicted unacknowledged messages.
    evicting_topics: BTreeSet<TopicName>,
    /// The topics of the items that `admit` last let through, if those items may evict messages that the webhook hasn't
    /// read. The webhook can then get these messages only from the broker's buffer of live events.
    live_topics: BTreeSet<TopicName>,
    /// Messages up to this position may remain only in the broker's live buffer, where any new message could displace
    /// them.
    live_up_to: Position,
}

/// What a row waits for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait {
    Acknowledgement,
    Read,
}

impl WebhookBackpressure {
    pub(super) fn new(topics: Selection, reading: watch::Receiver<Reading>) -> Self {
        Self {
            topics,
            reading,
            waited_for_acknowledgement: Duration::ZERO,
            waited_for_read: Duration::ZERO,
            evicting_topics: BTreeSet::new(),
            live_topics: BTreeSet::new(),
            live_up_to: Position::ZERO,
        }
    }

    /// Truncates `items` to those that may be published now. If even the first item has to wait, returns its topic and
    /// the reason.
    ///
    /// # Errors
    /// The webhook's cursor can't be saved.
    pub(super) async fn admit(
        &mut self,
        node: &Node,
        items: &mut Vec<BatchItem>,
        deadline: Instant,
    ) -> Result<Option<(TopicName, Wait)>, WriteError> {
        let reading = *self.reading.borrow_and_update();
        let Some(first) = items.first().map(|item| item.topic.clone()) else { return Ok(None) };

        items.truncate(self.items_within_acknowledged(node, items, reading, deadline).await?);
        if items.is_empty() {
            return Ok(Some((first, Wait::Acknowledgement)));
        }

        items.truncate(self.items_within_read(node, items, reading));
        let harmless = node.items_before_eviction(items, &self.topics, node.webhook_position(), |_, _| true);
        let evicting = items.iter().skip(harmless).filter(|item| self.topics.contains(&item.topic));
        self.evicting_topics = evicting.map(|item| item.topic.clone()).collect();
        Ok(if items.is_empty() { Some((first, Wait::Read)) } else { None })
    }

    /// Records in `read_ahead` up to which position topics may have evicted unacknowledged messages, whose only copy is
    /// then in the webhook's queue. Call this after publishing the items that `admit` let through.
    pub(super) fn record_published(&mut self, node: &Node, read_ahead: &mut BufferedOutboxRows) {
        read_ahead.last = read_ahead.last.max(take_last_position(node, &mut self.evicting_topics));
    }

    /// Waits until the webhook has made progress since the last [admission](Self::admit), for at most [`WAIT_STEP`].
    pub(super) async fn wait(&mut self, reason: Wait) {
        let began = Instant::now();
        let _ = timeout(WAIT_STEP, self.reading.changed()).await;

        let (waited, consequence) = match reason {
            Wait::Acknowledgement => (&mut self.waited_for_acknowledgement, "would miss messages if this node failed"),
            Wait::Read => (&mut self.waited_for_read, "will miss messages"),
        };
        *waited += began.elapsed();
        if *waited >= WAIT_MAX {
            warn!("the outbox no longer waits for the webhook, whose receiver {consequence}");
        }
    }

    /// How long rows have waited for this reason. `None` if the wait is too short to report, or has reached `WAIT_MAX`,
    /// after which rows no longer wait.
    pub(super) fn long_wait(&self, reason: Wait) -> Option<Duration> {
        let waited = self.waited(reason);
        if (REPORTED_AFTER..WAIT_MAX).contains(&waited) { Some(waited) } else { None }
    }

    /// Resets the waiting times, so that rows may wait for `WAIT_MAX` again. Call this once all rows are published. A
    /// time that has reached `WAIT_MAX` is reset only if the webhook's receiver has recovered.
    pub(super) fn renew_budgets(&mut self) {
        let Reading { has_backlog, is_overloaded, .. } = *self.reading.borrow();
        if !(self.is_budget_spent(Wait::Acknowledgement) && has_backlog) {
            self.waited_for_acknowledgement = Duration::ZERO;
        }
        if !(self.is_budget_spent(Wait::Read) && is_overloaded) {
            self.waited_for_read = Duration::ZERO;
        }
    }

    /// Counts the leading items that need not wait for an acknowledgement.
    async fn items_within_acknowledged(
        &self,
        node: &Node,
        items: &[BatchItem],
        reading: Reading,
        deadline: Instant,
    ) -> Result<usize, WriteError> {
        if self.is_budget_spent(Wait::Acknowledgement) || node.webhook().status().is_down {
            return Ok(items.len());
        }

        // Only messages up to the webhook's saved cursor may be evicted. The next leader resumes from that cursor, and
        // would report later evicted messages as a gap even if they had been acknowledged.
        let count_admissible =
            || node.items_before_eviction(items, &self.topics, node.webhook_position(), keeps_a_request);
        let admissible = count_admissible();
        if admissible < items.len()
            && let Some(cursor) = reading.acknowledged
        {
            node.save_webhook_cursor(cursor, deadline).await?;
            return Ok(count_admissible());
        }
        Ok(admissible)
    }

    /// Counts the leading items that need not wait for the webhook to read earlier messages.
    fn items_within_read(&mut self, node: &Node, items: &[BatchItem], reading: Reading) -> usize {
        self.live_up_to = self.live_up_to.max(take_last_position(node, &mut self.live_topics));
        if self.is_budget_spent(Wait::Read) || (reading.is_overloaded && node.webhook().status().is_down) {
            return items.len();
        }
        if reading.position < self.live_up_to {
            return items.iter().take_while(|item| !self.topics.contains(&item.topic)).count();
        }

        let harmless = node.items_before_eviction(items, &self.topics, reading.position, |_, _| true);
        if harmless == items.len() || !reading.is_caught_up {
            return harmless;
        }

        // The webhook has caught up, so it receives as many items as fit in the live buffer, even if they evict each
        // other.
        let mut live = 0;
        let mut bytes = 0;
        for BatchItem { topic, message, .. } in items {
            if self.topics.contains(topic) {
                if bytes >= LIVE_BYTES_MAX {
                    break;
                }
                bytes += ENVELOPE_BYTES + topic.as_str().len() + message.size_bytes();
                self.live_topics.insert(topic.clone());
            }
            live += 1;
        }
        harmless.max(live)
    }

    fn waited(&self, reason: Wait) -> Duration {
        match reason {
            Wait::Acknowledgement => self.waited_for_acknowledgement,
            Wait::Read => self.waited_for_read,
        }
    }

    fn is_budget_spent(&self, reason: Wait) -> bool {
        self.waited(reason) >= WAIT_MAX
    }
}

/// Empties a set of topics, and returns the position of their newest message.
fn take_last_position(node: &Node, topics: &mut BTreeSet<TopicName>) -> Position {
    std::mem::take(topics).iter().filter_map(|topic| node.last_position(topic)).max().unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn each_outbox_backpressure_wait_has_a_time_budget_that_is_renewed_when_the_webhook_recovers() {
    let (webhook, reading) = watch::channel(Reading { is_overloaded: true, has_backlog: true, ..Reading::default() });
    let mut backpressure = WebhookBackpressure::new(Selection::default(), reading);
    let reasons = [Wait::Acknowledgement, Wait::Read];
    for reason in reasons {
        let mut reported = BTreeSet::new();
        while !backpressure.is_budget_spent(reason) {
            backpressure.wait(reason).await;
            reported.extend(backpressure.long_wait(reason).map(|waited| waited.as_secs()));
            // Time that passes outside `wait`, as in a database outage, must not count.
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        assert_eq!(reported, (5..30).collect());
    }

    backpressure.renew_budgets();
    assert_eq!(reasons.map(|reason| backpressure.is_budget_spent(reason)), [true, true]);

    webhook.send_modify(|reading| reading.is_overloaded = false);
    backpressure.renew_budgets();
    assert_eq!(reasons.map(|reason| backpressure.is_budget_spent(reason)), [true, false]);

    webhook.send_replace(Reading::default());
    backpressure.renew_budgets();
    assert_eq!(reasons.map(|reason| backpressure.waited(reason)), [Duration::ZERO; 2]);
}
