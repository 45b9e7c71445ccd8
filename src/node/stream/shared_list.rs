//! The member list of a large room, which is encoded once for each version and shared by all streams.

use bytes::Bytes;

use crate::broker::Chunk;
use crate::broker::frame::{self, Control};
use crate::domain::TopicName;
use crate::node::Node;
use crate::state::{EncodedList, Roster};

/// A list is written in pieces of this size, because TLS keeps an encrypted copy of a write until the client has room for it.
const PIECE_BYTES: usize = 8 * 1024;

/// The part of a list's `data:` line that one stream has yet to send.
#[derive(Debug)]
pub(super) struct SharedList {
    /// Marks the pieces as belonging together, so that compressed streams share them too.
    topic: TopicName,
    pieces: EncodedList,
    sent: usize,
}

impl SharedList {
    /// The current members of a topic. `None` unless the topic is a large room.
    pub(super) fn of(node: &Node, topic: &TopicName) -> Option<Self> {
        let (pieces, roster) = node.inner.consensus.replica().read(|machine| {
            let pieces = machine.encoded_list(topic)?;
            let roster = if pieces.get().is_none() { Some(machine.roster(topic, None, usize::MAX)?) } else { None };
            Some((pieces, roster))
        })?;
        // Encoding takes milliseconds, so it must not hold the lock of the state.
        if let Some(roster) = roster {
            pieces.get_or_init(|| encode(topic, &roster));
        }
        Some(Self { topic: TopicName::presence(topic), pieces, sent: 0 })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peek().is_none()
    }

    pub(super) fn next_piece(&mut self) -> Option<Chunk> {
        let piece = Chunk::from_http_chunk(self.peek()?.clone());
        self.sent += 1;
        Some(piece.with_topic(Some(self.topic.clone())))
    }

    fn peek(&self) -> Option<&Bytes> {
        self.pieces.get()?.get(self.sent)
    }
}

fn encode(topic: &TopicName, roster: &Roster) -> Box<[Bytes]> {
    let mut data = String::new();
    frame::event_data(&Control::roster(topic, roster), &mut data);
    data.as_bytes().chunks(PIECE_BYTES).map(|piece| Chunk::from(piece).http_chunk_bytes().clone()).collect()
}
