//! Replaces damaged rows of the store while the node runs.

use super::checkpoint;
use crate::consensus::Consensus;
use crate::state::rows::PackedKey;
use crate::state::{MissingMessages, PackedRows, RowContent};
use crate::storage::{Change, DamagedRow, StoreError};

/// The rows of one repair, which are in memory together.
const ROWS_MAX: usize = 256;

/// After this many rows that no node had, the others are left to the next repair.
const FAILURES_MAX: usize = 4;

impl Consensus {
    /// Repairs some of the rows that are known to be damaged, with the messages that `fetch` finds. Returns how many.
    pub(crate) async fn repair<Fetch>(&self, fetch: impl Fn(MissingMessages) -> Fetch) -> Result<usize, StoreError>
    where
        Fetch: Future<Output = Option<PackedRows>>,
    {
        let replica = &self.inner.replica;
        let lock = replica.lock_store().await;
        let store = replica.store();
        let damaged = store.damaged_rows(ROWS_MAX);
        let (contents, applied): (Vec<_>, _) = replica.read_state(|state| {
            let content = |DamagedRow { key, next }: &DamagedRow| (*key, state.machine.row_content(key, next.as_ref()));
            (damaged.iter().map(content).collect(), state.applied)
        });
        drop(lock);

        let mut repaired: Vec<(PackedKey, PackedRows)> = Vec::new();
        let mut failures = 0;
        for (key, content) in contents {
            match content {
                RowContent::Known(rows) => repaired.push((key, rows)),
                RowContent::Missing(_) if failures == FAILURES_MAX => {}
                RowContent::Missing(messages) => match fetch(messages).await {
                    Some(rows) => repaired.push((key, rows)),
                    None => failures += 1,
                },
            }
        }
        // The new rows lack what was evicted since the last checkpoint, so the store must first know that it was.
        if repaired.is_empty() || !self.checkpoint(applied).await || !checkpoint::has_room(replica).await {
            return Ok(0);
        }
        let _lock = replica.lock_store().await;
        repaired.retain(|(key, rows)| !rows.is_empty() && store.has_packed_row(key));
        let count = repaired.len();
        let changes = repaired.into_iter().flat_map(|(key, rows)| {
            let new = rows.into_iter().map(|(key, value)| Change::Put { key, value });
            [Change::Delete { key: key.to_vec() }].into_iter().chain(new)
        });
        tokio::task::spawn_blocking(move || store.commit(changes)).await.expect("a commit never panics")?;
        Ok(count)
    }
}
