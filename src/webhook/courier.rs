//! The leader's loop: read, post, acknowledge.

use std::convert::Infallible;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::events::{self, Event, Gap, Reason};
use super::pace::{Pace, Pause};
use super::queue::{MESSAGES_MAX, Queue};
use super::receiver::{PostError, Receiver};
use crate::domain::{Cursor, Position, Selection, Timestamp};
use crate::node::{Node, WebhookLoss};
use crate::state::Missed;
use crate::text::with_causes;

/// So many topics of a gap are named in the finding.
const NAMED_TOPICS_MAX: usize = 3;

/// Messages of the cluster after which a failing webhook closes its stream. One that isn't read takes memory for each topic.
const UNREAD_MAX: u64 = 100_000;

pub(super) struct Courier<'a> {
    node: &'a Node,
    receiver: &'a mut Receiver,
    selection: &'a Selection,
    chunks: BoxStream<'static, Vec<Event>>,
    /// The last event of the chunks so far.
    read_up_to: Cursor,
    queue: Queue,
    pace: Pace,
    /// Messages up to here have waited behind a failure, and may have been deleted or have expired since they were read.
    stale_up_to: Position,
}

impl<'a> Courier<'a> {
    pub(super) fn new(node: &'a Node, receiver: &'a mut Receiver, selection: &'a Selection, saved: Cursor) -> Self {
        let cursor = Cursor { epoch: node.epoch(), ..saved };
        let (chunks, queue) = (events::after(node, selection, cursor), Queue::new(saved, cursor));
        Self {
            node,
            receiver,
            selection,
            chunks,
            read_up_to: cursor,
            queue,
            pace: Pace::new(),
            stale_up_to: Position::ZERO,
        }
    }

    pub(super) async fn run(mut self) -> Infallible {
        loop {
            self.fill().await;
            let filled_at = self.node.cursor().position;
            while let Err(Pause { least, more }) = self.post().await {
                if self.node.cursor().position.get() > filled_at.get() + UNREAD_MAX {
                    // The new stream opens when it is first read.
                    self.chunks = events::after(self.node, self.selection, self.read_up_to);
                }
                sleep(least).await;
                let _ = timeout(more, self.node.webhook().hastened()).await;
                if self.queue.first().is_some_and(|first| self.node.webhook().take_skip(&first)) {
                    self.queue.skip();
                }
                self.stale_up_to = self.node.cursor().position;
                self.remove_lost();
            }
        }
    }

    /// Waits for an event, and adds those that are there already.
    async fn fill(&mut self) {
        let mut is_stale = false;
        while self.queue.len() < MESSAGES_MAX {
            let next = self.chunks.next();
            let chunk = if self.queue.len() == 0 { next.await } else { next.now_or_never().flatten() };
            let Some(events) = chunk else { break };
            is_stale |= events.first().is_some_and(|first| first.id.position <= self.stale_up_to);
            self.read_up_to = events.last().map_or(self.read_up_to, |last| last.id);
            self.queue.extend(events);
        }
        if is_stale {
            self.remove_lost();
        }
    }

    fn remove_lost(&mut self) {
        self.queue.remove_lost(|topic, position| match self.node.loss(topic, position)? {
            _ if position > self.stale_up_to => None,
            Missed::Evicted { .. } => Some(Reason::Retention),
            Missed::Deleted { .. } => Some(Reason::Recreated),
        });
    }

    /// Makes one attempt with the first events.
    async fn post(&mut self) -> Result<(), Pause> {
        let (webhook, batch) = (self.node.webhook(), self.queue.batch(self.pace.parts_max()));
        let (parts, messages, events) = (batch.parts(), batch.messages.len(), batch.events);
        if parts > 0 {
            webhook.update(|status| {
                status.oldest = self.queue.oldest().or(status.oldest).or(Some(Timestamp::now()));
                status.loss = batch.gap.and_then(loss).or(status.loss.take());
            });
            let answer = self.receiver.post(&batch.body()).await;
            let text = answer.as_ref().map_or_else(|error| with_causes(error), ToString::to_string);
            webhook.update(|status| status.last_answer = Some((Timestamp::now(), text)));
            if let Err(error) = answer {
                return Err(self.fail(parts, &error));
            }
            if let Some(gap) = batch.gap {
                warn!(gap = gap.json(), "the webhook has told its receiver of a gap");
            }
            if webhook.status().failure.is_some() {
                info!("the webhook works again");
            }
            self.pace.succeed(parts);
        }
        let cursor = self.queue.acknowledge(events);
        webhook.update(|status| {
            status.delivered += messages as u64;
            status.gaps += (parts - messages) as u64;
            (status.oldest, status.failure, status.stuck) = (self.queue.oldest(), None, None);
        });
        webhook.acknowledge(cursor);
        Ok(())
    }

    fn fail(&mut self, parts: usize, error: &PostError) -> Pause {
        super::fail(self.node, error);
        let stuck = self.queue.first().filter(|_| parts == 1 && error.may_be_about_the_body());
        self.node.webhook().update(|status| status.stuck = stuck);
        self.pace.fail(parts, error.is_rate_limit(), error.retry_after())
    }
}

/// `None` for what the operator has done, and knows of.
fn loss(gap: &Gap) -> Option<WebhookLoss> {
    let cause = match gap.reason {
        Reason::Retention | Reason::Overrun => "their topics no longer keep them",
        Reason::Recreated => "their topics were deleted",
        Reason::Epoch | Reason::Skipped => return None,
    };
    let names: String = gap.topics.iter().take(NAMED_TOPICS_MAX).map(|topic| format!(" {topic:?}")).collect();
    let more = if gap.topics.len() > NAMED_TOPICS_MAX { " and others" } else { "" };
    let colon = if names.is_empty() { "" } else { ":" };
    Some(WebhookLoss { at: Timestamp::now(), cause: format!("{cause}{colon}{names}{more}") })
}
