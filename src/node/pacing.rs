//! Charges long work, such as searches, to the clients that ask for it.

use tokio::task::yield_now;
use tokio::time::sleep;

use super::Node;

/// How many names or updates a client may look at per second, and in a burst. Each takes less than a microsecond, so no client
/// keeps a core busy.
pub(super) const WORK_PER_SECOND: f64 = 1_000_000.0;

/// A hash that identifies the client who is charged for long work, or `None` for a client that is exempt from limits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Payer(pub(crate) Option<u64>);

impl Node {
    /// Charges `work` to a client between two steps of a long operation. Yields to other tasks, and waits if the client
    /// has exceeded its budget.
    pub(crate) async fn pace(&self, payer: Payer, work: usize) {
        match payer.0.map(|client| self.inner.work_budgets.charge(client, work)) {
            Some(wait) if !wait.is_zero() => sleep(wait).await,
            Some(_) | None => yield_now().await,
        }
    }
}
