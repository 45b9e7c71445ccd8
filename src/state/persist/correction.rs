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
        let newest = self.position;
        let dropped = &mut self.tombstones.dropped;
        dropped.up_to = dropped.up_to.min(newest);

        // Without a tombstone, the time of a deletion is unknown, so only a position in the future is certainly wrong. Its
        // replacement doesn't depend on when the node took its checkpoint, so nodes usually get the same.
        let dropped_up_to = self.tombstones.dropped_deletions_up_to.unwrap_or(newest).max(dropped.up_to);
        for (_, last_position) in Arc::make_mut(&mut dropped.summaries) {
            if *last_position > newest {
                *last_position = dropped_up_to;
            }
        }

        let correction = |DeletedTopicPositions { last_position, deletion_position }| match deletion_position {
            Some(deleted_at) => (last_position > deleted_at).then_some(deleted_at),
            None => (last_position > newest).then_some(dropped_up_to),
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
    }
}
