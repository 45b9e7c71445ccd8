//! Keeps a leader from losing its leadership while it or its followers are short of CPU.
//!
//! A leader's lease ends 320 ms, by default, after it sent the last request that a majority has answered. The leader
//! then rejects writes and falls silent, so that another node can take over. But Linux enforces a limit of a quarter of
//! a core by pausing a busy process for 75 ms at a time. A few such pauses on both nodes use up the lease, although
//! every node is alive.
//!
//! A busy node replies late, whereas a dead one never replies. While the majority replies late, the leader therefore
//! [slows its clock](super::runtime), but sends heartbeats as often as before. The followers' timeouts don't change, so
//! a dead leader is replaced as quickly as in an idle cluster.
//!
//! The slowdown ends if the lease expires nevertheless. It would otherwise also extend the silence that follows, in which
//! the leader can't notice that its majority is back.

use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::runtime;
use crate::consensus::Consensus;

/// The factor by which a leader extends its timeouts while heartbeat replies are late. With the default timing, its
/// lease then lasts almost two seconds.
const BUSY_TIMEOUT_FACTOR: u32 = 6;

/// How long the majority's heartbeat replies must be on time before the leader returns to its normal timeouts.
const BUSY_COOLDOWN: Duration = Duration::from_secs(10);

/// Detects late replies to heartbeats. Clones share the detection.
#[derive(Clone, Debug)]
pub(in crate::consensus) struct LateReplies {
    configured_heartbeat_interval: Duration,
    late_reply_seen: Arc<Notify>,
}

impl LateReplies {
    pub(in crate::consensus) fn new(heartbeat_interval: Duration) -> Self {
        Self { configured_heartbeat_interval: heartbeat_interval, late_reply_seen: Arc::default() }
    }

    /// Records how long the reply to a heartbeat took. The reply is late if the next heartbeat was already due.
    pub(in crate::consensus) fn record_reply(&self, elapsed: Duration) {
        if elapsed > self.heartbeat_interval() {
            self.late_reply_seen.notify_one();
        }
    }

    /// The real time between two heartbeats on this cluster's network.
    fn heartbeat_interval(&self) -> Duration {
        self.configured_heartbeat_interval * runtime::network_scale()
    }
}

impl Consensus {
    /// Extends Raft's timeouts, by slowing its clock, while this node leads a majority that answers heartbeats late.
    /// Never completes.
    pub(in crate::consensus) async fn tolerate_late_replies(self, replies: LateReplies) {
        loop {
            self.wait_until_majority_is_late(&replies).await;
            let leadership = self.leadership();
            if leadership.leader != Some(self.node()) {
                continue;
            }

            let _slowed = runtime::slow_down_for_load(BUSY_TIMEOUT_FACTOR);
            let no_longer_busy = wait_until_calm_or_lease_expired(
                self.inner.timing.election_max,
                || self.wait_until_majority_is_late(&replies),
                || self.has_lease(),
            );
            let send_heartbeats = async {
                while self.inner.raft.trigger().heartbeat().await.is_ok() {
                    sleep(replies.heartbeat_interval()).await;
                }
            };
            tokio::select! {
                _ = self.leadership_changed(&leadership) => {}
                () = no_longer_busy => {}
                () = send_heartbeats => {}
            }
        }
    }

    fn has_lease(&self) -> bool {
        let acknowledged = self.inner.raft.metrics().borrow_watched().last_quorum_acked;
        acknowledged.is_some_and(|sent| sent.into_inner().elapsed() < self.inner.timing.election_max)
    }

    /// Waits for a late reply at a time when no majority has replied in time. One slow follower among fast ones doesn't
    /// count.
    async fn wait_until_majority_is_late(&self, replies: &LateReplies) {
        loop {
            replies.late_reply_seen.notified().await;

            // If replies are prompt, the last acknowledged heartbeat is at most about one interval old.
            let acknowledged = self.inner.raft.metrics().borrow_watched().last_quorum_acked;
            let age = acknowledged.map(|sent| runtime::scale_timeout(sent.into_inner().elapsed()));
            if age.is_none_or(|age| age > replies.heartbeat_interval() * 3 / 2) {
                return;
            }
        }
    }
}

/// Waits until no reply has been late for [`BUSY_COOLDOWN`], or the lease has expired. The lease is checked only after
/// `check_interval` without a late reply, since such a reply may be about to renew it.
async fn wait_until_calm_or_lease_expired<F: Future<Output = ()>>(
    check_interval: Duration,
    next_late_reply: impl Fn() -> F,
    has_lease: impl Fn() -> bool,
) {
    let mut last_late_reply = Instant::now();
    loop {
        if timeout(check_interval, next_late_reply()).await.is_ok() {
            last_late_reply = Instant::now();
        } else if !has_lease() || last_late_reply.elapsed() >= BUSY_COOLDOWN {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn the_leader_clock_slowdown_ends_a_cooldown_after_the_last_late_reply_or_when_the_lease_expires() {
        for (late_until, lease_until, expected_end) in [(0, 60, 10), (20, 60, 30), (0, 2, 2), (5, 0, 6)] {
            let began = Instant::now();
            let seconds = || began.elapsed().as_secs();
            let next_late_reply = || async {
                if seconds() >= late_until {
                    pending::<()>().await;
                }
                sleep(SECOND / 2).await;
            };

            wait_until_calm_or_lease_expired(SECOND, next_late_reply, || seconds() < lease_until).await;
            assert_eq!(seconds(), expected_end);
        }
    }
}
