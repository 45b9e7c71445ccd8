//! Waits for the steps of a shutdown.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use tracing::{info, warn};

use crate::task::Supervisor;

/// A shutdown step that takes longer than this is logged, since an operator may be waiting at a terminal.
const SLOW_STOP_LOG_AFTER: Duration = Duration::from_millis(500);

/// Timeout for the remaining tasks after consensus has stopped. The final checkpoint takes most of that time.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Stops all tasks, and waits for them.
pub(super) async fn stop_tasks(tasks: &Supervisor) {
    tasks.stop.cancel();
    tasks.tracker.close();
    if wait_for("the state to be saved", timeout(STOP_TIMEOUT, tasks.tracker.wait())).await.is_err() {
        warn!("shutdown timed out, exiting with tasks still running");
    }
}

/// Waits for a step of the shutdown. If the step is slow, logs its `description`.
pub(super) async fn wait_for<T>(description: &str, step: impl Future<Output = T>) -> T {
    let mut step = pin!(step);
    if let Ok(output) = timeout(SLOW_STOP_LOG_AFTER, &mut step).await {
        return output;
    }

    info!("stopping: waiting for {description}");
    step.await
}
