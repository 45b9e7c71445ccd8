//! The events that a stream has yet to hand to its connection.

use std::collections::VecDeque;

use super::shared_list::SharedList;
use crate::broker::{Chunk, ChunkBuffer};

#[derive(Debug)]
pub(super) struct Queue(VecDeque<Item>);

#[derive(Debug)]
enum Item {
    Chunk(Chunk),
    /// A non-empty member list, which completes the event that the previous item has begun.
    List(SharedList),
}

impl Queue {
    pub(super) fn new() -> Self {
        // The queue rarely holds more than one item, and would otherwise allocate room for four.
        Self(VecDeque::with_capacity(1))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the last chunk that was taken has ended in the middle of an event.
    pub(super) fn is_within_event(&self) -> bool {
        matches!(self.0.front(), Some(Item::List(_)))
    }

    pub(super) fn push(&mut self, chunk: Chunk) {
        self.0.push_back(Item::Chunk(chunk));
    }

    /// Adds one event, which consists of the stream's own `head` and a shared list.
    pub(super) fn push_list(&mut self, head: Chunk, list: SharedList) {
        self.0.extend([Item::Chunk(head), Item::List(list)]);
    }

    /// Takes the next chunk of a shared list, or else everything up to the next list as one chunk.
    pub(super) fn pop(&mut self) -> Option<Chunk> {
        let first = match self.0.pop_front()? {
            Item::Chunk(chunk) => chunk,
            Item::List(mut list) => {
                let chunk = list.next_chunk();
                if !list.is_empty() {
                    self.0.push_front(Item::List(list));
                }
                return chunk;
            }
        };
        if !matches!(self.0.front(), Some(Item::Chunk(_))) {
            return Some(first);
        }

        let mut joined = ChunkBuffer::default();
        joined.push(first.as_ref());
        while let Some(Item::Chunk(chunk)) = self.0.front() {
            joined.push(chunk.as_ref());
            self.0.pop_front();
        }
        Some(joined.freeze())
    }

    /// Discards all events that have not begun.
    pub(super) fn clear(&mut self) {
        self.0.truncate(usize::from(self.is_within_event()));
    }
}
