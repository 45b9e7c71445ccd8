//! The broker's input: appends applied events to the in-memory topic logs, and wakes their subscribers.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use tokio::sync::mpsc::error::SendError;

use super::Inner;
use super::batch::{FrameInfo, Serial};
use super::flush_timer::Job;
use super::frame::{self, Control, PayloadFormat};
use super::registry::{Append, Reset, Routed};
use crate::domain::{Cursor, Epoch, Position};
use crate::state::Event;

/// The producer handle of a broker. There is only one, since calls must come in Raft log order.
pub struct Producer {
    inner: Arc<Inner>,
    /// The last encoded SSE event and its cache key (event number, format): one Mercure update may go to many logs.
    frame: String,
    encoded: Option<(Serial, PayloadFormat)>,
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
    /// Waking this many tasks takes a few µs. More are left to [`super::FlushTimer`], off the publish path.
    const WAKE_INLINE_MAX: usize = 32;

    pub(super) fn new(inner: Arc<Inner>) -> Self {
        Self { inner, frame: String::new(), encoded: None }
    }

    /// Delivers the events of entries that were applied together, in log order. Call it once they are in the state: a
    /// subscriber that comes a moment later reads them from history.
    ///
    /// An event without subscribers here costs one lookup; any other is encoded once per format in use. Never waits.
    pub fn deliver(&mut self, events: &[Event]) {
        drop(self.stage(events));
    }

    /// As [`Self::deliver`], but subscribers that wait are woken only when the result is dropped.
    pub(crate) fn stage(&mut self, events: &[Event]) -> Option<DeferredWakeups<'_>> {
        if events.is_empty() {
            return None;
        }
        let Routed { appends, retired, position } = self.inner.registry.route(events);
        for append in &appends {
            self.append(append);
        }
        self.advance(position);
        let mut wake = Vec::new();
        for Append { log, .. } in appends {
            // Releases the log's pending events to subscribers. If it has several, the first flush covers them all.
            if let Some(flush_generation) = log.flush(&mut wake) {
                // Deferred until subscribers are ready for another batch. Force the flush if that takes too long.
                let flush_timeout = self.inner.shared.options.round_max;
                self.send(Job::FlushAfter { log, round: flush_generation, within: flush_timeout });
            }
        }
        // Logs of deleted topics, which get no more events.
        for log in retired {
            log.retire(&mut wake);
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
        let Reset { evicted, logs, retired } = self.inner.registry.reset(position, &mut wake);
        for log in logs {
            log.reset(evicted, &mut wake);
        }
        self.advance(position);
        for log in retired {
            log.retire(&mut wake);
        }
        self.wake(wake);
    }

    fn append(&mut self, Append { log, serial, position, event }: &Append<'_>) {
        let cache_key = (*serial, log.format());
        if self.encoded.replace(cache_key) != Some(cache_key) {
            self.frame.clear();
            encode(event, self.inner.shared.epoch, log.format(), &mut self.frame);
        }
        let published = match event {
            Event::Published(message) => {
                let closes_topic = message.end;
                if closes_topic {
                    log.set_final_message(*position);
                    self.inner.shared.last_final_message.fetch_max(position.get(), Ordering::Release);
                }
                Some(message.created_at)
            }
            _ => None,
        };
        log.append(FrameInfo { serial: *serial, position: *position, published }, self.frame.as_bytes());
    }

    /// Call it after the frames up to here were appended, since an idle subscription assumes that it has seen them.
    fn advance(&self, position: Position) {
        self.inner.shared.position.store(position.get(), Ordering::Release);
    }

    fn wake(&self, wake: Vec<Waker>) {
        if wake.len() <= Self::WAKE_INLINE_MAX {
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
fn encode(event: &Event, epoch: Epoch, format: PayloadFormat, out: &mut String) {
    match event {
        // Has no frame: it only lets patterns find the topic.
        Event::TopicCreated { .. } => {}
        Event::Published(message) => frame::message(message, epoch, format, out),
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
