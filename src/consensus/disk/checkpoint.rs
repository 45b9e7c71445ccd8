//! Checkpoints move the retained messages from memory into the on-disk store.
//!
//! A checkpoint is one atomic write of the rows (key-value records) that changed since the last one. Applying continues
//! meanwhile: the state machine quickly freezes these rows and collects further changes separately.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, info};

use super::replica::{CheckpointError, Replica, StoreMetadata};
use crate::consensus::codec;
use crate::state::rows::{self, RowChange};
use crate::state::{Checkpoint, Machine};
use crate::storage::{Change, ScrubOccasion, StoreError};
use crate::task;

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

/// The [throttle](super::throttle) keeps the changed rows near this multiple, so that applying rarely has to stop.
const BACKLOG_THROTTLED: usize = 2;

impl CheckpointOptions {
    pub(super) fn throttled_rows(&self) -> usize {
        self.rows.saturating_mul(BACKLOG_THROTTLED)
    }

    pub(super) fn has_backlog(&self, machine: &Machine) -> bool {
        let bytes_max = self.bytes.saturating_mul(BACKLOG_MAX.into());
        let rows_max = self.rows.saturating_mul(usize::try_from(BACKLOG_MAX).unwrap_or(usize::MAX));
        machine.held_bytes() >= bytes_max || machine.changed_rows() >= rows_max
    }
}

/// Takes a checkpoint now, if anything has been applied since the last one, or the store needs its rows anew. The replica
/// remembers a failure.
pub(in crate::consensus) async fn take(replica: &Replica) -> Result<(), CheckpointError> {
    let mut written = write(replica).await;
    // While the log still has these entries.
    replica.scrub_database(ScrubOccasion::Commit).await;
    if written.is_ok() && replica.store().needs_renewal() {
        written = write(replica).await;
    }
    replica.disk_space().end_waiting();
    written.map_err(|error| replica.fail(error))
}

/// Writes sled's rows anew from memory, if its files are damaged and there is room.
pub(super) async fn renew(replica: &Replica) -> Result<(), CheckpointError> {
    if replica.store().needs_renewal() && has_room(replica).await { take(replica).await } else { Ok(()) }
}

async fn write(replica: &Replica) -> Result<(), StoreError> {
    while !has_room(replica).await && replica.disk_space().wait().await {}
    let _lock = replica.lock_store().await;
    // Before the state is read: an installation that a stop has left to itself may replace both at any time.
    let store = replica.store();
    let damage = store.database_damage().filter(|_| store.needs_renewal());
    let anew = damage.is_some();
    let taken = replica.write_state(|state| {
        let metadata = state.metadata();
        if anew {
            state.machine.touch_all_rows();
        }
        // It has none after an installation that failed, or that a stop has left to finish by itself.
        (state.has_topics && (anew || metadata != replica.last_checkpoint()))
            .then(|| (state.machine.changed_rows(), state.machine.begin_checkpoint(), metadata))
    });
    let Some((rows, checkpoint, metadata)) = taken else { return Ok(()) };
    let checkpoint = Arc::new(checkpoint.expect("one at a time, within lock_store"));
    let started = Instant::now();
    replica.throttle().begin_checkpoint(rows);
    let committed = loop {
        let (store, checkpoint, metadata) = (store.clone(), Arc::clone(&checkpoint), metadata.clone());
        let commit = move || {
            let changes = changes(&checkpoint, &metadata);
            (if anew { store.commit_anew(changes) } else { store.commit(changes) }, store.has_failed())
        };
        match replica.commit_thread().run(commit).await {
            // Something else has filled the disk just now, or sled can't create its files.
            (Err(error), false)
                if (error.is_disk_full() || error.lacks_descriptors()) && replica.disk_space().wait().await => {}
            (committed, _) => break committed,
        }
    };
    replica.throttle().end_checkpoint();
    committed?;
    replica.write_state(|state| state.machine.end_checkpoint(&checkpoint));
    // Freeing millions of messages takes too long for a thread that serves requests.
    task::drop_blocking(checkpoint);
    debug!(
        entry = metadata.applied.map(|applied| applied.index),
        rows,
        elapsed_ms = started.elapsed().as_millis(),
        "checkpoint"
    );
    damage.inspect(|damage| info!(error = damage as &dyn std::error::Error, "repaired the store"));
    replica.set_last_checkpoint(metadata);
    Ok(())
}

/// Whether the disk has room for a checkpoint now, and reserves what sled needs. After any error but a full disk it says yes:
/// the commit will fail if the store is broken.
pub(in crate::consensus) async fn has_room(replica: &Replica) -> bool {
    let (rows, bytes) = replica.read(|machine| (machine.changed_rows(), machine.changed_bytes()));
    let store = replica.store();
    let check = move || Ok::<_, StoreError>(store.reserve_for(rows)? && store.space()?.free >= bytes + bytes / 8);
    task::spawn_blocking(check).await.expect("reserving never panics").unwrap_or(true)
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
