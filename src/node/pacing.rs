//! Rate-limits the CPU time that each client uses for long operations, such as searches.

use tokio::task::yield_now;
use tokio::time::sleep;

use super::Node;

/// Each client's budget for long operations, per second and in a burst. One unit, such as examining one topic name,
/// takes at most about a microsecond.
pub(super) const WORK_UNITS_PER_SECOND: f64 = 1_000_000.0;

/// A hash that identifies the client who is charged for long work, or `None` for a client that is exempt from limits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CpuAccount(pub(crate) Option<u64>);

impl Node {
    /// Charges a client for `work_units` of about a microsecond each, in the middle of a long operation. Yields to
    /// other tasks, and waits if the client has exceeded its budget.
    pub(crate) async fn charge_cpu_time(&self, cpu_account: CpuAccount, work_units: usize) {
        match cpu_account.0.map(|client| self.inner.client_cpu_budgets.charge(client, work_units)) {
            Some(wait) if !wait.is_zero() => sleep(wait).await,
            Some(_) | None => yield_now().await,
        }
    }
}
