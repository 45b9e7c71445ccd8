//! A row waits rather than evict a message that the webhook has yet to read, for 30 seconds at most.
//!
//! All later rows wait behind it, to keep their order. The webhook reads far ahead of its receiver, so a wait takes a moment
//! unless that has fallen far behind.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::domain::{Position, Selection, TopicName};
use crate::node::Node;
use crate::state::Line;
use crate::webhook::Reading;

/// For all rows together, from one time that the outbox has caught up to the next.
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
    /// Of the webhook.
    topics: Selection,
    reading: watch::Receiver<Reading>,
    /// Only waiting for the webhook counts: an outage of the database doesn't.
    waited: Duration,
    /// The topics of the last lines, if only the broker may have some of those.
    live_topics: BTreeSet<TopicName>,
    /// Messages up to here may be in the broker alone, where any new one could displace them.
    live_up_to: Position,
}

impl Hold {
    pub(super) fn new(topics: Selection, reading: watch::Receiver<Reading>) -> Self {
        Self { topics, reading, waited: Duration::ZERO, live_topics: BTreeSet::new(), live_up_to: Position::ZERO }
    }

    /// How many of the first lines may be fed now.
    pub(super) fn admit(&mut self, node: &Node, lines: &[Line]) -> usize {
        let fed = std::mem::take(&mut self.live_topics).into_iter().filter_map(|topic| node.last_position(&topic));
        self.live_up_to = fed.fold(self.live_up_to, Position::max);
        let reading = *self.reading.borrow_and_update();
        if self.is_spent() {
            return lines.len();
        }
        if reading.position < self.live_up_to {
            return lines.iter().take_while(|line| !self.topics.contains(&line.topic)).count();
        }
        let sparing = node.lines_sparing(lines, &self.topics, reading.position);
        if sparing == lines.len() || !reading.is_caught_up {
            return sparing;
        }
        // The webhook gets these as they are published, also those that evict each other.
        let (mut live, mut bytes) = (0, 0);
        for Line { topic, message, .. } in lines {
            if self.topics.contains(topic) {
                if bytes >= LIVE_BYTES_MAX {
                    break;
                }
                bytes += ENVELOPE_BYTES + topic.as_str().len() + message.size_bytes();
                self.live_topics.insert(topic.clone());
            }
            live += 1;
        }
        sparing.max(live)
    }

    /// Waits until the webhook has read on since the last [admission](Self::admit), or for a step.
    pub(super) async fn wait(&mut self) {
        let began = Instant::now();
        let _ = timeout(WAIT_STEP, self.reading.changed()).await;
        self.waited += began.elapsed();
        if self.is_spent() {
            warn!("the outbox no longer waits for the webhook, whose receiver will miss messages");
        }
    }

    /// For how long rows have waited, if that is worth a finding.
    pub(super) fn long_wait(&self) -> Option<Duration> {
        Some(self.waited).filter(|waited| (REPORTED_AFTER..WAIT_MAX).contains(waited))
    }

    /// The outbox has published all rows. A receiver that has used up the time gets it again only once it has recovered.
    pub(super) fn caught_up(&mut self) {
        if !(self.is_spent() && self.reading.borrow().is_overloaded) {
            self.waited = Duration::ZERO;
        }
    }

    fn is_spent(&self) -> bool {
        self.waited >= WAIT_MAX
    }
}

#[tokio::test(start_paused = true)]
async fn rows_wait_for_a_limited_time_and_again_once_the_receiver_has_recovered() {
    let (webhook, reading) = watch::channel(Reading { is_overloaded: true, ..Reading::default() });
    let (mut hold, mut reported) = (Hold::new(Selection::default(), reading), BTreeSet::new());
    while !hold.is_spent() {
        hold.wait().await;
        reported.extend(hold.long_wait().map(|waited| waited.as_secs()));
        // An outage of the database.
        tokio::time::advance(Duration::from_secs(60)).await;
    }
    assert_eq!(reported, (5..30).collect());
    hold.caught_up();
    assert!(hold.is_spent());
    webhook.send_replace(Reading::default());
    hold.caught_up();
    assert_eq!(hold.waited, Duration::ZERO);
}
