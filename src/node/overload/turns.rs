//! Lets deliveries overtake the work that a new client causes outside of any CPU budget.
//!
//! A node must parse every request for a stream, reject those that it can't serve, and continue those whose sessions were
//! checked. Each step is cheap, but thousands of them in the run queue would keep a small node from delivering for seconds.
//! These steps therefore wait here for their *turn*, and enter the run queue in small batches. They still get all CPU time
//! that is left over. The rounds of streams of the latest values take turns too, in a queue of their own.

use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::timeout;

/// The number of turns in a batch. Smaller batches slow down the clients that join beside a busy topic. A turn takes
/// two polls, so a much larger batch would fill the 61 polls after which tokio resumes the tasks that have yielded.
const BATCH_SIZE: usize = 24;

/// The longest wait for a turn. A rejection takes two turns and [`STREAM_WAIT_MAX`](super::STREAM_WAIT_MAX), and is
/// useless after the 10 s at which our clients give up.
const TURN_WAIT_MAX: Duration = Duration::from_secs(2);

/// A FIFO queue of low-priority tasks.
#[derive(Debug)]
pub(super) struct Turns {
    batch: Semaphore,
}

impl Turns {
    pub(super) fn new() -> Self {
        Self { batch: Semaphore::new(BATCH_SIZE) }
    }

    /// Waits for a turn, but no longer than [`TURN_WAIT_MAX`].
    pub(super) async fn wait(&self) {
        let _ = timeout(TURN_WAIT_MAX, self.wait_without_limit()).await;
    }

    /// Waits until the earlier callers have had their turns, and other tasks have had a chance to run.
    pub(super) async fn wait_without_limit(&self) {
        let _permit = self.batch.acquire().await.expect("the semaphore is never closed");
        yield_now().await;
    }
}
