//! Checkpoints move the retained messages from memory into the on-disk store.
//!
//! A checkpoint is one atomic write of the rows (key-value records) that changed since the last one. Applying continues
//! meanwhile: the state machine quickly freezes these rows and collects further changes separately.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{debug, info};

use super::replica::{CheckpointError, Replica, StoreMetadata};
use crate::consensus::codec;
use crate::state::rows::{self, RowChange};
use crate::state::{Checkpoint, Machine};
use crate::storage::Change;
use crate::task;

/// When to take a checkpoint: whichever limit is reached first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckpointOptions {
    /// A checkpoint is due once this many bytes were appended to the Raft log, or evicted from the store, since the
    /// last one.
    pub(crate) bytes: u64,
    /// A checkpoint is due once this many rows have changed since the last one.
    pub(crate) rows: usize,
    /// A checkpoint is due this long after the last one, if entries were applied in the meantime.
    pub(crate) interval: Duration,
    /// Segments of the log that are always kept, so that a follower that was down for a while needs no snapshot.
    pub(crate) log_keep_segments: u64,
}

impl Default for CheckpointOptions {
    fn default() -> Self {
        Self { bytes: 16 * 1024 * 1024, rows: 20_000, interval: Duration::from_secs(60), log_keep_segments: 4 }
    }
}

/// A multiple of [`CheckpointOptions::bytes`] and [`CheckpointOptions::rows`]. If this much changes without a
/// checkpoint, the store can't keep up, and the apply loop begins one itself to bound memory.
const BACKLOG_LIMIT_FACTOR: u32 = 4;

/// The most damaged rows that one checkpoint rewrites. Encoding this many blocks the apply loop for about 10 ms.
const REPAIRED_ROWS_MAX: usize = 16 * 1024;

impl CheckpointOptions {
    pub(super) fn has_backlog(&self, machine: &Machine) -> bool {
        let bytes_max = self.bytes.saturating_mul(BACKLOG_LIMIT_FACTOR.into());
        let rows_max = self.rows.saturating_mul(usize::try_from(BACKLOG_LIMIT_FACTOR).unwrap_or(usize::MAX));
        machine.unstored_message_memory_bytes() >= bytes_max || machine.changed_rows() >= rows_max
    }
}

/// Takes a checkpoint now if anything was applied since the last checkpoint, or if metadata rows of the store are
/// damaged. A failure is also recorded in the replica.
pub(in crate::consensus) async fn take(replica: &Replica) -> Result<(), CheckpointError> {
    let (_, task) = spawn(replica);
    match task.await {
        // The runtime is shutting down, and will drop the calling task too.
        Err(error) if error.is_cancelled() => std::future::pending().await,
        joined => joined.expect("a checkpoint never panics"),
    }
}

/// Starts a checkpoint, and returns as soon as it has captured the state machine's changes. They are written in the
/// background.
pub(super) async fn begin(replica: &Replica) -> Result<(), CheckpointError> {
    let (has_begun, _) = spawn(replica);
    let _ = has_begun.await;
    replica.failure().map_or(Ok(()), Err)
}

/// Runs a checkpoint in its own task, because a checkpoint must not be cancelled. The returned channel closes once the
/// checkpoint has begun.
fn spawn(replica: &Replica) -> (oneshot::Receiver<()>, JoinHandle<Result<(), CheckpointError>>) {
    let replica = replica.clone();
    let (begun_sender, has_begun) = oneshot::channel();
    let task = tokio::spawn(async move {
        while !has_room(&replica).await && replica.disk_space().wait().await {}
        let written = write(&replica, begun_sender).await;
        replica.disk_space().clear_disk_full();
        written
    });
    (has_begun, task)
}

async fn write(replica: &Replica, begun_sender: oneshot::Sender<()>) -> Result<(), CheckpointError> {
    let _lock = replica.lock_store().await;
    if let Some(failure) = replica.failure() {
        return Err(failure);
    }

    // Get the store before reading the state, so that an old state is never written to a new store. During shutdown, a
    // snapshot installation may still be running without the lock, and can replace both at any time.
    let store = replica.store();
    let damaged = store.damaged_metadata_rows(REPAIRED_ROWS_MAX);
    let damage = if damaged.is_empty() { None } else { store.damage() };

    let taken = replica.write_state(|state| {
        let metadata = state.metadata();
        // Installing a snapshot takes the topics out of the state. If it has failed, or is still running during
        // shutdown, the state is incomplete and must not be saved.
        if !state.has_topics {
            return None;
        }
        if damaged.is_empty() && metadata == replica.last_checkpoint() {
            return None;
        }

        for key in &damaged {
            state.machine.mark_row_changed(key);
        }
        Some((state.machine.changed_rows(), state.machine.begin_checkpoint(), metadata))
    });
    drop(begun_sender);
    let Some((rows, checkpoint, metadata)) = taken else { return Ok(()) };
    let checkpoint = Arc::new(checkpoint.expect("one at a time, within lock_store"));

    let started = Instant::now();
    loop {
        let store = store.clone();
        let checkpoint = Arc::clone(&checkpoint);
        let metadata = metadata.clone();
        let commit = move || (store.commit(changes(&checkpoint, &metadata)), store.has_failed());
        match task::spawn_blocking(commit).await.expect("a commit never panics") {
            // The commit has changed nothing, and can be retried: the disk has just filled up, or descriptors have run
            // out.
            (Err(error), false)
                if (error.is_disk_full() || error.lacks_descriptors()) && replica.disk_space().wait().await => {}
            (committed, _) => break committed.map_err(|error| replica.fail(error))?,
        }
    }

    replica.write_state(|state| state.machine.end_checkpoint(&checkpoint));
    // Freeing millions of messages takes too long for a thread that serves requests.
    task::drop_blocking(checkpoint);

    debug!(
        entry = metadata.applied.map(|applied| applied.index),
        rows,
        elapsed_ms = started.elapsed().as_millis(),
        "checkpoint"
    );
    if let Some(damage) = &damage {
        info!(rows = damaged.len(), error = damage as &dyn std::error::Error, "repaired the store");
    }
    replica.set_last_checkpoint(metadata);
    Ok(())
}

/// Estimates the disk space that a checkpoint would take now. Does no I/O.
pub(in crate::consensus) fn needed_bytes(replica: &Replica) -> u64 {
    replica.read(Machine::checkpoint_bytes) + replica.store().manifest_bytes()
}

/// Whether the disk has room for a checkpoint now. Errors other than a full disk yield `true`, so that the commit
/// reports them.
pub(in crate::consensus) async fn has_room(replica: &Replica) -> bool {
    let store = replica.store();
    let bytes = needed_bytes(replica);
    task::spawn_blocking(move || store.has_room_for(bytes)).await.expect("reserving never panics").unwrap_or(true)
}

/// The changes that a checkpoint commits to the store: the changed rows, and Raft's metadata.
pub(super) fn changes(checkpoint: &Checkpoint, metadata: &StoreMetadata) -> impl Iterator<Item = Change> {
    let metadata = Change::Put { key: vec![rows::RESERVED_CONSENSUS], value: codec::encode(metadata).to_vec() };
    checkpoint.changes().map(to_store_change).chain([metadata])
}

/// Converts a row change of the state machine to the store's equivalent type.
fn to_store_change(row: RowChange) -> Change {
    match row {
        RowChange::Put { key, value } => Change::Put { key, value },
        RowChange::Delete { key } => Change::Delete { key },
        RowChange::DeleteRange { keys, keep_last } => Change::DeleteRange { keys, keep_last },
    }
}
