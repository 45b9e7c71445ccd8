//! Tombstones of deleted topics.

use serde::{Deserialize, Serialize};

use super::forgotten::DroppedTombstones;
use super::name_index::NameIndex;
use crate::domain::{Position, TopicName};
use crate::state::FormatVersion;
use crate::state::log::codec::{self, CodecError};
use crate::state::persist::row_set::RowSet;

/// This many of the last deletions have a tombstone, at a few hundred bytes each. Of older ones, only upper bounds for
/// their positions are known.
pub const TOMBSTONES_MAX: usize = 10_000;

/// Tombstones are dropped in batches of this size, because each drop recomputes all the patterns that summarize dropped
/// tombstones.
const TOMBSTONE_DROP_BATCH: usize = 1_000;

/// The last positions of one or more deleted topics of the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct LastOffsets {
    /// An upper bound for the positions of the deleted messages, or zero if there were none.
    pub(in crate::state) last_position: Position,
    /// The cluster's newest position when a topic of this name was last deleted. It is `None` if no such topic was
    /// deleted, or its tombstone was dropped.
    pub(in crate::state) deleted_at: Option<Position>,
}

impl LastOffsets {
    /// The lowest cursor at which a client has missed neither a message of the deleted topics nor their deletion.
    pub(in crate::state) fn caught_up_position(self) -> Position {
        self.last_position.max(self.deleted_at.map_or(Position::ZERO, |at| Position::new(at.get().saturating_add(1))))
    }
}

/// A deleted topic that has not been created again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(in crate::state) struct Tombstone {
    pub(in crate::state) name: TopicName,
    /// The last positions of this topic and of earlier topics with the same name.
    pub(in crate::state) offsets: LastOffsets,
    /// Whether the topic had ended before it expired. A publish doesn't recreate such a topic. Format 9 added this
    /// field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::state) has_ended_and_expired: bool,
}

impl Tombstone {
    pub(in crate::state) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode_extended(bytes).map(|((name, offsets), has_ended_and_expired)| Self {
            name,
            offsets,
            has_ended_and_expired,
        })
    }
}

/// The deleted topics, numbered in the order of deletion.
#[derive(Debug)]
pub(in crate::state) struct Tombstones {
    pub(in crate::state) rows: RowSet<Tombstone>,
    names: NameIndex,
    pub(in crate::state) forgotten: DroppedTombstones,
}

impl Tombstones {
    pub(in crate::state) fn new(next_row_id: u64, forgotten: DroppedTombstones) -> Self {
        Self { rows: RowSet::starting_at(next_row_id), names: NameIndex::default(), forgotten }
    }

    pub(in crate::state) fn names(&self) -> &NameIndex {
        &self.names
    }

    /// The last positions of earlier topics of this name, if there were any. If unknown, an upper bound.
    pub(in crate::state) fn last_offsets(&self, name: &TopicName) -> LastOffsets {
        let unknown = || LastOffsets { last_position: self.forgotten.last_position_for_name(name), deleted_at: None };
        self.get(name).map_or_else(unknown, |tombstone| tombstone.offsets)
    }

    pub(in crate::state) fn row_id(&self, name: &TopicName) -> Option<u64> {
        self.names.get(name)
    }

    pub(in crate::state) fn get(&self, name: &TopicName) -> Option<&Tombstone> {
        self.rows.get(self.names.get(name)?)
    }

    /// Adds a tombstone, and drops the oldest ones if there are too many.
    pub(in crate::state) fn add(&mut self, tombstone: Tombstone, format: FormatVersion) {
        self.names.insert(&tombstone.name, self.rows.next());
        self.rows.insert(tombstone);

        let excess = self.rows.len().saturating_sub(TOMBSTONES_MAX);
        if format < FormatVersion::V9 {
            for (_, last) in self.drop_oldest(excess) {
                self.forgotten.up_to = self.forgotten.up_to.max(last);
            }
        } else if excess >= TOMBSTONE_DROP_BATCH {
            let dropped = self.drop_oldest(excess);
            self.forgotten.add(&dropped);
        }
    }

    fn drop_oldest(&mut self, count: usize) -> Vec<(TopicName, Position)> {
        let oldest = std::iter::from_fn(|| self.rows.remove_first()).take(count);
        let dropped: Vec<_> = oldest.map(|tombstone| (tombstone.name, tombstone.offsets.last_position)).collect();
        for (name, _) in &dropped {
            self.names.remove(name);
        }
        dropped
    }

    /// Removes the tombstone of a topic that is created again. Returns the last positions of its predecessors, for the
    /// new topic to inherit.
    pub(in crate::state) fn take_last_offsets(&mut self, name: &TopicName) -> LastOffsets {
        let offsets = self.last_offsets(name);
        if let Some(row_id) = self.names.remove(name) {
            self.rows.remove(row_id);
        }
        offsets
    }

    /// Adds a tombstone from the store. `false` if its name is taken, or its row id is invalid.
    pub(in crate::state) fn restore(&mut self, row_id: u64, tombstone: Tombstone) -> bool {
        let name_is_free = self.names.remove(&tombstone.name).is_none();
        self.names.insert(&tombstone.name, row_id);
        self.rows.restore(row_id, tombstone) && name_is_free
    }
}

#[cfg(test)]
impl Tombstones {
    /// The indexes that a restore rebuilds, for tests to compare.
    pub(in crate::state) fn indexes(&self) -> impl std::fmt::Debug {
        self.names.indexes()
    }
}
