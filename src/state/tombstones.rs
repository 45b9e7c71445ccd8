//! Tombstones of deleted topics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::row_set::RowSet;
use crate::domain::{Position, TopicName};

/// The maximum number of tombstones, at a few hundred bytes each. Older ones are pruned, and summarized by one
/// watermark: the highest position in any of their topics.
pub const TOMBSTONES_MAX: usize = 10_000;

/// The last positions of one or more deleted topics of the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastOffsets {
    /// No message has a higher position. Zero if there was none.
    pub(super) last_position: Position,
    /// The last position assigned before the last deletion. `None` if there was none, or its tombstone was dropped.
    pub(super) deleted_at: Option<Position>,
}

/// A deleted topic that has not been created again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tombstone {
    pub(super) name: TopicName,
    /// Includes earlier topics of the same name.
    pub(super) offsets: LastOffsets,
}

/// The deleted topics, numbered in the order of deletion.
#[derive(Debug)]
pub(super) struct Tombstones {
    pub(super) rows: RowSet<Tombstone>,
    row_ids: BTreeMap<TopicName, u64>,
    /// No message of a topic whose tombstone was dropped has a higher position.
    pub(super) pruned_up_to: Position,
}

impl Tombstones {
    pub(super) fn new(next: u64, pruned_up_to: Position) -> Self {
        Self { rows: RowSet::starting_at(next), row_ids: BTreeMap::new(), pruned_up_to }
    }

    /// The last positions of earlier topics of this name, if there were any. If unknown, an upper bound.
    pub(super) fn last_offsets(&self, name: &TopicName) -> LastOffsets {
        let tombstone = self.row_ids.get(name).and_then(|row_id| self.rows.get(*row_id));
        let pruned = LastOffsets { last_position: self.pruned_up_to, deleted_at: None };
        tombstone.map_or(pruned, |tombstone| tombstone.offsets)
    }

    /// Adds a tombstone, and drops the oldest one if there are too many.
    pub(super) fn add(&mut self, tombstone: Tombstone) {
        let name = tombstone.name.clone();
        self.row_ids.insert(name, self.rows.insert(tombstone));
        if self.rows.len() > TOMBSTONES_MAX
            && let Some(oldest) = self.rows.remove_first()
        {
            self.row_ids.remove(&oldest.name);
            self.pruned_up_to = self.pruned_up_to.max(oldest.offsets.last_position);
        }
    }

    /// Removes the tombstone of a topic that is created again. Returns the last positions of its predecessors, for the
    /// new topic to inherit.
    pub(super) fn take_last_offsets(&mut self, name: &TopicName) -> LastOffsets {
        let offsets = self.last_offsets(name);
        if let Some(row_id) = self.row_ids.remove(name) {
            self.rows.remove(row_id);
        }
        offsets
    }

    /// Adds a tombstone from the store. `false` if its name is taken, or its row id is invalid.
    pub(super) fn restore(&mut self, row_id: u64, tombstone: Tombstone) -> bool {
        let name_is_free = self.row_ids.insert(tombstone.name.clone(), row_id).is_none();
        self.rows.restore(row_id, tombstone) && name_is_free
    }
}
