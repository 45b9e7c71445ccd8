//! The tap: new messages of some topics, as they were published, for one reader inside the node.
//!
//! Unlike the state, it still has the messages that were deleted or have expired a moment later.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Broker;
use crate::domain::{Message, Position, Selection};
use crate::state::{Event, PageLimit};

/// The memory of unread messages. Beyond it, the oldest are dropped, and the reader has to look for them in the state.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// The memory of a message beyond its own size.
const MESSAGE_OVERHEAD_BYTES: usize = 160;

/// The reading end. The broker stops collecting messages when it is dropped.
#[derive(Debug)]
pub(crate) struct Tap(Broker);

#[derive(Debug)]
pub(crate) enum Tapped {
    /// The selected messages up to this position, which may be none.
    Messages { messages: Vec<Arc<Message>>, up_to: Position },
    /// The tap has only the messages after this position.
    Behind { up_to: Position },
}

/// The broker's end.
#[derive(Debug, Default)]
pub(super) struct TapSlot {
    unread: Mutex<Option<Unread>>,
    changed: Notify,
}

#[derive(Debug)]
struct Unread {
    selection: Arc<Selection>,
    /// `messages` has the selected messages after this position, and up to `up_to`, that haven't been taken.
    after: Position,
    up_to: Position,
    messages: VecDeque<Arc<Message>>,
    bytes: usize,
}

impl Broker {
    /// Begins to collect the selected messages. There must be only one tap at a time.
    pub(crate) fn tap(&self, selection: Arc<Selection>) -> Tap {
        // The producer advances the position before it takes this lock, so no later message can be missed.
        let mut unread = self.inner.tap.unread.lock();
        *unread = Some(Unread::after(selection, self.position()));
        Tap(self.clone())
    }
}

impl Tap {
    /// Takes the next messages of a reader that has everything up to `position`.
    pub(crate) fn take(&self, position: Position, limit: PageLimit) -> Tapped {
        let mut unread = self.0.inner.tap.unread.lock();
        let unread = unread.as_mut().expect("the tap is open");
        if position < unread.after {
            return Tapped::Behind { up_to: unread.after };
        }

        let mut messages = Vec::new();
        let mut bytes = 0;
        while messages.len() < limit.messages
            && bytes < limit.bytes
            && let Some(message) = unread.pop()
        {
            bytes += message.size_bytes() as u64;
            messages.push(message);
        }
        let up_to = if unread.messages.is_empty() { unread.up_to } else { unread.after };
        Tapped::Messages { messages, up_to }
    }

    /// Waits until there may be something to take.
    pub(crate) async fn changed(&self) {
        self.0.inner.tap.changed.notified().await;
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        let unread = self.0.inner.tap.unread.lock().take();
        drop(unread);
    }
}

impl TapSlot {
    /// Collects the selected messages among the events, which end at `position`.
    pub(super) fn collect(&self, events: &[Event], position: Position) {
        let has_collected = self.unread.lock().as_mut().is_some_and(|unread| unread.collect(events, position));
        if has_collected {
            self.changed.notify_one();
        }
    }

    /// Continues after a position that the state has reached without events.
    pub(super) fn reset(&self, position: Position) {
        if let Some(unread) = &mut *self.unread.lock() {
            *unread = Unread::after(Arc::clone(&unread.selection), position);
        }
        self.changed.notify_one();
    }
}

impl Unread {
    fn after(selection: Arc<Selection>, position: Position) -> Self {
        Self { selection, after: position, up_to: position, messages: VecDeque::new(), bytes: 0 }
    }

    /// Returns whether any message was selected.
    fn collect(&mut self, events: &[Event], position: Position) -> bool {
        let mut has_collected = false;
        for event in events {
            if let Event::Published(message) = event
                && message.position > self.up_to
                && self.selection.contains(&message.topic)
            {
                self.bytes += memory_bytes(message);
                self.messages.push_back(Arc::clone(message));
                has_collected = true;
            }
        }
        self.up_to = position;

        while self.bytes > BYTES_MAX {
            self.pop();
        }
        has_collected
    }

    fn pop(&mut self) -> Option<Arc<Message>> {
        let message = self.messages.pop_front()?;
        self.bytes -= memory_bytes(&message);
        self.after = message.position;
        Some(message)
    }
}

fn memory_bytes(message: &Message) -> usize {
    message.size_bytes() + MESSAGE_OVERHEAD_BYTES
}
