//! Corrects stored positions that can't be right.
//!
//! 0.9.0, if it was compiled with Rust 1.100, stored a memory address as the last position of a deleted topic. From the
//! tombstone, that value passed to later topics of the same name, and to the summaries of dropped tombstones. It lies
//! after every cursor, so each reader who resumed got a gap.
//!
//! The true position is lost, but it wasn't after the deletion. With that bound, only readers from before the deletion
//! get a gap. This doesn't count as damage, since all nodes of a cluster would then give up their stores at once.

use std::sync::Arc;

use crate::state::Machine;
use crate::state::topics::tombstones::DeletedTopicPositions;

impl Machine {
    /// Lowers each last position of a deleted topic to the position of its deletion. The next checkpoint stores that.
    pub(super) fn correct_deleted_topic_positions(&mut self) {
        // The bound for the topics whose tombstones were dropped.
        let dropped_up_to = self.tombstones.dropped_deletions_up_to.unwrap_or(self.position);
        let correction = |positions: DeletedTopicPositions| {
            let bound = positions.deletion_position.unwrap_or(dropped_up_to);
            (positions.last_position > bound).then_some(bound)
        };

        let tombstones = self.tombstones.rows.iter();
        let wrong: Vec<_> = tombstones.filter_map(|(id, row)| Some((id, correction(row.positions)?))).collect();
        for (row_id, bound) in wrong {
            self.tombstones.rows.update(row_id, |tombstone| tombstone.positions.last_position = bound);
        }

        let topics = self.topics.all();
        let wrong: Vec<_> =
            topics.filter_map(|topic| Some((topic.id, correction(topic.predecessor_positions())?))).collect();
        for (id, bound) in wrong {
            self.topics.change(id, |topic| topic.predecessor_position = bound);
        }

        let dropped = &mut self.tombstones.dropped;
        dropped.up_to = dropped.up_to.min(dropped_up_to);
        for (_, last_position) in Arc::make_mut(&mut dropped.summaries) {
            *last_position = dropped_up_to.min(*last_position);
        }
    }
}
