//! Disk-full handling: the node stays a member, but takes no part in Raft until there is space again.
//!
//! The log keeps what it could not write and retries, so to openraft the disk is just slow. sled can't do that: after a
//! commit that fails halfway the node must restart, so space is reserved before each checkpoint. Left at that, this
//! node would be a leader that flushes nothing, or a voter that never responds. So it transfers leadership if it has
//! it, stops its heartbeats in case that failed, and starts no elections. openraft itself may be blocked: it flushes
//! each vote before it does anything else.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use super::Consensus;

/// How often a full disk is checked again.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Whether checkpoints wait for disk space.
#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    is_full: watch::Sender<bool>,
    /// Cancelled when the node stops.
    stopping: CancellationToken,
}

impl DiskSpace {
    /// Waits until `has_space` returns true, or until the node stops: then the checkpoint is attempted anyway.
    pub(super) async fn wait_until(&self, has_space: impl Fn() -> bool) {
        while !self.stopping.is_cancelled() && !has_space() {
            self.is_full.send_replace(true);
            let _ = self.stopping.run_until_cancelled(sleep(CHECK_INTERVAL)).await;
        }
        self.is_full.send_if_modified(std::mem::take);
    }
}

impl Consensus {
    /// Whether the log or a checkpoint can't be written for lack of disk space.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.inner.log.full().borrow().is_some() || *self.inner.replica.disk_space().is_full.borrow()
    }

    /// Keeps this node from being the leader while the disk is full, until `stop`.
    pub(super) async fn watch_disk_space(self, stop: CancellationToken) {
        let disk_space = self.inner.replica.disk_space();
        let (mut log, mut checkpoints) = (self.inner.log.full(), disk_space.is_full.subscribe());
        let mut was_full = false;
        loop {
            tokio::select! {
                Ok(()) = log.changed() => {}
                Ok(()) = checkpoints.changed() => {}
                () = stop.cancelled() => {
                    self.inner.log.fail_on_full_disk();
                    disk_space.stopping.cancel();
                    return;
                }
            }
            let is_full = self.is_disk_full();
            if is_full == was_full {
                continue;
            }
            was_full = is_full;
            let raft_config = self.inner.raft.runtime_config();
            raft_config.elect(!is_full);
            if is_full {
                let error = log.borrow_and_update().clone();
                let error = error.unwrap_or_else(|| "can't write a checkpoint".to_owned());
                error!(error, "disk full, suspending Raft participation until space is freed");
                self.transfer_leadership().await;
            } else {
                info!("disk space is free again");
            }
            raft_config.heartbeat(!is_full);
        }
    }
}
