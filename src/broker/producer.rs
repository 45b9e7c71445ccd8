//! The broker's input: appends applied events to the in-memory topic logs, and wakes their subscribers.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use tokio::sync::mpsc::error::SendError;

use super::batch::{FrameBytes, FrameInfo, SHARED_FRAME_BYTES_MIN};
use super::cut::Cut;
use super::flush_timer::FlushTimerJob;
use super::frame::{self, Control, Encoding};
use super::registry::{PendingAppend, RoutedEvents, topic_of};
use super::{BrokerShared, Chunk, Inner, wake_all};
use crate::domain::{Cursor, Epoch, Position};
use crate::state::Event;

/// The producer handle of a broker. There is only one, since calls must come in Raft log order.
pub(crate) struct Producer {
    inner: Arc<Inner>,
    /// The buffer in which events are encoded.
    frame: String,
}

/// A guard that counts the memory of a shared frame against the budget until the guard is dropped.
struct MemoryBudgetGuard {
    shared: Arc<BrokerShared>,
    bytes: usize,
}

impl Drop for MemoryBudgetGuard {
    fn drop(&mut self) {
        self.shared.counters.update_buffered_bytes(self.bytes, 0);
    }
}

/// The wakers of the subscribers that have new events. Dropping this value wakes them.
#[derive(Debug)]
pub(crate) struct DeferredWakeups<'a> {
    producer: &'a Producer,
    wakers: Vec<Waker>,
}

impl Drop for DeferredWakeups<'_> {
    fn drop(&mut self) {
        self.producer.wake(std::mem::take(&mut self.wakers));
    }
}

impl Producer {
    pub(super) fn new(inner: Arc<Inner>) -> Self {
        Self { inner, frame: String::new() }
    }

    /// Delivers the events of entries that were applied together, in log order. The state must already contain the
    /// events, because a subscriber that arrives a moment later reads them from history.
    ///
    /// An event without subscribers on this node costs one lookup for its topic, and one for each wildcard layout among
    /// the subscribed patterns. An event with subscribers is also encoded, once per format in use. This method never
    /// waits. The subscribers are woken when its result is dropped.
    pub(crate) fn deliver(&mut self, events: &[Event]) -> Option<DeferredWakeups<'_>> {
        if events.is_empty() {
            return None;
        }

        let budget_bytes = self.inner.shared.options.budget_bytes_max;
        let RoutedEvents { appends, logs_to_reset, position } = self.inner.registry.route(events, budget_bytes);
        let mut wakers = Vec::new();

        // Routing skipped the patterns or filters of these topic logs to bound its cost, so the logs may miss events.
        // Resetting them makes their subscribers catch up from the stored history. That must happen before any append,
        // or a subscriber could get a later event and skip the missed one.
        for (log, serial) in logs_to_reset {
            log.reset(serial, &mut wakers);
        }

        let is_same_frame = |one: &PendingAppend<'_>, other: &PendingAppend<'_>| {
            one.serial == other.serial && one.log.feed().encoding == other.log.feed().encoding
        };
        for same_frame in appends.chunk_by(is_same_frame) {
            self.append(same_frame);
        }
        self.advance_position(position);
        self.inner.tap.collect(events, position);

        for PendingAppend { log, .. } in appends {
            // Flush the new events to the subscribers. A topic log occurs once per event in this loop, but flushing
            // it again is harmless.
            if let Some(flush_cycle) = log.flush(&mut wakers) {
                // The flush is deferred until the subscribers are ready for another batch. Force it if that takes too
                // long.
                let flush_timeout = self.inner.shared.options.flush_timeout;
                self.send(FlushTimerJob::FlushAfter { log, flush_cycle, delay: flush_timeout });
            }
        }

        if self.inner.shared.is_over_budget() {
            self.send(FlushTimerJob::TrimToBudget);
        }

        if wakers.is_empty() { None } else { Some(DeferredWakeups { producer: self, wakers }) }
    }

    /// Jumps to a position, after recovery or when a snapshot has replaced the state.
    /// Every subscription is told that it lags ([`super::Delivery::Behind`]), and reads from the new state.
    pub(crate) fn reset(&mut self, position: Position) {
        let mut wakers = Vec::new();
        let (evicted, logs) = self.inner.registry.reset(position);
        for log in logs {
            log.reset(evicted, &mut wakers);
        }

        self.advance_position(position);
        self.inner.tap.reset(position);
        self.wake(wakers);
    }

    /// Encodes an event once and appends it to several logs. All `appends` must have the same event and format.
    fn append(&mut self, appends: &[PendingAppend<'_>]) {
        let Some(PendingAppend { log, serial, position, event }) = appends.first() else { return };
        let shared = &self.inner.shared;
        self.frame.clear();
        encode(event, shared.epoch, log.feed().encoding, &mut self.frame);
        let bytes = self.frame.as_bytes();

        // A large event can share its memory between topic logs, but then can't be batched, and costs a separate socket
        // write. It is therefore shared only if that saves at least a full batch of memory.
        let is_shared = bytes.len() >= SHARED_FRAME_BYTES_MIN
            && (appends.len() - 1) * bytes.len() >= shared.options.batch_bytes_max;
        let chunk = if is_shared {
            shared.counters.update_buffered_bytes(0, bytes.len());
            Some(Chunk::from(bytes).with_guard(MemoryBudgetGuard { shared: Arc::clone(shared), bytes: bytes.len() }))
        } else {
            None
        };
        let frame = chunk.as_ref().map_or(FrameBytes::Own(bytes), FrameBytes::Shared);

        let message = if let Event::Published(message) = event { Some(message) } else { None };
        let info = FrameInfo { serial: *serial, position: *position, published_at: message.map(|one| one.created_at) };
        for PendingAppend { log, .. } in appends {
            if message.is_some_and(|message| message.end) {
                log.set_final_message(*position);
                shared.last_final_message_position.fetch_max(position.get(), Ordering::Release);
            }
            log.append(info, topic_of(event), frame);
        }
    }

    /// Publishes the broker's new position. All frames up to `position` must already be appended, because a
    /// subscription with no unread frames tells its client to resume from this position.
    fn advance_position(&self, position: Position) {
        self.inner.shared.position.store(position.get(), Ordering::Release);
    }

    /// Wakes subscribers. Waking a task on another thread may cost a system call and a thread switch, so multiple
    /// wakers are handed to the [`super::FlushTimer`], which runs on the subscribers' threads.
    fn wake(&self, wakers: Vec<Waker>) {
        if wakers.len() <= 1 {
            wake_all(wakers);
        } else {
            self.send(FlushTimerJob::Wake(wakers));
        }
    }

    /// Sends a job to the background task. If that task is gone, a job's wakers are woken here instead.
    fn send(&self, job: FlushTimerJob) {
        if let Err(SendError(FlushTimerJob::Wake(wakers))) = self.inner.jobs.send(job) {
            wake_all(wakers);
        }
    }
}

/// Encodes an event as an SSE frame. `epoch` becomes part of the frame's id.
fn encode(event: &Event, epoch: Epoch, format: Encoding, out: &mut String) {
    match event {
        // Subscribers are not told about the creation of a topic, so there is nothing to encode.
        Event::TopicCreated { .. } => {}
        Event::Published(message) => frame::message(message, epoch, format, out),
        Event::TopicDeleted { .. } if format == Encoding::Raw => Cut::Deleted.encode(out),
        Event::TopicDeleted { name, position } | Event::TopicEmptied { name, position } => {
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
