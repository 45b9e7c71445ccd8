//! The events that a stream has yet to hand to its connection.

use std::collections::VecDeque;

use super::shared_list::SharedMemberList;
use crate::broker::{Chunk, ChunkBuffer};

#[derive(Debug)]
pub(super) struct Queue(VecDeque<QueuedOutput>);

#[derive(Debug)]
enum QueuedOutput {
    Chunk(Chunk),
    /// A non-empty presence member list. It is the data of an SSE event whose first lines are in the preceding chunk.
    MemberList(SharedMemberList),
}

impl Queue {
    pub(super) fn new() -> Self {
        // The queue rarely holds more than one chunk, and `VecDeque` would otherwise allocate room for four.
        Self(VecDeque::with_capacity(1))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the last chunk that was taken has ended in the middle of an event.
    pub(super) fn is_within_event(&self) -> bool {
        matches!(self.0.front(), Some(QueuedOutput::MemberList(_)))
    }

    pub(super) fn push(&mut self, chunk: Chunk) {
        self.0.push_back(QueuedOutput::Chunk(chunk));
    }

    /// Queues a presence event: `head` has its name and this stream's cursor, and `list` has the encoded members, which
    /// all streams share.
    pub(super) fn push_member_list(&mut self, head: Chunk, list: SharedMemberList) {
        self.0.extend([QueuedOutput::Chunk(head), QueuedOutput::MemberList(list)]);
    }

    /// Takes the next bytes to write. Consecutive ordinary chunks are concatenated, but a member list is returned chunk
    /// by chunk, since streams share its memory.
    pub(super) fn pop(&mut self) -> Option<Chunk> {
        let first = match self.0.pop_front()? {
            QueuedOutput::Chunk(chunk) => chunk,
            QueuedOutput::MemberList(mut list) => {
                let chunk = list.next_chunk();
                if !list.is_empty() {
                    self.0.push_front(QueuedOutput::MemberList(list));
                }
                return chunk;
            }
        };
        if !matches!(self.0.front(), Some(QueuedOutput::Chunk(_))) {
            return Some(first);
        }

        let mut joined = ChunkBuffer::default();
        joined.push(first.as_ref());
        while let Some(QueuedOutput::Chunk(chunk)) = self.0.front() {
            joined.push(chunk.as_ref());
            self.0.pop_front();
        }
        Some(joined.freeze())
    }

    /// Discards the queued events, except for the rest of an event that is partly sent.
    pub(super) fn clear(&mut self) {
        self.0.truncate(usize::from(self.is_within_event()));
    }
}
