//! Runs a part of a workload in the background.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::support::cluster::{DEADLINE, within};

/// A background task of a workload. Dropping it aborts the task.
#[derive(Debug)]
pub(super) struct Worker<T> {
    task: AbortOnDropHandle<T>,
    stop: CancellationToken,
}

impl<T: Send + 'static> Worker<T> {
    /// Spawns the future that `work` returns. Its argument is cancelled when the worker should stop.
    pub(super) fn start<F>(work: impl FnOnce(CancellationToken) -> F) -> Self
    where
        F: Future<Output = T> + Send + 'static,
    {
        let stop = CancellationToken::new();
        Self { task: AbortOnDropHandle::new(tokio::spawn(work(stop.clone()))), stop }
    }

    /// Asks the worker to finish its current operation and then return.
    pub(super) fn request_stop(&self) {
        self.stop.cancel();
    }

    pub(super) async fn stop(self, what: &str) -> T {
        self.stop_within(DEADLINE, what).await
    }

    pub(super) async fn stop_within(self, time: Duration, what: &str) -> T {
        self.request_stop();
        within(time, what, self.task).await.expect("no panic")
    }
}
