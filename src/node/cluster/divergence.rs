//! Stops a node whose history the leader has contradicted, and keeps it from starting again with the same data.

use tracing::{error, warn};

use crate::node::Node;
use crate::task;

impl Node {
    pub(in crate::node) async fn stop_if_diverged(self) {
        self.inner.consensus.wait_until_diverged().await;
        error!("the leader contradicts this node's history, stopping");

        // A marker file prevents a restart. Without it, the node would serve its conflicting history until it hears
        // from a leader, and might be elected itself.
        let node = self.clone();
        let marked = task::spawn_blocking(move || node.inner.dir.mark_diverged()).await.expect("marking never panics");
        if let Err(error) = marked {
            warn!(error = &error as &dyn std::error::Error, "can't note that this node's history has diverged");
        }
        self.inner.tasks.stop.cancel();
    }
}
