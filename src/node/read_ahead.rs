//! Outbox rows that exist only in the webhook's read-ahead buffer, because their topics have evicted them.
//!
//! The next leader couldn't deliver them. So a planned leader change pauses the outbox, and first waits for the webhook.

use std::future::pending;
use std::time::Duration;

use tokio::sync::MutexGuard;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use super::{Node, ticker};
use crate::domain::Position;

/// How often a flush checks the webhook's progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Tracks the rows that may exist only in the webhook's buffer. The outbox locks this value while it publishes, so
/// holding the lock pauses the outbox.
#[derive(Debug, Default)]
pub(crate) struct ReadAheadRows {
    /// An upper bound for the positions of the rows that exist only in the buffer.
    pub(crate) last: Position,
}

impl Node {
    /// Waits until the outbox may publish. On a stopping node it never completes: the rows are safe in their table.
    pub(crate) async fn outbox_permit(&self) -> MutexGuard<'_, ReadAheadRows> {
        let rows = self.inner.read_ahead_rows.lock().await;
        if self.inner.drain.has_begun() {
            drop(rows);
            return pending().await;
        }
        rows
    }

    /// Waits until the webhook has delivered its buffered outbox rows, its receiver is down, or `time` has passed. The
    /// outbox pauses until the returned guard is dropped.
    pub(super) async fn flush_read_ahead(&self, time: Duration) -> Option<MutexGuard<'_, ReadAheadRows>> {
        let deadline = Instant::now() + time;
        let rows = timeout_at(deadline, self.inner.read_ahead_rows.lock()).await.ok()?;
        let is_pending = || self.inner.consensus.is_leader() && self.webhook_position() < rows.last;
        if is_pending() {
            info!("waiting for the webhook to deliver outbox rows that their topics no longer keep");
        }

        let mut checks = ticker(CHECK_INTERVAL);
        while is_pending() {
            if self.webhook().status().is_down || Instant::now() >= deadline {
                warn!("no longer waiting for the webhook, whose receiver may miss outbox rows");
                break;
            }
            checks.tick().await;
        }
        Some(rows)
    }
}
