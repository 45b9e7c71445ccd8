//! A queue from the thread that reads the input to the task that publishes it, bounded in items and in bytes.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The queue holds up to two full batches, both in items and in bytes.
const ITEMS_MAX: usize = 2_000;
const BYTES_MAX: u32 = 8 * 1024 * 1024;

pub(super) struct Sender<T> {
    items: mpsc::Sender<(T, OwnedSemaphorePermit)>,
    free_bytes: Arc<Semaphore>,
    runtime: Handle,
}

pub(super) struct Receiver<T>(mpsc::Receiver<(T, OwnedSemaphorePermit)>);

/// Creates the queue. Must be called within a tokio runtime.
pub(super) fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (items, receiver) = mpsc::channel(ITEMS_MAX);
    let free_bytes = Arc::new(Semaphore::new(BYTES_MAX as usize));
    (Sender { items, free_bytes, runtime: Handle::current() }, Receiver(receiver))
}

impl<T> Sender<T> {
    /// Blocks until there is room for an item of this size. Returns false if the receiver is gone.
    pub(super) fn send(&self, bytes: usize, item: T) -> bool {
        let bytes = u32::try_from(bytes).unwrap_or(BYTES_MAX).min(BYTES_MAX);
        let permit = self.runtime.block_on(Arc::clone(&self.free_bytes).acquire_many_owned(bytes));
        permit.is_ok_and(|permit| self.items.blocking_send((item, permit)).is_ok())
    }
}

impl<T> Receiver<T> {
    /// Waits for an item. Returns `None` at the end of the input.
    pub(super) async fn recv(&mut self) -> Option<T> {
        self.0.recv().await.map(|(item, _)| item)
    }

    pub(super) fn try_recv(&mut self) -> Option<T> {
        self.0.try_recv().ok().map(|(item, _)| item)
    }

    /// Waits for an item, and takes up to `limit` that are available. Returns `None` at the end of the input.
    pub(super) async fn recv_many(&mut self, limit: usize) -> Option<Vec<T>> {
        let mut items = Vec::new();
        if self.0.recv_many(&mut items, limit).await == 0 {
            return None;
        }
        Some(items.into_iter().map(|(item, _)| item).collect())
    }
}
