//! Starts tasks behind one type.
//!
//! tokio compiles its whole task machinery anew for each type of future or closure: some 10 kB of code, twice for a future. A
//! task that starts rarely, or blocks anyway, doesn't notice a box. Those of connections and requests don't use this.

use std::any::Any;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

type Work = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Spawns background work.
pub(crate) fn spawn(tasks: &TaskTracker, work: impl Future + Send + 'static) {
    tasks.spawn(boxed(work));
}

/// Spawns background work that is safe to cancel, and doesn't watch for the stop itself.
pub(crate) fn spawn_until(tasks: &TaskTracker, stop: &CancellationToken, work: impl Future + Send + 'static) {
    tasks.spawn(stop.clone().run_until_cancelled_owned(boxed(work)));
}

/// [`tokio::task::spawn_blocking`]. The work begins at once, and goes on if the future is dropped.
pub(crate) fn spawn_blocking<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    work: F,
) -> impl Future<Output = Result<T, JoinError>> + use<T, F> {
    let task = tokio::task::spawn_blocking::<Work, _>(Box::new(|| Box::new(work())));
    async { Ok(*task.await?.downcast().expect("it is what the work returned")) }
}

/// Drops a value on a thread that may block.
pub(crate) fn drop_blocking(value: impl Send + 'static) {
    drop(spawn_blocking(|| drop(value)));
}

fn boxed(work: impl Future + Send + 'static) -> BoxFuture<'static, ()> {
    Box::pin(work.map(drop))
}
