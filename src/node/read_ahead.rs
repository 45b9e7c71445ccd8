//! Outbox rows that exist only in the webhook's read-ahead buffer, because their topics have evicted them.
//!
//! The next leader couldn't deliver them. So a planned leader change pauses the outbox, and first waits for the
//! webhook.

use std::future::pending;
use std::time::Duration;

use tokio::sync::MutexGuard;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use super::{Node, ticker};
use crate::domain::Position;

/// How often a leader that is about to step down checks whether the webhook has delivered its buffered outbox rows.
const FLUSH_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Tracks the published outbox rows that their topics may have evicted, so that only the webhook's buffer still has
/// them. The outbox locks this value while it publishes, so holding the lock pauses the outbox.
#[derive(Debug, Default)]
pub(crate) struct BufferedOutboxRows {
    /// An upper bound for the positions of the outbox rows that only the webhook's buffer still has.
    pub(crate) last: Position,
}

impl Node {
    /// Waits until the outbox may publish. On a stopping node it never completes: the rows are safe in their table.
    pub(crate) async fn wait_until_outbox_may_publish(&self) -> MutexGuard<'_, BufferedOutboxRows> {
        let rows = self.inner.buffered_outbox_rows.lock().await;
        if self.inner.drain.has_begun() {
            drop(rows);
            return pending().await;
        }
        rows
    }

    /// Waits until the webhook has delivered its buffered outbox rows, its receiver is down, or `time` has passed. The
    /// outbox pauses until the returned guard is dropped.
    pub(super) async fn flush_webhook_buffer(&self, time: Duration) -> Option<MutexGuard<'_, BufferedOutboxRows>> {
        let deadline = Instant::now() + time;
        let rows = timeout_at(deadline, self.inner.buffered_outbox_rows.lock()).await.ok()?;
        let is_pending = || self.inner.consensus.is_leader() && self.webhook_position() < rows.last;
        if is_pending() {
            info!("waiting for the webhook to deliver outbox rows that their topics no longer keep");
        }

        let mut checks = ticker(FLUSH_CHECK_INTERVAL);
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
