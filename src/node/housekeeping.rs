//! Keeps the state within the limits that need a command: idempotency keys, and tombstones.

use std::time::Duration;

use tokio::time::Instant;

use super::stream::LEADER_TIMEOUT;
use super::{Node, ticker};
use crate::state::FormatVersion;

const INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// Proposes what the state needs while this node is the leader, once all nodes can read it. Never completes.
    pub(super) async fn keep_house(self) {
        let (consensus, mut ticks) = (&self.inner.consensus, ticker(INTERVAL));
        loop {
            ticks.tick().await;
            let keys_max = self.inner.settings.keys_max;
            while consensus.is_leader()
                && let Some(command) = consensus.replica().read(|machine| machine.housekeeping(keys_max))
                && !self.has_node_older_than(FormatVersion::ADDED)
                && self.write(&command, Instant::now() + LEADER_TIMEOUT).await.is_ok()
            {}
        }
    }
}
