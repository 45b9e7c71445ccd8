//! Checkpoints move the retained messages from memory into the on-disk store (sled).
//!
//! A checkpoint is one atomic write of the rows (key-value records) that changed since the last one. Applying continues
//! meanwhile: the state machine quickly freezes these rows and collects further changes separately.

use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;

use super::codec;
use super::replica::{CheckpointError, Replica};
use crate::state::Machine;
use crate::state::rows::{self, RowChange};
use crate::storage::{Change, StoreError};

/// When to take a checkpoint: whichever limit is reached first.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointOptions {
    /// Bytes that the log has grown by since the last one.
    pub bytes: u64,
    /// Rows of the state that have changed since the last one. A commit takes about 4 KiB of memory for each (measured
    /// on sled 0.34), and holds up readers while it is applied.
    pub rows: usize,
    /// Time since the last one, if the log has grown.
    pub interval: Duration,
    /// Segments of the log that are always kept, so that a follower that was down for a while needs no snapshot.
    pub log_keep_segments: u64,
}

impl Default for CheckpointOptions {
    fn default() -> Self {
        Self { bytes: 16 * 1024 * 1024, rows: 20_000, interval: Duration::from_secs(60), log_keep_segments: 4 }
    }
}

/// A multiple of [`CheckpointOptions::bytes`] and [`CheckpointOptions::rows`]. If this much changes without a
/// checkpoint, the store can't keep up, and the apply loop takes one itself to bound memory.
const BACKLOG_MAX: u32 = 4;

impl CheckpointOptions {
    pub(super) fn has_backlog(&self, machine: &Machine) -> bool {
        let bytes_max = self.bytes.saturating_mul(BACKLOG_MAX.into());
        let rows_max = self.rows.saturating_mul(usize::try_from(BACKLOG_MAX).unwrap_or(usize::MAX));
        machine.changed_bytes() >= bytes_max || machine.changed_rows() >= rows_max
    }
}

/// Takes a checkpoint now, if anything has been applied since the last one. The replica remembers a failure.
pub(super) async fn take(replica: &Replica) -> Result<(), CheckpointError> {
    write(replica).await.map_err(|error| replica.fail(error))
}

async fn write(replica: &Replica) -> Result<(), StoreError> {
    // Wait only for a full disk. After any other error, go on: the commit will fail if the store is broken.
    let has_space = || replica.store().reserve(replica.read(written_bytes)).unwrap_or(true);
    replica.disk_space().wait_until(has_space).await;
    let _lock = replica.lock_store().await;
    let taken = replica.write_state(|state| {
        let metadata = state.metadata();
        (metadata != replica.last_checkpoint()).then(|| (state.machine.begin_checkpoint(), metadata))
    });
    let Some((checkpoint, metadata)) = taken else { return Ok(()) };
    let checkpoint = checkpoint.expect("one at a time, within lock_store");
    let started = Instant::now();
    let metadata_row = Change::Put { key: vec![rows::RESERVED_CONSENSUS], value: codec::encode(&metadata).to_vec() };
    let store = replica.store();
    let commit = move || store.commit(checkpoint.changes().map(change).chain([metadata_row])).map(|()| checkpoint);
    let checkpoint = tokio::task::spawn_blocking(commit).await.expect("a commit never panics")?;
    replica.write_state(|state| state.machine.end_checkpoint(&checkpoint));
    debug!(
        entry = metadata.applied.map(|applied| applied.index),
        elapsed_ms = started.elapsed().as_millis(),
        "checkpoint"
    );
    replica.set_last_checkpoint(metadata);
    Ok(())
}

/// Estimate of the bytes that sled writes for a checkpoint. Besides the rows it fills segments of 512 KiB and
/// writes its index of the file. It writes the whole page for each row, and moves pages to free segments: measured with
/// rows of 30 to 16,000 bytes, half of them deleted again, up to 4.1 bytes per message byte, and 1 KiB per row.
fn written_bytes(machine: &Machine) -> u64 {
    4 * 1024 * 1024 + 4 * machine.changed_bytes() + 1024 * machine.changed_rows() as u64
}

/// `state` and `storage` don't know each other, so each has its own type of change.
fn change(row: RowChange) -> Change {
    match row {
        RowChange::Put { key, value } => Change::Put { key, value },
        RowChange::Delete { key } => Change::Delete { key },
        RowChange::DeleteRange { keys, keep_last } => Change::DeleteRange { keys, keep_last },
    }
}
