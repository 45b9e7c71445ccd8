//! Starts, names and stops the background tasks of a node, and handles their panics.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::error;

use crate::backoff::Backoff;

const RESTART_BACKOFF: Backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(60) };

/// A restarted task has recovered once it has run this long. Until then, its panic is reported and its backoff grows.
const RECOVERED_AFTER: Duration = RESTART_BACKOFF.max.saturating_mul(5);

/// Owns the background tasks of a node. A panic stops the node, unless the task is [restartable](Self::restartable): a node that
/// kept serving without one of its tasks would break its guarantees silently. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Supervisor {
    /// The tasks that a shutdown waits for.
    pub(crate) tracker: TaskTracker,
    /// Stops the node and its tasks.
    pub(crate) stop: CancellationToken,
    fatal_panic: Arc<OnceLock<Panic>>,
    last_restart: Arc<Mutex<Option<(Instant, Panic)>>>,
}

#[derive(Clone, Debug, Error)]
#[error("the task \"{task}\" panicked: {message}")]
pub struct Panic {
    pub(crate) task: &'static str,
    pub(crate) message: String,
}

impl Supervisor {
    /// Spawns a task that is cancelled when the node stops.
    pub(crate) fn spawn(&self, name: &'static str, work: impl Future + Send + 'static) -> JoinHandle<()> {
        self.spawn_graceful(name, self.stop.clone().run_until_cancelled_owned(work.map(drop).boxed()))
    }

    /// Spawns a task that watches [`Self::stop`] itself, so that it can finish its work.
    pub(crate) fn spawn_graceful(&self, name: &'static str, work: impl Future + Send + 'static) -> JoinHandle<()> {
        self.tracker.spawn(self.essential(name, work.map(drop).boxed()))
    }

    /// Spawns a [restartable](Self::restartable) task that is cancelled when the node stops.
    pub(crate) fn spawn_restartable<S: Send + 'static>(
        &self,
        name: &'static str,
        state: S,
        run: impl Fn(&mut S) -> BoxFuture<'_, ()> + Send + 'static,
    ) {
        self.spawn(name, self.restartable(name, state, run));
    }

    /// Wraps work so that its panic stops the node.
    pub(crate) fn essential(&self, name: &'static str, work: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let Self { stop, fatal_panic, .. } = self.clone();
        Box::pin(async move {
            if let Err(panic) = catch_panic(name, work).await {
                error!(error = %panic, "a background task failed, stopping");
                fatal_panic.get_or_init(|| panic);
                stop.cancel();
            }
        })
    }

    /// Wraps work so that it runs again after a panic, with backoff. This is for tasks that process external data: if a
    /// bad row or file stopped the node, it would also stop each node that takes over. `state` is kept across restarts.
    pub(crate) fn restartable<S: Send + 'static>(
        &self,
        name: &'static str,
        mut state: S,
        run: impl Fn(&mut S) -> BoxFuture<'_, ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        let last_restart = Arc::clone(&self.last_restart);
        Box::pin(async move {
            let mut failures = 0;
            loop {
                let started = Instant::now();
                let work = run(&mut state);
                let Err(panic) = catch_panic(name, work).await else { return };
                if started.elapsed() >= RECOVERED_AFTER {
                    failures = 0;
                }

                error!(error = %panic, "a background task failed, restarting it");
                *last_restart.lock() = Some((Instant::now(), panic));
                sleep(RESTART_BACKOFF.delay(failures)).await;
                failures += 1;
            }
        })
    }

    /// The panic that has stopped the node, if any.
    pub(crate) fn fatal_panic(&self) -> Option<&Panic> {
        self.fatal_panic.get()
    }

    /// The latest panic of a restartable task, unless that task has recovered.
    pub(crate) fn recent_restart(&self) -> Option<Panic> {
        let (restarted_at, panic) = self.last_restart.lock().clone()?;
        if restarted_at.elapsed() < RECOVERED_AFTER { Some(panic) } else { None }
    }
}

async fn catch_panic(task: &'static str, work: BoxFuture<'_, ()>) -> Result<(), Panic> {
    AssertUnwindSafe(work).catch_unwind().await.map_err(|payload| Panic { task, message: panic_message(&*payload) })
}

fn panic_message(payload: &dyn Any) -> String {
    let literal = payload.downcast_ref::<&str>().map(ToString::to_string);
    literal.or_else(|| payload.downcast_ref().cloned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::advance;

    use super::*;

    #[tokio::test]
    async fn a_panic_stops_all_tasks_and_names_the_task_that_panicked() {
        let tasks = Supervisor::default();
        let other = tasks.spawn("idle", pending::<()>());
        tasks.spawn("finite", async {}).await.unwrap();
        assert!(!tasks.stop.is_cancelled());
        tasks.spawn("capacity", async { panic!("a bug") }).await.unwrap();
        assert!(tasks.stop.is_cancelled());
        other.await.unwrap();
        assert_eq!(tasks.fatal_panic().unwrap().to_string(), "the task \"capacity\" panicked: a bug");
    }

    #[tokio::test(start_paused = true)]
    async fn a_restartable_task_backs_off_and_is_reported_until_it_has_recovered() {
        let tasks = Supervisor::default();
        let started = Instant::now();
        let outbox = tasks.restartable("outbox", 0, |row| {
            Box::pin(async move {
                *row += 1;
                assert!(*row > 3, "bad row {row}");
            })
        });
        outbox.await;
        assert_eq!(started.elapsed().as_secs(), 1 + 2 + 4);
        assert!(!tasks.stop.is_cancelled());
        assert_eq!(tasks.recent_restart().unwrap().to_string(), "the task \"outbox\" panicked: bad row 3");
        advance(RECOVERED_AFTER).await;
        assert!(tasks.recent_restart().is_none());
    }
}
