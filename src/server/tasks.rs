//! The tasks of a server, and the wait for their end.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use crate::task;

/// A shutdown step that takes longer is logged, since an operator may be waiting at a terminal.
const SLOW_STOP_LOG_AFTER: Duration = Duration::from_millis(500);

/// Timeout for the remaining tasks after consensus has stopped. The final checkpoint takes most of that time.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The tasks that a shutdown waits for, and the signal that ends them.
#[derive(Debug, Default)]
pub(super) struct Tasks {
    pub(super) tracker: TaskTracker,
    pub(super) stop: CancellationToken,
}

impl Tasks {
    /// Spawns work that is safe to cancel, and doesn't watch for the stop itself.
    pub(super) fn spawn_until_stop(&self, work: impl Future + Send + 'static) {
        task::spawn_until(&self.tracker, &self.stop, work);
    }

    /// Stops all tasks, and waits for them.
    pub(super) async fn finish(&self) {
        self.stop.cancel();
        self.tracker.close();
        if wait_for("the state to be saved", timeout(STOP_TIMEOUT, self.tracker.wait())).await.is_err() {
            warn!("shutdown timed out, exiting with tasks still running");
        }
    }
}

/// Waits for a step of the shutdown, and logs `what` it is if that takes a while.
pub(super) async fn wait_for<T>(what: &str, end: impl Future<Output = T>) -> T {
    let mut end = pin!(end);
    if let Ok(ended) = timeout(SLOW_STOP_LOG_AFTER, &mut end).await {
        return ended;
    }
    info!("stopping: waiting for {what}");
    end.await
}
