//! Keeps a leader in office while it or its followers are short of CPU.
//!
//! openraft ignores a heartbeat's reply that takes longer than the heartbeat interval, 60 ms by default. A leader that gets no
//! timely replies from a majority falls silent, so that another node can take over. But Linux enforces a limit of a quarter of a
//! core by pausing a busy process for 75 ms at a time. Replies are then late, although every node is alive.
//!
//! A late reply tells a busy node from a dead one. While the majority replies late, the leader therefore
//! [slows its clock](super::runtime), but sends heartbeats as often as before. The followers' timeouts don't change, so a dead
//! leader is replaced as quickly as in an idle cluster.

use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::runtime;
use crate::consensus::Consensus;

/// How much longer a busy leader waits for replies. With the default timing, a reply may take 360 ms, which is just below the
/// time after which a follower starts an election.
const BUSY_SCALE: u32 = 6;

/// How long after the majority was last late the leader returns to the usual timing.
const CALM_AFTER: Duration = Duration::from_secs(10);

/// Detects late replies to heartbeats. Clones share the detection.
#[derive(Clone, Debug)]
pub(in crate::consensus) struct LateReplies {
    configured_interval: Duration,
    detected: Arc<Notify>,
}

impl LateReplies {
    pub(in crate::consensus) fn new(heartbeat_interval: Duration) -> Self {
        Self { configured_interval: heartbeat_interval, detected: Arc::default() }
    }

    /// Waits for the reply to a heartbeat that was just sent. The wait has a task of its own, since openraft drops this future
    /// when the reply is late. Returns `None` if the runtime shuts down.
    pub(in crate::consensus) async fn observe<T: Send + 'static, E: Send + 'static>(
        &self,
        reply: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Option<Result<T, E>> {
        let due = Instant::now() + self.heartbeat_interval();
        let detected = Arc::clone(&self.detected);
        let task = tokio::spawn(async move {
            let reply = reply.await;
            if reply.is_ok() && Instant::now() > due {
                detected.notify_one();
            }
            reply
        });
        task.await.ok()
    }

    /// The real time between two heartbeats on this cluster's network.
    fn heartbeat_interval(&self) -> Duration {
        self.configured_interval * runtime::network_scale()
    }
}

impl Consensus {
    /// Slows this node's clock for as long as it leads a majority that replies late. Never completes.
    pub(in crate::consensus) async fn tolerate_late_replies(self, replies: LateReplies) {
        loop {
            self.majority_replies_late(&replies).await;
            let leadership = self.leadership();
            if leadership.leader != Some(self.node()) {
                continue;
            }

            let _slowed = runtime::slow_down_for_load(BUSY_SCALE);
            let calm = async { while timeout(CALM_AFTER, self.majority_replies_late(&replies)).await.is_ok() {} };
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

    /// Waits for a late reply at a time when no majority has replied in time. One slow follower among fast ones doesn't count.
    async fn majority_replies_late(&self, replies: &LateReplies) {
        loop {
            replies.detected.notified().await;

            // If replies are prompt, the last acknowledged heartbeat is at most about one interval old.
            let acknowledged = self.inner.raft.metrics().borrow_watched().last_quorum_acked;
            let age = acknowledged.map(|sent| runtime::scale_timeout(sent.into_inner().elapsed()));
            if age.is_none_or(|age| age > replies.heartbeat_interval() * 3 / 2) {
                return;
            }
        }
    }
}
