//! The member list of a topic with many presence members, which is encoded once for each version and shared by all
//! streams.
//!
//! Each slow reader may hold a different version. So a list is split at boundaries that depend only on its content
//! (content-defined chunking), and a version shares the chunks that haven't changed with the one before it.

use std::collections::HashSet;

use bytes::Bytes;

use crate::broker::Chunk;
use crate::broker::frame::{self, Control};
use crate::domain::{TopicName, lookup_hash};
use crate::node::Node;
use crate::state::{EncodedList, Roster};

/// A list is written in chunks of at most this size, because TLS keeps an encrypted copy of a write until the client
/// has room for it.
const CHUNK_BYTES: usize = 8 * 1024;

/// The average size of the sections into which an encoded member list is split. A change to one member affects only one
/// section, so versions of the list share the others.
const SECTION_BYTES: u64 = 16 * 1024;

/// A topic's encoded member list, whose memory all streams share, and how much of it one stream has sent.
#[derive(Debug)]
pub(super) struct SharedMemberList {
    /// The topic with which each chunk is tagged, so that gzip streams can also share the compressed chunks.
    topic: TopicName,
    chunks: EncodedList,
    chunks_sent: usize,
}

impl SharedMemberList {
    /// The encoded list of a topic's current members. `None` unless the topic has enough members for its list to be
    /// cached.
    pub(super) fn of(node: &Node, topic: &TopicName) -> Option<Self> {
        let (chunks, previous_list, roster) = node.inner.consensus.replica().read(|machine| {
            let chunks = machine.encoded_list(topic)?;
            let roster = if chunks.get().is_none() { Some(machine.roster(topic, None, usize::MAX)?) } else { None };
            Some((chunks, machine.last_encoded_list(topic), roster))
        })?;

        // Encoding takes milliseconds, so it must not hold the lock of the state.
        if let Some(roster) = roster {
            chunks.get_or_init(|| encode(topic, &roster, &previous_list));
        }
        Some(Self { topic: TopicName::presence(topic), chunks, chunks_sent: 0 })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peek().is_none()
    }

    pub(super) fn next_chunk(&mut self) -> Option<Chunk> {
        let chunk = Chunk::from_http_chunk(self.peek()?.clone());
        self.chunks_sent += 1;
        Some(chunk.with_topic(Some(self.topic.clone())))
    }

    fn peek(&self) -> Option<&Bytes> {
        self.chunks.get()?.get(self.chunks_sent)
    }
}

fn encode(topic: &TopicName, roster: &Roster, previous_list: &EncodedList) -> Box<[Bytes]> {
    let mut data = String::new();
    frame::event_data(&Control::roster(topic, roster), &mut data);

    let previous_list: HashSet<&Bytes> = previous_list.get().into_iter().flatten().collect();
    let share = |chunk: &[u8]| {
        let chunk = Chunk::from(chunk);
        let bytes = chunk.http_chunk_bytes();
        previous_list.get(bytes).copied().unwrap_or(bytes).clone()
    };
    split_into_sections(&data)
        .into_iter()
        .flat_map(|section| section.as_bytes().chunks(CHUNK_BYTES))
        .map(share)
        .collect()
}

/// Splits a JSON member list at boundaries that the members' hashes select, so that a join or a leave doesn't shift the
/// other boundaries. A split within a member's data is harmless.
fn split_into_sections(list: &str) -> Vec<&str> {
    let mut sections = Vec::new();
    let mut start = 0;
    let mut end = 0;
    for member in list.split_inclusive("},{") {
        end += member.len();
        if lookup_hash(member) % SECTION_BYTES < member.len() as u64 || end == list.len() {
            sections.push(&list[start..end]);
            start = end;
        }
    }
    sections
}
