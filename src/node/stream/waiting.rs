//! The waiting phase of a stream, whose cursor is ahead of this node. Either this node lags behind, or the cursor is
//! [foreign](crate::node::cursors).

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::auth::wait_for_revocation;
use super::{Phase, Stream};
use crate::broker::frame::GapReason;

/// How long a stream waits for this node to reach its cursor before it asks the leader whether the cursor can be valid.
pub(super) const VALIDATE_CURSOR_AFTER: Duration = Duration::from_secs(2);

impl Stream {
    pub(super) fn begin_waiting_for_cursor(&mut self) {
        self.phase = Phase::Waiting { since: Instant::now() };
    }

    pub(super) async fn wait_until_cursor_applied(&mut self) {
        let Phase::Waiting { since } = self.phase else { return };
        let seen = self.position;
        let mut progress = self.node.inner.consensus.progress();
        let caught_up = async {
            // The wait can't fail, because the channel's sender lives as long as the node.
            let _ = progress.wait_for(|progress| progress.position >= seen).await;
        };

        tokio::select! {
            // The message that ends the wait may have jumped over the cursor.
            () = caught_up => if self.node.has_passed(seen) { self.catch_up(GapReason::Retention) } else { self.abandon_cursor() },
            () = sleep_until(since + VALIDATE_CURSOR_AFTER) => {
                if let Some(committed) = self.node.commit_progress_since(since).await && committed.position < seen {
                    self.abandon_cursor();
                } else {
                    self.begin_waiting_for_cursor();
                }
            }
            () = self.timer.as_mut() => self.keep_alive(),
            () = self.migration.wait_for_migration(&self.node.inner.migrations), if self.end_state.deadline().is_none() => {}
            () = wait_for_revocation(self.auth.as_deref()) => {}
        }
    }

    /// Continues without the client's cursor, which has turned out to be foreign.
    fn abandon_cursor(&mut self) {
        if self.is_latest() {
            return self.forget_cursor();
        }

        let from = self.subscription.resubscribe();
        self.start_with_foreign_cursor(self.cursor(), from);
    }
}
