//! Reads messages ahead of the receiver, so that they can be delivered even after their topics have evicted them.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::events::{self, Chunk, Reason};
use super::queue::{MESSAGES_MAX, Queue};
use crate::domain::{Cursor, Position, Selection, Timestamp};
use crate::node::Node;
use crate::state::Missed;

/// Reading pauses while the queue takes this much memory: some 100,000 small messages.
const QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Queued messages of deleted topics are dropped once they are this old, which is checked at the same interval. The
/// delay lets a receiver that keeps up get a topic's last messages.
const DELETED_KEPT_FOR: Duration = Duration::from_secs(10);

/// How far this node's webhook has read and delivered. On nodes other than the leader, all fields have their defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    /// The webhook has read the messages up to this position, and can deliver them for as long as this node leads.
    pub(crate) position: Position,
    /// Whether the webhook has read all stored messages, and receives new ones as they are published.
    pub(crate) is_caught_up: bool,
    /// Set when the queue becomes full, and cleared when it has drained to less than half.
    pub(crate) is_overloaded: bool,
    /// The cursor up to which the receiver has acknowledged all events. `None` until it first does so to this leader.
    pub(crate) acknowledged: Option<Cursor>,
    /// Whether the queue holds more events than fit in the request in flight and the next request.
    pub(crate) has_backlog: bool,
}

pub(super) struct Intake<'a> {
    node: &'a Node,
    selection: &'a Selection,
    chunks: BoxStream<'static, Chunk>,
    /// The cursor of the last event that was read.
    read_up_to: Cursor,
    is_caught_up: bool,
    pub(super) queue: Queue,
    deleted_removed_at: Instant,
    reading: &'a watch::Sender<Reading>,
}

impl<'a> Intake<'a> {
    pub(super) fn new(
        node: &'a Node,
        selection: &'a Selection,
        saved: Cursor,
        reading: &'a watch::Sender<Reading>,
    ) -> Self {
        let read_up_to = Cursor { epoch: node.epoch(), ..saved };
        Self {
            node,
            selection,
            chunks: events::after(node, selection, read_up_to),
            read_up_to,
            is_caught_up: false,
            queue: Queue::new(saved, read_up_to),
            deleted_removed_at: Instant::now(),
            reading,
        }
    }

    /// Waits until the queue has an event, and then reads whatever is available without waiting, up to a full batch.
    pub(super) async fn fill(&mut self) {
        while self.queue.len() == 0 {
            self.read().await;
        }
        while self.queue.len() < MESSAGES_MAX {
            let has_read = self.read().now_or_never().is_some();
            if !has_read {
                break;
            }
        }

        if self.deleted_removed_at.elapsed() >= DELETED_KEPT_FOR {
            self.remove_deleted();
        }
    }

    /// Runs `work`, and keeps reading into the queue until it is done.
    pub(super) async fn read_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return result,
                () = self.read() => yield_now().await,
            }
        }
    }

    /// Call this while the receiver is down. If the queue is full, reading has paused, so topics may be evicting unread
    /// messages. The new stream only opens when reading resumes, and reports all that was lost until then as one gap.
    pub(super) fn reopen_if_full(&mut self) {
        if self.is_full() {
            self.chunks = events::after(self.node, self.selection, self.read_up_to);
            self.is_caught_up = false;
        }
    }

    /// Replaces queued messages that were deleted or have expired with gaps. Those that newer ones have evicted stay.
    pub(super) fn remove_lost(&mut self) {
        self.queue.remove_lost(|message, position| match self.node.message_loss_reason(&message.topic, position)? {
            Missed::Evicted { .. } if self.node.was_evicted_by_newer_messages(&message.topic, message.created_at) => {
                None
            }
            Missed::Evicted { .. } => Some(Reason::Retention),
            Missed::Deleted { .. } => Some(Reason::Recreated),
        });
    }

    /// Removes this many delivered events from the front of the queue, and reports the new cursor.
    pub(super) fn acknowledge(&mut self, events: usize) {
        let cursor = self.queue.acknowledge(events);
        self.reading.send_modify(|reading| {
            reading.acknowledged = Some(cursor);
            reading.is_overloaded &= self.queue.size_bytes() >= QUEUE_BYTES_MAX / 2;
        });
    }

    /// Reports the current progress, and then queues the next chunk. Never completes if the queue is full. Safe to
    /// cancel.
    async fn read(&mut self) {
        let is_full = self.is_full();
        self.reading.send_if_modified(|reading| {
            let new = Reading {
                position: self.read_up_to.position,
                is_caught_up: self.is_caught_up && !is_full,
                is_overloaded: reading.is_overloaded || is_full,
                has_backlog: self.has_backlog(),
                ..*reading
            };
            std::mem::replace(reading, new) != new
        });
        if is_full {
            return pending().await;
        }

        let Chunk { events, is_caught_up } = self.chunks.next().await.expect("they never end");
        if let Some(last) = events.last() {
            self.read_up_to = last.id;
        }
        self.is_caught_up = is_caught_up;
        self.queue.extend(events);
    }

    fn remove_deleted(&mut self) {
        self.deleted_removed_at = Instant::now();
        let now = Timestamp::now();
        self.queue.remove_lost(|message, position| {
            if now.since(message.created_at) < DELETED_KEPT_FOR {
                return None;
            }
            match self.node.message_loss_reason(&message.topic, position)? {
                Missed::Deleted { .. } => Some(Reason::Recreated),
                Missed::Evicted { .. } => None,
            }
        });
    }

    fn has_backlog(&self) -> bool {
        self.queue.len() > 2 * MESSAGES_MAX
    }

    fn is_full(&self) -> bool {
        self.queue.size_bytes() >= QUEUE_BYTES_MAX
    }
}
