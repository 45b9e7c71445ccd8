//! Old names and types in [`crate::state`].

#[deprecated(note = "the inside of a node, which programs should not build on")]
mod log;
#[deprecated(note = "the inside of a node, which programs should not build on")]
mod read;
#[cfg(test)]
mod tests;
#[deprecated(note = "the inside of a node, which programs should not build on")]
mod topics;

pub(super) use self::log::released_outcome;
pub use self::log::{Command, Entry, Outcome, Refusal, Reply, decode_outcome, encode_outcome};
pub use self::topics::TopicInfo;
use crate::domain::{LogIndex, MemberData, NodeId, Position, Selection, TopicName, UserId};
use crate::state::{DedupWindow, DigestCheckpoint, Gap, Machine, PresenceEntry, PresentUser, TopicDigest};

#[deprecated(note = "renamed to `DigestCheckpoint`")]
pub type Mark = DigestCheckpoint;

#[deprecated(note = "renamed to `TopicDigest`")]
pub type Holding = TopicDigest;

#[deprecated(note = "renamed to `PresentUser`")]
pub type Member = PresentUser;

#[deprecated(note = "renamed to `PresenceEntry`")]
pub type Attendee = PresenceEntry;

#[deprecated(note = "renamed to `Gap`")]
pub type Hole = Gap;

impl Machine {
    #[deprecated(note = "renamed to `nodes_with_presence`")]
    pub fn attended_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes_with_presence()
    }

    #[deprecated(note = "renamed to `presence_entry`")]
    #[must_use]
    pub fn attendee(&self, topic: &TopicName, user: &UserId, node: NodeId) -> Option<Option<&MemberData>> {
        self.presence_entry(topic, user, node)
    }

    #[deprecated(note = "renamed to `presence_entries`")]
    pub fn attendees(&self, node: NodeId) -> impl Iterator<Item = (&TopicName, &UserId)> {
        self.presence_entries(node)
    }

    #[deprecated(note = "renamed to `reserve_node_id`")]
    pub fn know(&mut self, node: NodeId) {
        self.reserve_node_id(node);
    }

    #[deprecated(note = "renamed to `digest_checkpoint`")]
    #[must_use]
    pub fn marked(&self, entry: LogIndex) -> Option<&DigestCheckpoint> {
        self.digest_checkpoint(entry)
    }

    #[deprecated(note = "renamed to `gap`")]
    #[must_use]
    pub fn hole(&self, name: &TopicName, cursor: Position) -> Option<Gap> {
        self.gap(name, cursor)
    }

    #[deprecated(note = "renamed to `gaps`")]
    pub fn holes<'a>(
        &'a self,
        selection: &'a Selection,
        cursor: Position,
    ) -> impl Iterator<Item = (&'a TopicName, Gap)> {
        self.gaps(selection, cursor)
    }
}

#[deprecated(note = "renamed to `DedupWindow`")]
pub type KeyWindow = DedupWindow;

#[deprecated(note = "renamed to `MessageSource`")]
pub use crate::state::MessageSource as Slot;

#[deprecated(note = "renamed to `Inconsistency`")]
pub use crate::state::Inconsistency as Contradiction;
