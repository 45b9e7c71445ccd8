//! The broker's input: appends applied events to the in-memory topic logs, and wakes their subscribers.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use tokio::sync::mpsc::error::SendError;

use super::batch::{FrameBytes, FrameInfo, SHARED_BYTES_MIN};
use super::cut::Cut;
use super::flush_timer::Job;
use super::frame::{self, Control, Encoding};
use super::registry::{Append, Routed, topic_of};
use super::{BrokerShared, Chunk, Inner};
use crate::domain::{Cursor, Epoch, Position};
use crate::state::Event;

/// The producer handle of a broker. There is only one, since calls must come in Raft log order.
pub struct Producer {
    inner: Arc<Inner>,
    /// The buffer in which events are encoded.
    frame: String,
}

/// Counts the memory of a shared frame against the budget, until it is dropped.
struct Counted {
    shared: Arc<BrokerShared>,
    bytes: usize,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.shared.counters.update_buffered_bytes(self.bytes, 0);
    }
}

/// Subscribers that have something new. Dropping it wakes them.
#[derive(Debug)]
pub(crate) struct DeferredWakeups<'a> {
    producer: &'a Producer,
    wake: Vec<Waker>,
}

impl Drop for DeferredWakeups<'_> {
    fn drop(&mut self) {
        self.producer.wake(std::mem::take(&mut self.wake));
    }
}

impl Producer {
    pub(super) fn new(inner: Arc<Inner>) -> Self {
        Self { inner, frame: String::new() }
    }

    /// Delivers the events of entries that were applied together, in log order. Call it once they are in the state: a
    /// subscriber that comes a moment later reads them from history.
    ///
    /// An event without subscribers here costs one lookup, and one for each shape of pattern; any other is encoded once per
    /// format in use. Never waits.
    pub fn deliver(&mut self, events: &[Event]) {
        drop(self.stage(events));
    }

    /// As [`Self::deliver`], but subscribers that wait are woken only when the result is dropped.
    pub(crate) fn stage(&mut self, events: &[Event]) -> Option<DeferredWakeups<'_>> {
        if events.is_empty() {
            return None;
        }
        let budget_bytes = self.inner.shared.options.budget_bytes_max;
        let Routed { appends, undecided, position } = self.inner.registry.route(events, budget_bytes);
        let mut wake = Vec::new();
        // First, so that no subscriber gets a later frame without learning that it is behind.
        for (log, serial) in undecided {
            log.reset(serial, &mut wake);
        }
        for same in appends.chunk_by(|one, other| one.serial == other.serial && one.log.format() == other.log.format())
        {
            self.append(same);
        }
        self.advance(position);
        for Append { log, .. } in appends {
            // Releases the log's pending events to subscribers. If it has several, the first flush covers them all.
            if let Some(flush_generation) = log.flush(&mut wake) {
                // Deferred until subscribers are ready for another batch. Force the flush if that takes too long.
                let flush_timeout = self.inner.shared.options.round_max;
                self.send(Job::FlushAfter { log, round: flush_generation, within: flush_timeout });
            }
        }
        if self.inner.shared.is_over_budget() {
            self.send(Job::Trim);
        }
        (!wake.is_empty()).then(|| DeferredWakeups { producer: self, wake })
    }

    /// Jumps to a position, after recovery or when a snapshot has replaced the state.
    /// Every subscription is told that it lags ([`super::Delivery::Behind`]), and reads from the new state.
    pub fn reset(&mut self, position: Position) {
        let mut wake = Vec::new();
        let (evicted, logs) = self.inner.registry.reset(position);
        for log in logs {
            log.reset(evicted, &mut wake);
        }
        self.advance(position);
        self.wake(wake);
    }

    /// Appends one event, in one format, to some logs.
    fn append(&mut self, appends: &[Append<'_>]) {
        let Some(Append { log, serial, position, event }) = appends.first() else { return };
        let shared = &self.inner.shared;
        self.frame.clear();
        encode(event, shared.epoch, log.format(), &mut self.frame);
        let bytes = self.frame.as_bytes();
        // A shared frame is a write of its own, so that has to save as much memory as a batch takes.
        let is_shared =
            bytes.len() >= SHARED_BYTES_MIN && (appends.len() - 1) * bytes.len() >= shared.options.batch_bytes_max;
        let chunk = is_shared.then(|| {
            shared.counters.update_buffered_bytes(0, bytes.len());
            Chunk::from(bytes).holding(Counted { shared: Arc::clone(shared), bytes: bytes.len() })
        });
        let frame = chunk.as_ref().map_or(FrameBytes::Own(bytes), FrameBytes::Shared);
        let message = if let Event::Published(message) = event { Some(message) } else { None };
        let info = FrameInfo { serial: *serial, position: *position, published: message.map(|one| one.created_at) };
        for Append { log, .. } in appends {
            if message.is_some_and(|message| message.end) {
                log.set_final_message(*position);
                shared.last_final_message.fetch_max(position.get(), Ordering::Release);
            }
            log.append(info, topic_of(event), frame);
        }
    }

    /// Call it after the frames up to here were appended, since an idle subscription assumes that it has seen them.
    fn advance(&self, position: Position) {
        self.inner.shared.position.store(position.get(), Ordering::Release);
    }

    /// Each wake-up of a task on another thread may cost a system call and a thread switch. So several are left to
    /// [`super::FlushTimer`], which runs on the subscribers' threads.
    fn wake(&self, wake: Vec<Waker>) {
        if wake.len() <= 1 {
            wake.into_iter().for_each(Waker::wake);
        } else {
            self.send(Job::Wake(wake));
        }
    }

    fn send(&self, job: Job) {
        if let Err(SendError(Job::Wake(wake))) = self.inner.jobs.send(job) {
            wake.into_iter().for_each(Waker::wake);
        }
    }
}

/// `epoch` identifies the cluster's history in the SSE id.
fn encode(event: &Event, epoch: Epoch, format: Encoding, out: &mut String) {
    match event {
        // Goes to no log.
        Event::TopicCreated { .. } => {}
        Event::Published(message) => frame::message_as(message, epoch, format, out),
        Event::TopicDeleted { .. } if format == Encoding::Raw => Cut::Deleted.encode(out),
        Event::TopicDeleted { name, position } => {
            frame::control(&Control::Topic { topic: name, deleted: true }, Cursor { epoch, position: *position }, out);
        }
        Event::Presence { topic, position, version, change } => {
            frame::control(&Control::presence(topic, *version, change), Cursor { epoch, position: *position }, out);
        }
        // A user came online or went offline.
        Event::Status { user, position, version, since } => {
            frame::control(&Control::status(user, *version, *since), Cursor { epoch, position: *position }, out);
        }
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer").field("position", &self.inner.shared.position()).finish_non_exhaustive()
    }
}
