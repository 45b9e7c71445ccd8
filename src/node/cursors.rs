//! Which cursors belong to this cluster's history.
//!
//! A cursor is *foreign* if it has another epoch, or comes from messages that were lost when the nodes started from older
//! files. A lost cursor is ahead of the cluster at first, and lies among the skipped positions once there is a new message.

use tokio::time::Instant;

use super::{Node, WriteError};
use crate::domain::{Cursor, Position};

impl Node {
    /// Whether a cursor is known to be foreign. One that is ahead of this node may yet turn out to be.
    pub(crate) fn is_foreign(&self, cursor: Cursor) -> bool {
        cursor.epoch != self.epoch()
            || self.inner.consensus.replica().read(|machine| machine.is_lost_position(cursor.position))
    }

    /// Whether a cursor belongs to this cluster's history. Catches up with the leader if it is ahead of this node.
    pub(crate) async fn confirm_cursor(&self, cursor: Cursor, deadline: Instant) -> Result<bool, WriteError> {
        if cursor.epoch != self.epoch() {
            return Ok(false);
        }
        if cursor.position > self.cursor().position {
            self.read_barrier(deadline).await?;
        }

        // A gap names the next position as the first available one if no message is left.
        Ok(self.has_passed(cursor.position) || cursor.position == self.cursor().position.next())
    }

    /// Whether this node has reached a position, and didn't skip it.
    pub(super) fn has_passed(&self, position: Position) -> bool {
        position <= self.cursor().position && !self.is_foreign(Cursor { epoch: self.epoch(), position })
    }
}
