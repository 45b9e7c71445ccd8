//! Spawns background and blocking tasks, with their types erased to keep the binary small.
//!
//! tokio instantiates its task code for each type of future or closure: about 10 kB for a closure, and twice that for a
//! future. Boxing avoids that, and costs little for a task that starts rarely or blocks anyway. The tasks of
//! connections and requests don't use this module.

mod latch;
mod supervisor;

use std::any::Any;

use tokio::task::JoinError;

pub(crate) use self::latch::Latch;
pub(crate) use self::supervisor::{Panic, Supervisor};

type Work = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Like [`tokio::task::spawn_blocking`], but boxes the closure. The work begins at once, and continues if the future is
/// dropped.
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
