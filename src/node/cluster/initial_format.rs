//! A new cluster starts at a recent data format, so that it has every guarantee from its first write.
//!
//! Every log begins in the first format, which all releases read. The nodes that create a cluster raise it before they serve,
//! unless one of them is too old. A marker in the data directory makes a node finish that after a crash.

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

/// If a founding node fails before it has reported its format, the others serve after this time and upgrade later.
const START_DELAY_MAX: Duration = Duration::from_secs(10);

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Whether the start of this node is still waiting for the format of a cluster that it has created.
#[derive(Debug)]
pub(in crate::node) struct Founding(watch::Sender<bool>);

impl Founding {
    pub(super) fn of(dir: &DataDir) -> Self {
        Self(watch::Sender::new(dir.is_founding()))
    }

    pub(in crate::node) fn is_under_way(&self) -> bool {
        *self.0.borrow()
    }

    /// Holds back a write that depends on the format until [`begin`] has returned.
    pub(in crate::node) async fn wait(&self, deadline: Instant) -> Result<(), WriteError> {
        let mut is_under_way = self.0.subscribe();
        let ended = timeout_at(deadline, is_under_way.wait_for(|is_under_way| !is_under_way)).await;
        ended.map(drop).map_err(|_| WriteError::NoLeader)
    }
}

/// Raises the format if the node is founding its cluster. Call it before the node serves.
pub(in crate::node) async fn begin(node: &Node) {
    let Inner { formats, tasks, .. } = &*node.inner;
    if formats.founding.is_under_way() {
        let _ = timeout(START_DELAY_MAX, tasks.spawn("initial format", raise(node.clone()))).await;
        formats.founding.0.send_replace(false);
    }
}

async fn raise(node: Node) {
    let Inner { formats, writer, .. } = &*node.inner;
    let format = FormatVersion::INITIAL;
    let mut attempts = ticker(RETRY_INTERVAL);
    while formats.current() < format && !formats.has_node_older_than(format) {
        attempts.tick().await;
        if formats.is_read_by_all(format) {
            let upgrade = Command::Upgrade(format);
            // The loop's condition shows whether the upgrade has succeeded.
            let _ = writer.submit(&upgrade, upgrade.encode(), Instant::now() + LEADER_TIMEOUT).await;
        }
    }

    if let Ok(Err(error)) = task::spawn_blocking(move || node.inner.dir.unmark_founding()).await {
        warn!(error = &error as &dyn std::error::Error, "can't note that the cluster is founded");
    }
}
