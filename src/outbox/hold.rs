//! For how long rows wait for the webhook.
//!
//! A row is safe in its table, so it waits there rather than evict a message that the webhook has yet to deliver. But all later
//! rows wait behind it, and pages for those.

use std::time::Duration;

use tokio::time::Instant;

/// Rows wait no longer for a receiver that acknowledges nothing.
const STANDSTILL_MAX: Duration = Duration::from_secs(10);

/// Nor for one that works, but is slower than the rows.
const HOLD_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Hold {
    /// No row has waited since the outbox has last caught up.
    #[default]
    Ready,
    Holding {
        since: Instant,
    },
    /// The receiver has used up its time. No row waits until the outbox and the webhook have both caught up.
    Spent,
}

impl Hold {
    /// Begins or continues to hold. Returns until when a row waits for the next acknowledgement.
    pub(super) fn deadline(&mut self, now: Instant) -> Instant {
        let since = match *self {
            Self::Ready => now,
            Self::Holding { since } => since,
            Self::Spent => return now,
        };
        *self = Self::Holding { since };
        (now + STANDSTILL_MAX).min(since + HOLD_MAX)
    }

    /// The outbox has published all rows.
    pub(super) fn caught_up(&mut self, webhook_keeps_up: bool) {
        if *self != Self::Spent || webhook_keeps_up {
            *self = Self::Ready;
        }
    }
}

#[test]
fn a_receiver_has_a_limited_time_and_gets_it_again_once_it_has_caught_up() {
    let (mut hold, start) = (Hold::default(), Instant::now());
    let at = |seconds| start + Duration::from_secs(seconds);
    assert_eq!([0, 5, 25, 40].map(|seconds| hold.deadline(at(seconds))), [10, 15, 30, 30].map(at));
    hold = Hold::Spent;
    hold.caught_up(false);
    assert_eq!(hold.deadline(at(50)), at(50));
    hold.caught_up(true);
    assert_eq!(hold.deadline(at(60)), at(70));
}
