//! Warns when a cursor suggests that the data directory was rolled back.

use std::time::Duration;

use tracing::warn;

use crate::domain::Position;
use crate::log_throttle::LogThrottle;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A rate-limited warning that the data may have been rolled back, because a client's cursor is ahead of the cluster.
/// Any client can make up a cursor, so the node takes no other action.
#[derive(Debug)]
pub(super) struct RollbackWarning(LogThrottle);

impl Default for RollbackWarning {
    fn default() -> Self {
        Self(LogThrottle::new(WARNING_INTERVAL))
    }
}

impl RollbackWarning {
    /// Warns that a client has resumed from a position that the cluster hasn't reached, unless a warning was logged
    /// recently.
    pub(super) fn report(&self, position: Position) {
        if self.0.allow() {
            warn!(
                position = position.get(),
                "a client's cursor is ahead of the cluster. If the data was restored from a snapshot or a copy, ids are being \
                 reused and subscribers may skip messages: stop all nodes, and run `repl recover --force-new-cluster` on one"
            );
        }
    }
}
