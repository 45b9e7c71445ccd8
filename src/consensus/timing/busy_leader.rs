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

use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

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
            let calm =
                async { while timeout(BUSY_COOLDOWN, self.wait_until_majority_is_late(&replies)).await.is_ok() {} };
            let send_heartbeats = async {
                while self.inner.raft.trigger().heartbeat().await.is_ok() {
                    sleep(replies.heartbeat_interval()).await;
                }
            };
            tokio::select! {
                _ = self.leadership_changed(&leadership) => {}
                () = calm => {}
                () = send_heartbeats => {}
            }
        }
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
