//! Limits a tail (the last N messages of each topic) to N messages, even if its stream is interrupted.
//!
//! A stream that resumes from a cursor ignores the tail's length. It sends all later messages, including new ones and
//! those that are too old for the tail of their own topic.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::mem;

use super::{Event, Step};

/// Passes on at most `length` consecutive messages of each topic.
#[derive(Debug, Default)]
pub(super) struct TailLimit {
    length: u64,
    /// How many steps (events or cursor updates) have been received. The nth step gets the number n.
    received: u64,
    /// For each topic, the numbers of the steps whose messages were passed on or are held.
    topics: HashMap<String, VecDeque<u64>>,
    /// The steps that have not been passed on yet, by their number.
    held: BTreeMap<u64, Step>,
    has_resumed: bool,
}

impl TailLimit {
    pub(super) fn new(length: u64) -> Self {
        Self { length, ..Self::default() }
    }

    /// Records that the stream has reconnected. Further steps are held back until `Event::Ready`, since only then is it
    /// known which messages are the last ones of each topic.
    pub(super) fn resume(&mut self) {
        self.has_resumed = true;
    }

    /// Takes the next step, and adds those that can be passed on to `passed`.
    pub(super) fn push(&mut self, step: Step, passed: &mut VecDeque<Step>) {
        self.received += 1;
        if let Some(Event::Message(message)) = &step.event {
            let tail = self.topics.entry(message.topic.clone()).or_default();
            if tail.len() as u64 == self.length {
                // The oldest message makes room. If it was already passed on, the new message is dropped instead.
                let evicted = tail.front().and_then(|oldest| self.held.remove(oldest));
                if evicted.is_none() {
                    return;
                }
                tail.pop_front();
            }
            tail.push_back(self.received);
        }

        let is_ready = matches!(step.event, Some(Event::Ready));
        self.held.insert(self.received, step);
        if is_ready || !self.has_resumed {
            passed.extend(mem::take(&mut self.held).into_values());
        }
    }
}
