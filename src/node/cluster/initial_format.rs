//! A new cluster starts at a recent data format, so that it has every guarantee from its first write.
//!
//! Every log begins in the first format, which all releases read. The nodes that create a cluster raise it before they
//! serve, unless one of them is too old. A marker in the data directory makes a node finish that after a crash.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::warn;

use crate::node::stream::LEADER_TIMEOUT;
use crate::node::write::WriteError;
use crate::node::{Inner, Node, ticker};
use crate::state::FormatVersion;
use crate::state::log::Command;
use crate::storage::DataDir;
use crate::task;

/// How long startup waits for a new cluster's initial data format. If a node fails before it has reported which formats
/// it reads, the others serve after this time and upgrade later.
const START_DELAY_MAX: Duration = Duration::from_secs(10);

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Tracks whether this node has created a new cluster, and is still waiting for it to reach its initial data format.
#[derive(Debug)]
pub(in crate::node) struct InitialFormatGate(watch::Sender<bool>);

impl InitialFormatGate {
    pub(super) fn of(dir: &DataDir) -> Self {
        Self(watch::Sender::new(dir.is_creating_cluster()))
    }

    pub(in crate::node) fn is_under_way(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until startup has finished setting a new cluster's initial data format. Writes that depend on the format
    /// call this first.
    pub(in crate::node) async fn wait(&self, deadline: Instant) -> Result<(), WriteError> {
        let mut is_under_way = self.0.subscribe();
        let ended = timeout_at(deadline, is_under_way.wait_for(|is_under_way| !is_under_way)).await;
        ended.map(drop).map_err(|_| WriteError::NoLeader)
    }
}

/// Upgrades a cluster that this node has just created to its initial data format. Call this before the node serves.
pub(in crate::node) async fn upgrade_new_cluster(node: &Node) {
    let Inner { formats, tasks, .. } = &*node.inner;
    if formats.initial_format_gate.is_under_way() {
        let _ = timeout(START_DELAY_MAX, tasks.spawn("initial format", upgrade_to_initial_format(node.clone()))).await;
        formats.initial_format_gate.0.send_replace(false);
    }
}

async fn upgrade_to_initial_format(node: Node) {
    let Inner { formats, writer, .. } = &*node.inner;
    let format = FormatVersion::INITIAL;
    let mut attempts = ticker(RETRY_INTERVAL);
    while formats.current() < format && !formats.has_node_older_than(format) {
        attempts.tick().await;
        if formats.is_readable_by_all_nodes(format) {
            let upgrade = Command::Upgrade(format);
            // The result is ignored, because the loop retries until the format has changed.
            let _ = writer.submit(&upgrade, upgrade.encode(), Instant::now() + LEADER_TIMEOUT).await;
        }
    }

    if let Ok(Err(error)) = task::spawn_blocking(move || node.inner.dir.unmark_creating_cluster()).await {
        warn!(error = &error as &dyn std::error::Error, "can't note that the cluster is founded");
    }
}
