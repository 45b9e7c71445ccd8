//! Keeps the state within the limits that need a command: idempotency keys, tombstones, and the leader's [limits](super::limits).

use std::time::Duration;

use tokio::time::Instant;

use super::stream::LEADER_TIMEOUT;
use super::{Node, ticker};

const INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// Proposes what the state needs while this node is the leader, once its format may begin. Never completes.
    pub(super) async fn keep_house(self) {
        let (consensus, mut ticks) = (&self.inner.consensus, ticker(INTERVAL));
        loop {
            ticks.tick().await;
            self.apply_limits().await;
            let keys_max = self.inner.settings.keys_max;
            while consensus.is_leader()
                && let Some(command) = consensus.replica().read(|machine| machine.housekeeping(keys_max))
                && self.may_use_unasked(command.format()).await
                && self.write(&command, Instant::now() + LEADER_TIMEOUT).await.is_ok()
            {}
        }
    }
}
