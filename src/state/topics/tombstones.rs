//! Tombstones of deleted topics.

use serde::{Deserialize, Serialize};

use super::dropped_tombstones::DroppedTombstones;
use super::name_index::NameIndex;
use crate::domain::{Position, TopicName};
use crate::state::FormatVersion;
use crate::state::log::codec::{self, CodecError};
use crate::state::persist::row_set::RowSet;

/// The maximum number of tombstones, which take a few hundred bytes each. For topics that were deleted earlier, only
/// upper bounds for their positions are known.
pub(crate) const TOMBSTONES_MAX: usize = 10_000;

/// Tombstones are dropped in batches of this size, because each drop recomputes all the patterns that summarize dropped
/// tombstones.
const TOMBSTONE_DROP_BATCH: usize = 1_000;

/// The last positions of one or more deleted topics of the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::state) struct DeletedTopicPositions {
    /// An upper bound for the positions of the deleted messages, or zero if there were none.
    pub(in crate::state) last_position: Position,
    /// The cluster's newest position when a topic of this name was last deleted. It is `None` if no such topic was
    /// deleted, or its tombstone was dropped.
    pub(in crate::state) deletion_position: Option<Position>,
}

impl DeletedTopicPositions {
    /// The lowest cursor at which a client has missed neither a message of the deleted topics nor their deletion.
    pub(in crate::state) fn caught_up_position(self) -> Position {
        self.last_position
            .max(self.deletion_position.map_or(Position::ZERO, |at| Position::new(at.get().saturating_add(1))))
    }
}

/// A deleted topic that has not been created again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(in crate::state) struct Tombstone {
    pub(in crate::state) name: TopicName,
    /// The last positions of this topic and of earlier topics with the same name.
    pub(in crate::state) positions: DeletedTopicPositions,
    /// Whether the topic had ended before it expired. A publish doesn't recreate such a topic. Format 9 added this
    /// field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::state) has_ended_and_expired: bool,
}

impl Tombstone {
    pub(in crate::state) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode_extended(bytes).map(|((name, positions), has_ended_and_expired)| Self {
            name,
            positions,
            has_ended_and_expired,
        })
    }
}

/// The deleted topics, numbered in the order of deletion.
#[derive(Debug)]
pub(in crate::state) struct Tombstones {
    pub(in crate::state) rows: RowSet<Tombstone>,
    names: NameIndex,
    pub(in crate::state) dropped: DroppedTombstones,
    /// An upper bound for the deletion positions of the dropped tombstones, if there are any. Checkpoints don't store it.
    pub(in crate::state) dropped_deletions_up_to: Option<Position>,
}

impl Tombstones {
    /// `position` is that of the cluster's newest message.
    pub(in crate::state) fn new(next_row_id: u64, dropped: DroppedTombstones, position: Position) -> Self {
        let has_dropped = dropped.up_to > Position::ZERO || !dropped.summaries.is_empty();
        Self {
            rows: RowSet::starting_at(next_row_id),
            names: NameIndex::default(),
            dropped,
            dropped_deletions_up_to: has_dropped.then_some(position),
        }
    }

    pub(in crate::state) fn names(&self) -> &NameIndex {
        &self.names
    }

    /// The last positions of earlier topics of this name, if there were any. If unknown, an upper bound.
    pub(in crate::state) fn last_positions(&self, name: &TopicName) -> DeletedTopicPositions {
        let unknown = || DeletedTopicPositions {
            last_position: self.dropped.last_position_for_name(name),
            deletion_position: None,
        };
        self.get(name).map_or_else(unknown, |tombstone| tombstone.positions)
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
            // For replay only.
            for (_, last) in self.drop_oldest(excess) {
                self.dropped.up_to = self.dropped.up_to.max(last);
            }
        } else if excess >= TOMBSTONE_DROP_BATCH {
            let dropped = self.drop_oldest(excess);
            self.dropped.add(&dropped);
        }
    }

    fn drop_oldest(&mut self, count: usize) -> Vec<(TopicName, Position)> {
        let oldest = std::iter::from_fn(|| self.rows.remove_first()).take(count);
        let mut dropped = Vec::new();
        for Tombstone { name, positions, .. } in oldest {
            self.names.remove(&name);
            self.dropped_deletions_up_to = self.dropped_deletions_up_to.max(positions.deletion_position);
            dropped.push((name, positions.last_position));
        }
        dropped
    }

    /// Removes the tombstone of a topic that is created again. Returns the last positions of its predecessors, for the
    /// new topic to inherit.
    pub(in crate::state) fn take_last_positions(&mut self, name: &TopicName) -> DeletedTopicPositions {
        let positions = self.last_positions(name);
        if let Some(row_id) = self.names.remove(name) {
            self.rows.remove(row_id);
        }
        positions
    }

    /// Adds a tombstone from the store. `false` if its name is taken, or its row id is invalid.
    pub(in crate::state) fn restore(&mut self, row_id: u64, tombstone: Tombstone) -> bool {
        // The oldest tombstones are dropped first, so every remaining one is a bound for them.
        if let (Some(bound), Some(deleted_at)) =
            (&mut self.dropped_deletions_up_to, tombstone.positions.deletion_position)
        {
            *bound = deleted_at.min(*bound);
        }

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
