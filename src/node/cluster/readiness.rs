//! Answers requests for the [readiness](crate::control::readiness) of this node.

use std::time::Duration;

use tokio::time::timeout;

use crate::control::readiness::ProbeFailure;
use crate::node::Node;

/// How long a request waits while a snapshot is loaded. That is enough for a small snapshot, and less than a probe's
/// usual timeout.
const SNAPSHOT_LOAD_WAIT_MAX: Duration = Duration::from_millis(500);

impl Node {
    /// Whether this node is loading a snapshot. Meanwhile, any read of the state machine blocks its thread.
    pub(crate) fn is_loading(&self) -> bool {
        self.inner.consensus.replica().is_loading()
    }

    /// Waits a moment if this node [is loading](Self::is_loading). Returns `false` if it is still loading afterwards.
    pub(crate) async fn wait_briefly_for_snapshot_load(&self) -> bool {
        let loaded = async { self.inner.consensus.progress().wait_for(|_| !self.is_loading()).await.is_ok() };
        !self.is_loading() || Box::pin(timeout(SNAPSHOT_LOAD_WAIT_MAX, loaded)).await == Ok(true)
    }

    /// Answers a readiness probe. It succeeds if this node serves, and a rolling restart may go on
    /// to stop the next node.
    pub(crate) fn probe(&self) -> Result<(), ProbeFailure> {
        let cluster = self.inner.observer.state();
        self.inner.rolling_restart.lock().probe(&cluster)
    }
}
