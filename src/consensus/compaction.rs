//! Log compaction: checkpoints the state machine to disk when due, then purges the log.

use thiserror::Error;
use tokio::time::{Duration, Instant, MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::checkpoint::{self, CheckpointOptions};
use super::replica::{CheckpointError, Replica};
use super::snapshot::SnapshotExports;
use super::types::Raft;
use crate::state::Machine;
use crate::storage::Log;

/// No more checkpoints can be taken: this node must stop.
#[derive(Debug, Error)]
pub enum CompactionError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("consensus has stopped")]
    Stopped,
}

/// How often the sizes are checked. At 100 MB/s a checkpoint is late by 20 MB.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Triggers Raft's snapshots, which are checkpoints, when they are due, and then the purge of the log. After `stop`, takes a
/// last checkpoint, so that the next start is fast.
pub(super) async fn run(
    raft: &Raft,
    log: &Log,
    replica: &Replica,
    exports: &SnapshotExports,
    options: CheckpointOptions,
    stop: CancellationToken,
) -> Result<(), CompactionError> {
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = Instant::now();
    let mut logged = log.metrics().bytes;
    loop {
        tokio::select! {
            _ = checks.tick() => {}
            () = stop.cancelled() => {
                checkpoint::take(replica).await?;
                return Ok(());
            }
        }
        let grown = log.metrics().bytes - logged;
        let changed_records = replica.read(Machine::changed_rows);
        let due = grown >= options.bytes
            || changed_records >= options.rows
            || (grown > 0 && last.elapsed() >= options.interval);
        let checkpointed = replica.last_checkpoint().applied;
        if due && replica.read_state(|state| state.applied) > checkpointed {
            (last, logged) = (Instant::now(), logged + grown);
            raft.trigger().snapshot().await.map_err(|_| CompactionError::Stopped)?;
            let newer = raft.wait(None).metrics(|metrics| metrics.snapshot > checkpointed, "a newer snapshot").await;
            newer.map_err(|_| CompactionError::Stopped)?;
            if let Some(upto) = purgeable(log, replica, options) {
                exports.delete_before(upto);
                info!(entry = upto, "purging the log");
                raft.trigger().purge_log(upto).await.map_err(|_| CompactionError::Stopped)?;
            }
        }
    }
}

/// Last entry that the log no longer needs: the store has it, and it is older than the segments kept for followers.
fn purgeable(log: &Log, replica: &Replica, options: CheckpointOptions) -> Option<u64> {
    let upto = log.last_before(options.log_keep_segments)?.get();
    Some(upto.min(replica.last_checkpoint().applied?.index))
}
