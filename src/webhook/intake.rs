//! Reads ahead of the receiver, so that topics may evict what it has yet to get.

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

/// So often, messages of this age are dropped if their topic was deleted. A receiver that keeps up gets a topic's last ones.
const DELETED_KEPT_FOR: Duration = Duration::from_secs(10);

/// How far the webhook of this node has read and delivered. The default unless it is the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    /// It has read the messages up to here, and can deliver them for as long as this node leads.
    pub(crate) position: Position,
    /// Whether it has read all, and reads the next messages as they are published.
    pub(crate) is_caught_up: bool,
    /// Whether its queue has been full, and the receiver has yet to work that off.
    pub(crate) is_overloaded: bool,
    /// The receiver has everything up to here. `None` before its first acknowledgement to this leader.
    pub(crate) acknowledged: Option<Cursor>,
    /// Whether the queue holds more than the request in flight and the next one.
    pub(crate) has_backlog: bool,
}

pub(super) struct Intake<'a> {
    node: &'a Node,
    selection: &'a Selection,
    chunks: BoxStream<'static, Chunk>,
    /// The last event of the chunks so far.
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
        let (chunks, queue) = (events::after(node, selection, read_up_to), Queue::new(saved, read_up_to));
        let deleted_removed_at = Instant::now();
        Self { node, selection, chunks, read_up_to, is_caught_up: false, queue, deleted_removed_at, reading }
    }

    /// Waits for an event, and adds those that are there already, up to a batch.
    pub(super) async fn fill(&mut self) {
        while self.queue.len() == 0 {
            self.read().await;
        }
        while self.queue.len() < MESSAGES_MAX && self.read().now_or_never().is_some() {}
        if self.deleted_removed_at.elapsed() >= DELETED_KEPT_FOR {
            self.remove_deleted();
        }
    }

    /// Reads on until `work` is done.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return result,
                () = self.read() => yield_now().await,
            }
        }
    }

    /// Replaces with gaps what was deleted or has expired. `is_down`: also what newer messages have displaced.
    pub(super) fn remove_lost(&mut self, is_down: bool) {
        if is_down && self.is_full() {
            // A new stream has one gap for all that is lost meanwhile. It opens when it is first read.
            (self.chunks, self.is_caught_up) = (events::after(self.node, self.selection, self.read_up_to), false);
        }
        self.queue.remove_lost(|message, position| match self.node.message_loss_reason(&message.topic, position)? {
            Missed::Evicted { .. }
                if !is_down && self.node.was_evicted_by_newer_messages(&message.topic, message.created_at) =>
            {
                None
            }
            Missed::Evicted { .. } => Some(Reason::Retention),
            Missed::Deleted { .. } => Some(Reason::Recreated),
        });
    }

    /// Removes the first events.
    pub(super) fn acknowledge(&mut self, events: usize) {
        let cursor = self.queue.acknowledge(events);
        self.reading.send_modify(|reading| {
            reading.acknowledged = Some(cursor);
            reading.is_overloaded &= self.queue.size_bytes() >= QUEUE_BYTES_MAX / 2;
        });
    }

    /// Tells how far it has come, and adds the next chunk. Never completes if the queue is full. Safe to cancel.
    async fn read(&mut self) {
        let is_full = self.is_full();
        self.reading.send_if_modified(|reading| {
            let (position, is_caught_up) = (self.read_up_to.position, self.is_caught_up && !is_full);
            let is_overloaded = reading.is_overloaded || is_full;
            let new = Reading { position, is_caught_up, is_overloaded, has_backlog: self.has_backlog(), ..*reading };
            std::mem::replace(reading, new) != new
        });
        if is_full {
            return pending().await;
        }
        let Chunk { events, is_caught_up } = self.chunks.next().await.expect("they never end");
        (self.read_up_to, self.is_caught_up) = (events.last().map_or(self.read_up_to, |last| last.id), is_caught_up);
        self.queue.extend(events);
    }

    fn remove_deleted(&mut self) {
        self.deleted_removed_at = Instant::now();
        let now = Timestamp::now();
        self.queue.remove_lost(|message, position| {
            let is_deleted =
                || matches!(self.node.message_loss_reason(&message.topic, position), Some(Missed::Deleted { .. }));
            (now.since(message.created_at) >= DELETED_KEPT_FOR && is_deleted()).then_some(Reason::Recreated)
        });
    }

    fn has_backlog(&self) -> bool {
        self.queue.len() > 2 * MESSAGES_MAX
    }

    fn is_full(&self) -> bool {
        self.queue.size_bytes() >= QUEUE_BYTES_MAX
    }
}
