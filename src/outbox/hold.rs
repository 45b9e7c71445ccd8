//! For how long rows wait for the webhook.
//!
//! A row is safe in its table, so it waits there rather than evict a message that the webhook has yet to deliver. But all later
//! rows wait behind it, and pages for those.

use std::time::Duration;

use tokio::time::{Instant, timeout};

/// Rows wait no longer for a receiver that acknowledges nothing.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);

/// Nor for one that works, but is slower than the rows.
const HOLD_MAX: Duration = Duration::from_secs(30);

/// A quicker acknowledgement counts only in part: a receiver that takes 1,000 messages a second is worth a longer wait.
const QUICK: Duration = Duration::from_millis(100);
const QUICK_DIVISOR: u32 = 4;

/// The time that the receiver has left. Only waiting for it counts: an outage of the database doesn't.
#[derive(Debug)]
pub(super) struct Hold {
    left: Duration,
}

impl Hold {
    pub(super) fn new() -> Self {
        Self { left: HOLD_MAX }
    }

    /// Whether no row has waited since the outbox has last caught up.
    pub(super) fn is_unused(&self) -> bool {
        self.left == HOLD_MAX
    }

    /// If so, no row waits until the outbox and the webhook have both caught up.
    pub(super) fn is_spent(&self) -> bool {
        self.left.is_zero()
    }

    pub(super) async fn wait_for(&mut self, acknowledgement: impl Future) {
        let began = Instant::now();
        let is_acknowledged = timeout(self.left.min(STANDSTILL_MAX), acknowledgement).await.is_ok();
        let waited = began.elapsed();
        let counted = if waited < QUICK { waited / QUICK_DIVISOR } else { waited };
        self.left = if is_acknowledged { self.left.saturating_sub(counted) } else { Duration::ZERO };
    }

    /// The outbox has published all rows.
    pub(super) fn caught_up(&mut self, webhook_keeps_up: bool) {
        if !self.is_spent() || webhook_keeps_up {
            *self = Self::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_receiver_has_a_limited_time_and_gets_it_again_once_it_has_caught_up() {
        let mut hold = Hold::new();
        for _ in 0..4 {
            assert!(!hold.is_spent());
            hold.wait_for(advance(Duration::from_secs(8))).await;
            // An outage of the database.
            advance(Duration::from_secs(60)).await;
        }
        hold.caught_up(false);
        assert!(hold.is_spent());
        hold.caught_up(true);
        assert!(hold.is_unused());

        let began = Instant::now();
        while !hold.is_spent() {
            hold.wait_for(advance(Duration::from_millis(80))).await;
        }
        assert!((119..=120).contains(&began.elapsed().as_secs()));
        hold.caught_up(true);

        let began = Instant::now();
        hold.wait_for(std::future::pending::<()>()).await;
        assert_eq!((hold.is_spent(), began.elapsed()), (true, STANDSTILL_MAX));
    }
}
