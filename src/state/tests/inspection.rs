//! Reads of a whole state at once, for tests. The product takes the same steps in pages.

use std::ops::RangeInclusive;

use crate::domain::{LogIndex, Position, TopicName};
use crate::state::persist::rows::RowKey;
use crate::state::{Digest, Machine, MachineBuilder, RestoreError, TopicDigest, TopicId, UnindexedTopics};

/// The digest of a node's whole state at one log entry, so that nodes can be compared while writes go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DigestCheckpoint {
    pub(crate) entry: LogIndex,
    /// The position of the newest message at this entry.
    pub(crate) position: Position,
    pub(crate) digest: Digest,
    /// The digest of each topic with its messages and idempotency keys, by id.
    pub(crate) topics: Vec<(TopicId, Digest)>,
}

impl Machine {
    /// Restores the state machine from all rows of the store, in key order. Without rows it is a new state machine.
    /// Apply the log entries after [`Self::applied`] next.
    ///
    /// # Errors
    /// The rows can't be read, are damaged or inconsistent, or have another version.
    pub(crate) fn restore<E>(
        rows: impl IntoIterator<Item = Result<(Vec<u8>, Vec<u8>), E>>,
    ) -> Result<Self, RestoreError<E>> {
        let mut builder = MachineBuilder::reusing(UnindexedTopics::default());
        for row in rows {
            let (key, value) = row.map_err(RestoreError::Read)?;
            builder.add_row(&key, &value)?;
        }
        Ok(builder.finish()?)
    }

    /// The last applied log entry, or 0.
    pub(crate) fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Bytes of the messages that a checkpoint would write now. Evicted ones don't count.
    pub(crate) fn changed_bytes(&self) -> u64 {
        self.payloads.changed_bytes()
    }

    /// The name of a topic or of a tombstone, borrowed from the state.
    pub(crate) fn topic_or_tombstone_name(&self, name: &TopicName) -> Option<&TopicName> {
        self.topics.get(name).map(|topic| &topic.name).or_else(|| Some(&self.tombstones.get(name)?.name))
    }

    /// Digests of the retained messages of a topic, up to a position.
    pub(crate) fn messages_up_to(&self, id: TopicId, up_to: Position) -> TopicDigest {
        self.message_digests(id, Position::ZERO, up_to, usize::MAX)
    }

    /// The digests of the whole state and of each topic at an entry, if they are still kept.
    pub(crate) fn digest_checkpoint(&self, entry: LogIndex) -> Option<DigestCheckpoint> {
        let recorded = self.recorded_digest(entry)?;
        let topics = self.topic_digests(entry, TopicId::default(), usize::MAX)?;
        Some(DigestCheckpoint { entry, position: recorded.position, digest: recorded.digest, topics })
    }
}

/// The key range in which to look for a message. If the message is stored, it is in the last row of this range.
pub(super) fn message_row(topic: TopicId, position: Position) -> RangeInclusive<Vec<u8>> {
    RowKey::Messages(topic, Position::ZERO).encode()..=RowKey::Messages(topic, position).encode()
}
