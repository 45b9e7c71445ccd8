//! Backpressure from the webhook: a row waits in its table rather than evict a message that the receiver still needs.
//!
//! All later rows wait behind it, to keep their order. There are two reasons to wait, each with its own time budget:
//!
//! 1. **The message is not acknowledged.** While its topic keeps it, any leader can deliver it. This doesn't apply while
//!    requests fail, or to a topic that keeps less than one request, which would slow all rows down to a few per request.
//! 2. **The message is not read.** The webhook reads far ahead of its receiver, so this takes a moment unless its queue is full.
//!    What only that read-ahead has is lost at an unplanned leader change.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::domain::{Position, Selection, TopicName};
use crate::node::write::WriteError;
use crate::node::{BufferedOutboxRows, Node};
use crate::state::BatchItem;
use crate::webhook::{Reading, keeps_a_request};

/// The budget for each [`Wait`]. It is for all rows together, from one time that the outbox has caught up to the next.
const WAIT_MAX: Duration = Duration::from_secs(30);

const REPORTED_AFTER: Duration = Duration::from_secs(5);

/// The relay gets its turn this often while rows wait.
const WAIT_STEP: Duration = Duration::from_millis(250);

/// The broker is sure to keep events of this size until a stream has read them: half of what it keeps for a topic.
const LIVE_BYTES_MAX: usize = 128 * 1024;

/// What an event has besides its topic and its message, at most.
const ENVELOPE_BYTES: usize = 256;

#[derive(Debug)]
pub(super) struct Hold {
    /// The topics of the webhook.
    topics: Selection,
    reading: watch::Receiver<Reading>,
    /// Only waiting for the webhook counts against the budgets: an outage of the database doesn't.
    waited_for_acknowledgement: Duration,
    waited_for_read: Duration,
    /// The topics of the last lines, if those may have evicted unacknowledged messages.
    evicting_topics: BTreeSet<TopicName>,
    /// The topics of the last lines, if only the broker may have some of those.
    live_topics: BTreeSet<TopicName>,
    /// Messages up to here may be in the broker alone, where any new one could displace them.
    live_up_to: Position,
}

/// What a row waits for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait {
    Acknowledgement,
    Read,
}

impl Hold {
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

    /// Removes the lines that may not be fed now. If even the first one has to wait, returns its topic and the reason.
    ///
    /// # Errors
    /// The webhook's cursor can't be saved.
    pub(super) async fn admit(
        &mut self,
        node: &Node,
        lines: &mut Vec<BatchItem>,
        deadline: Instant,
    ) -> Result<Option<(TopicName, Wait)>, WriteError> {
        let reading = *self.reading.borrow_and_update();
        let Some(first) = lines.first().map(|line| line.topic.clone()) else { return Ok(None) };
        lines.truncate(self.lines_within_acknowledged(node, lines, reading, deadline).await?);
        if lines.is_empty() {
            return Ok(Some((first, Wait::Acknowledgement)));
        }
        lines.truncate(self.lines_within_read(node, lines, reading));
        let harmless = node.items_before_eviction(lines, &self.topics, node.webhook_position(), |_, _| true);
        let evicting = lines.iter().skip(harmless).filter(|line| self.topics.contains(&line.topic));
        self.evicting_topics = evicting.map(|line| line.topic.clone()).collect();
        Ok(lines.is_empty().then_some((first, Wait::Read)))
    }

    /// Notes what only the read-ahead has, after the admitted lines were fed.
    pub(super) fn record_fed(&mut self, node: &Node, read_ahead: &mut BufferedOutboxRows) {
        read_ahead.last = read_ahead.last.max(take_last_position(node, &mut self.evicting_topics));
    }

    /// Waits until the webhook has made progress since the last [admission](Self::admit), or for a step.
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

    /// For how long rows have waited for this reason, if that is worth a finding.
    pub(super) fn long_wait(&self, reason: Wait) -> Option<Duration> {
        Some(self.waited(reason)).filter(|waited| (REPORTED_AFTER..WAIT_MAX).contains(waited))
    }

    /// The outbox has published all rows. A receiver that has used up a budget gets it again only once it has recovered.
    pub(super) fn caught_up(&mut self) {
        let Reading { has_backlog, is_overloaded, .. } = *self.reading.borrow();
        if !(self.is_spent(Wait::Acknowledgement) && has_backlog) {
            self.waited_for_acknowledgement = Duration::ZERO;
        }
        if !(self.is_spent(Wait::Read) && is_overloaded) {
            self.waited_for_read = Duration::ZERO;
        }
    }

    /// How many of the first lines need not wait for an acknowledgement.
    async fn lines_within_acknowledged(
        &self,
        node: &Node,
        lines: &[BatchItem],
        reading: Reading,
        deadline: Instant,
    ) -> Result<usize, WriteError> {
        if self.is_spent(Wait::Acknowledgement) || node.webhook().status().failure.is_some() {
            return Ok(lines.len());
        }
        // The next leader starts at the saved cursor, and would report what was evicted after that as a gap.
        let count = || node.items_before_eviction(lines, &self.topics, node.webhook_position(), keeps_a_request);
        match (count(), reading.acknowledged) {
            (admitted, Some(cursor)) if admitted < lines.len() => {
                node.save_webhook_cursor(cursor, deadline).await.map(|()| count())
            }
            (admitted, _) => Ok(admitted),
        }
    }

    /// How many of the first lines need not wait for the webhook to read.
    fn lines_within_read(&mut self, node: &Node, lines: &[BatchItem], reading: Reading) -> usize {
        self.live_up_to = self.live_up_to.max(take_last_position(node, &mut self.live_topics));
        if self.is_spent(Wait::Read) {
            return lines.len();
        }
        if reading.position < self.live_up_to {
            return lines.iter().take_while(|line| !self.topics.contains(&line.topic)).count();
        }
        let harmless = node.items_before_eviction(lines, &self.topics, reading.position, |_, _| true);
        if harmless == lines.len() || !reading.is_caught_up {
            return harmless;
        }
        // The webhook gets these as they are published, also those that evict each other.
        let (mut live, mut bytes) = (0, 0);
        for BatchItem { topic, message, .. } in lines {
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

    fn is_spent(&self, reason: Wait) -> bool {
        self.waited(reason) >= WAIT_MAX
    }
}

/// Empties a set of topics, and returns the position of their newest message.
fn take_last_position(node: &Node, topics: &mut BTreeSet<TopicName>) -> Position {
    std::mem::take(topics).iter().filter_map(|topic| node.last_position(topic)).max().unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn rows_wait_for_a_limited_time_for_each_reason_and_again_once_the_receiver_has_recovered() {
    let (webhook, reading) = watch::channel(Reading { is_overloaded: true, has_backlog: true, ..Reading::default() });
    let mut hold = Hold::new(Selection::default(), reading);
    let reasons = [Wait::Acknowledgement, Wait::Read];
    for reason in reasons {
        let mut reported = BTreeSet::new();
        while !hold.is_spent(reason) {
            hold.wait(reason).await;
            reported.extend(hold.long_wait(reason).map(|waited| waited.as_secs()));
            // An outage of the database.
            tokio::time::advance(Duration::from_secs(60)).await;
        }
        assert_eq!(reported, (5..30).collect());
    }
    hold.caught_up();
    assert_eq!(reasons.map(|reason| hold.is_spent(reason)), [true, true]);
    webhook.send_modify(|reading| reading.is_overloaded = false);
    hold.caught_up();
    assert_eq!(reasons.map(|reason| hold.is_spent(reason)), [true, false]);
    webhook.send_replace(Reading::default());
    hold.caught_up();
    assert_eq!(reasons.map(|reason| hold.waited(reason)), [Duration::ZERO; 2]);
}
