//! Checkpoints move the retained messages from memory into the on-disk store.
//!
//! A checkpoint is one atomic write of the rows (key-value records) that changed since the last one. Applying continues
//! meanwhile: the state machine quickly freezes these rows and collects further changes separately.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;

use super::replica::{CheckpointError, Replica};
use crate::consensus::codec;
use crate::state::Machine;
use crate::state::rows::{self, RowChange};
use crate::storage::{Change, StoreError};

/// When to take a checkpoint: whichever limit is reached first.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointOptions {
    /// Bytes that the log has grown by since the last one, or that have been evicted from the store.
    pub bytes: u64,
    /// Rows of the state that have changed since the last one. A commit takes about 4 KiB of memory for each that
    /// isn't packed (measured on sled 0.34).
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
        machine.held_bytes() >= bytes_max || machine.changed_rows() >= rows_max
    }
}

/// Takes a checkpoint now, if anything has been applied since the last one. The replica remembers a failure.
pub(in crate::consensus) async fn take(replica: &Replica) -> Result<(), CheckpointError> {
    let written = write(replica).await;
    replica.disk_space().end_waiting();
    written.map_err(|error| replica.fail(error))
}

async fn write(replica: &Replica) -> Result<(), StoreError> {
    while !has_room(replica).await && replica.disk_space().wait().await {}
    let _lock = replica.lock_store().await;
    let taken = replica.write_state(|state| {
        let metadata = state.metadata();
        (metadata != replica.last_checkpoint()).then(|| (state.machine.begin_checkpoint(), metadata))
    });
    let Some((checkpoint, metadata)) = taken else { return Ok(()) };
    let checkpoint = Arc::new(checkpoint.expect("one at a time, within lock_store"));
    let started = Instant::now();
    loop {
        let value = codec::encode(&metadata).to_vec();
        let metadata_row = Change::Put { key: vec![rows::RESERVED_CONSENSUS], value };
        let (store, checkpoint) = (replica.store(), Arc::clone(&checkpoint));
        let commit = move || (store.commit(checkpoint.changes().map(change).chain([metadata_row])), store.has_failed());
        match tokio::task::spawn_blocking(commit).await.expect("a commit never panics") {
            // Something else has filled the disk just now.
            (Err(error), false) if error.is_disk_full() && replica.disk_space().wait().await => {}
            (committed, _) => break committed?,
        }
    }
    replica.write_state(|state| state.machine.end_checkpoint(&checkpoint));
    // Freeing millions of messages takes too long for a thread that serves requests.
    tokio::task::spawn_blocking(move || drop(checkpoint));
    debug!(
        entry = metadata.applied.map(|applied| applied.index),
        elapsed_ms = started.elapsed().as_millis(),
        "checkpoint"
    );
    replica.set_last_checkpoint(metadata);
    Ok(())
}

/// Whether the disk has room for a checkpoint now, and reserves what sled needs. After any error but a full disk it says yes:
/// the commit will fail if the store is broken.
pub(in crate::consensus) async fn has_room(replica: &Replica) -> bool {
    let (rows, bytes) = replica.read(|machine| (machine.changed_rows() as u64, machine.changed_bytes()));
    let store = replica.store();
    let check = move || {
        // sled fills segments of 512 KiB, writes a whole page for each row, and moves pages: measured, 1 KiB for a row.
        Ok::<_, StoreError>(store.reserve(2 * 1024 * 1024 + 1024 * rows)? && store.space()?.free >= bytes + bytes / 8)
    };
    tokio::task::spawn_blocking(check).await.expect("reserving never panics").unwrap_or(true)
}

/// `state` and `storage` don't know each other, so each has its own type of change.
fn change(row: RowChange) -> Change {
    match row {
        RowChange::Put { key, value } => Change::Put { key, value },
        RowChange::Delete { key } => Change::Delete { key },
        RowChange::DeleteRange { keys, keep_last } => Change::DeleteRange { keys, keep_last },
    }
}
