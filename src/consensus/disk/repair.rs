//! Replaces damaged parts of the store while the node runs.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use tracing::warn;

use super::checkpoint;
use super::replica::{CheckpointError, Replica};
use crate::consensus::Consensus;
use crate::domain::TopicName;
use crate::state::rows::PackedKey;
use crate::state::{DamagedRowContent, Machine, MissingMessages, PackedRows, TopicLoss};
use crate::storage::{Change, DamagedRow, Store, StoreError};
use crate::task;

/// The most rows that one repair holds in memory. It equals the capacity of a segment.
const ROWS_PER_REPAIR_MAX: usize = 16 * 1024;
const BYTES_PER_REPAIR_MAX: u64 = 16 * 1024 * 1024;

/// The number of rows that are fetched concurrently, to hide the network's latency.
const CONCURRENT_FETCHES_MAX: usize = 32;

/// The number of failed fetches after which the remaining rows are left to the next repair.
const FAILED_FETCHES_MAX: usize = 2 * CONCURRENT_FETCHES_MAX;

/// How many bytes of metadata rows are scrubbed at shutdown. This covers a million topics, and takes about a second.
const SHUTDOWN_SCRUB_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Finds damaged metadata rows on disk at shutdown, which is the last chance to rewrite them from memory.
pub(super) async fn scrub_metadata_before_stop(replica: &Replica) -> Result<(), CheckpointError> {
    run_and_log_failure(replica, |store| store.scrub_metadata(SHUTDOWN_SCRUB_BYTES_MAX)).await;
    rewrite_from_memory(replica).await
}

/// If any metadata row is known to be damaged, scrubs all metadata rows and repairs the damaged ones. Returns whether
/// such a repair ran without an error.
pub(super) async fn restore_damaged_metadata(replica: &Replica) -> bool {
    if replica.store().damaged_metadata_rows(1).is_empty() {
        return false;
    }
    run_and_log_failure(replica, |store| store.scrub_metadata(u64::MAX)).await;
    rewrite_from_memory(replica).await.is_ok()
}

/// Rewrites the damaged metadata rows from memory, as long as the disk has room. This requires a checkpoint, because
/// memory has the rows only as of the last applied entry.
async fn rewrite_from_memory(replica: &Replica) -> Result<(), CheckpointError> {
    while !replica.store().damaged_metadata_rows(1).is_empty() && checkpoint::has_room(replica).await {
        checkpoint::take(replica).await?;
    }
    Ok(())
}

/// Runs `work` on a blocking thread, and logs a failure instead of returning it.
async fn run_and_log_failure(replica: &Replica, work: fn(&Store) -> Result<(), StoreError>) {
    let store = replica.store();
    match task::spawn_blocking(move || work(&store)).await.expect("a scrub never panics") {
        Ok(()) | Err(StoreError::Replaced) => {}
        Err(error) => warn!(error = &error as &dyn std::error::Error, "can't scrub the store"),
    }
}

impl Consensus {
    /// Replaces the store's sled database with a new one, which removes any damage in its file. A scrub can't find such
    /// damage, because it can't read that file while it is in use.
    pub(crate) async fn renew_database(&self) {
        run_and_log_failure(&self.inner.replica, Store::renew_database).await;
    }

    /// Repairs some of the rows that are known to be damaged, using `fetch` to get missing messages. Returns the number
    /// of packed rows that were repaired.
    pub(crate) async fn repair<Fetch>(&self, fetch: impl Fn(MissingMessages) -> Fetch) -> Result<usize, StoreError>
    where
        Fetch: Future<Output = Option<PackedRows>>,
    {
        let replica = &self.inner.replica;
        // An error can be ignored here: the next checkpoint reports it again, and stops the node.
        let _ = rewrite_from_memory(replica).await;

        // Pick a bounded set of damaged rows, and ask the state machine what each should contain.
        let lock = replica.lock_store().await;
        let store = replica.store();
        let mut damaged = store.damaged_rows(ROWS_PER_REPAIR_MAX);
        let mut bytes = 0;
        damaged.retain(|row| {
            bytes += row.bytes;
            bytes - row.bytes < BYTES_PER_REPAIR_MAX
        });
        let (contents, applied): (Vec<_>, _) = replica.read_state(|state| {
            let content = |DamagedRow { key, next, .. }: &DamagedRow| {
                (*key, state.machine.damaged_row_content(key, next.as_ref()))
            };
            (damaged.iter().map(content).collect(), state.applied)
        });
        drop(lock);

        let mut repaired: Vec<(PackedKey, PackedRows)> = Vec::new();
        let mut wanted = Vec::new();
        for (key, content) in contents {
            match content {
                DamagedRowContent::Known(rows) => repaired.push((key, rows)),
                DamagedRowContent::Missing(messages) => wanted.push((key, messages)),
                DamagedRowContent::Lost => {}
            }
        }

        let fetch = &fetch;
        let fetches = stream::iter(wanted).map(|(key, messages)| async move { Some((key, fetch(messages).await?)) });
        let mut fetches = fetches.buffer_unordered(CONCURRENT_FETCHES_MAX);
        let mut failures = 0;
        while failures < FAILED_FETCHES_MAX
            && let Some(fetched) = fetches.next().await
        {
            failures += usize::from(fetched.is_none());
            repaired.extend(fetched);
        }
        drop(fetches);

        // The repaired rows omit the messages and keys that were evicted since the last checkpoint. A checkpoint must
        // save those evictions first, to keep the store consistent.
        if repaired.is_empty() || !self.checkpoint(applied).await || !checkpoint::has_room(replica).await {
            return Ok(0);
        }

        // Rows may have been deleted while the lock was released, and must not be brought back.
        let _lock = replica.lock_store().await;
        repaired.retain(|(key, rows)| !rows.is_empty() && store.has_packed_row(key));
        let count = repaired.len();
        let changes = repaired.into_iter().flat_map(|(key, rows)| {
            let new = rows.into_iter().map(|(key, value)| Change::Put { key, value });
            [Change::Delete { key: key.to_vec() }].into_iter().chain(new)
        });
        task::spawn_blocking(move || store.commit(changes)).await.expect("a commit never panics")?;
        Ok(count)
    }

    /// Removes the segments that were unreadable at the start, once all that they held is evicted.
    pub(crate) async fn forget_unreadable(&self) -> Result<(), StoreError> {
        let replica = &self.inner.replica;
        let store = self.inner.replica.store();
        if store.unreadable_segment_error().is_none() || replica.read(Machine::has_placeholders) {
            return Ok(());
        }

        if self.checkpoint(replica.read_state(|state| state.applied)).await && checkpoint::has_room(replica).await {
            task::spawn_blocking(move || store.forget_unreadable()).await.expect("a commit never panics")?;
        }
        Ok(())
    }

    /// Lists the topics that have lost data. It examines at most [`ROWS_PER_REPAIR_MAX`] of the damaged rows.
    pub(crate) fn damaged_topics(&self) -> BTreeMap<TopicName, TopicLoss> {
        let damaged = self.inner.replica.store().damaged_rows(ROWS_PER_REPAIR_MAX);
        self.inner.replica.read(|machine| machine.damaged_topics(damaged.into_iter().map(|row| (row.key, row.next))))
    }
}
