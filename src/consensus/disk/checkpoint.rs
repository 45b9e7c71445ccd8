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
pub struct CheckpointOptions {
    /// Bytes that the log has grown by since the last one, or that have been evicted from the store.
    pub bytes: u64,
    /// Rows of the state that have changed since the last one.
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
/// checkpoint, the store can't keep up, and the apply loop begins one itself to bound memory.
const BACKLOG_MAX: u32 = 4;

/// The damaged rows that one checkpoint writes anew. Applying waits about 10 ms while they are encoded.
const REPAIRED_ROWS_MAX: usize = 16 * 1024;

impl CheckpointOptions {
    pub(super) fn has_backlog(&self, machine: &Machine) -> bool {
        let bytes_max = self.bytes.saturating_mul(BACKLOG_MAX.into());
        let rows_max = self.rows.saturating_mul(usize::try_from(BACKLOG_MAX).unwrap_or(usize::MAX));
        machine.held_bytes() >= bytes_max || machine.changed_rows() >= rows_max
    }
}

/// Takes a checkpoint now, if anything has been applied since the last one, or numbered rows of the store are damaged. The replica
/// remembers a failure.
pub(in crate::consensus) async fn take(replica: &Replica) -> Result<(), CheckpointError> {
    let (_, task) = spawn(replica);
    match task.await {
        // The runtime ends, and drops this task too.
        Err(error) if error.is_cancelled() => std::future::pending().await,
        joined => joined.expect("a checkpoint never panics"),
    }
}

/// As [`take`], but returns once the state machine has handed over its changes.
pub(super) async fn begin(replica: &Replica) -> Result<(), CheckpointError> {
    let (has_begun, _) = spawn(replica);
    let _ = has_begun.await;
    replica.failure().map_or(Ok(()), Err)
}

/// A checkpoint can't be cancelled, so it has a task of its own. The channel closes when it has begun.
fn spawn(replica: &Replica) -> (oneshot::Receiver<()>, JoinHandle<Result<(), CheckpointError>>) {
    let (replica, (beginning, has_begun)) = (replica.clone(), oneshot::channel());
    let task = tokio::spawn(async move {
        while !has_room(&replica).await && replica.disk_space().wait().await {}
        let written = write(&replica, beginning).await;
        replica.disk_space().end_waiting();
        written
    });
    (has_begun, task)
}

async fn write(replica: &Replica, beginning: oneshot::Sender<()>) -> Result<(), CheckpointError> {
    let _lock = replica.lock_store().await;
    replica.failure().map_or(Ok(()), Err)?;
    // Before the state is read: an installation that a stop has left to itself may replace both at any time.
    let store = replica.store();
    let damaged = store.damaged_metadata_rows(REPAIRED_ROWS_MAX);
    let damage = store.damage().filter(|_| !damaged.is_empty());
    let taken = replica.write_state(|state| {
        let metadata = state.metadata();
        // It has none after an installation that failed, or that a stop has left to finish by itself.
        (state.has_topics && (!damaged.is_empty() || metadata != replica.last_checkpoint())).then(|| {
            damaged.iter().for_each(|key| state.machine.touch_row(key));
            (state.machine.changed_rows(), state.machine.begin_checkpoint(), metadata)
        })
    });
    drop(beginning);
    let Some((rows, checkpoint, metadata)) = taken else { return Ok(()) };
    let checkpoint = Arc::new(checkpoint.expect("one at a time, within lock_store"));
    let started = Instant::now();
    loop {
        let (store, checkpoint, metadata) = (store.clone(), Arc::clone(&checkpoint), metadata.clone());
        let commit = move || (store.commit(changes(&checkpoint, &metadata)), store.has_failed());
        match task::spawn_blocking(commit).await.expect("a commit never panics") {
            // Something else has filled the disk just now, or sled can't create its files.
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
    damage
        .inspect(|damage| info!(rows = damaged.len(), error = damage as &dyn std::error::Error, "repaired the store"));
    replica.set_last_checkpoint(metadata);
    Ok(())
}

/// About the disk space that a checkpoint would take now. Does no I/O.
pub(in crate::consensus) fn needed_bytes(replica: &Replica) -> u64 {
    replica.read(Machine::checkpoint_bytes) + replica.store().manifest_bytes()
}

/// Whether the disk has room for a checkpoint now. After any error but a full disk it says yes: the commit will fail if the store
/// is broken.
pub(in crate::consensus) async fn has_room(replica: &Replica) -> bool {
    let (store, bytes) = (replica.store(), needed_bytes(replica));
    task::spawn_blocking(move || store.has_room_for(bytes)).await.expect("reserving never panics").unwrap_or(true)
}

/// What a checkpoint commits.
pub(super) fn changes(checkpoint: &Checkpoint, metadata: &StoreMetadata) -> impl Iterator<Item = Change> {
    let metadata = Change::Put { key: vec![rows::RESERVED_CONSENSUS], value: codec::encode(metadata).to_vec() };
    checkpoint.changes().map(change).chain([metadata])
}

/// `state` and `storage` don't know each other, so each has its own type of change.
fn change(row: RowChange) -> Change {
    match row {
        RowChange::Put { key, value } => Change::Put { key, value },
        RowChange::Delete { key } => Change::Delete { key },
        RowChange::DeleteRange { keys, keep_last } => Change::DeleteRange { keys, keep_last },
    }
}
