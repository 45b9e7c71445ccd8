//! The outbox's progress in the replicated state: the last batch of rows that the cluster has processed.
//!
//! A batch and its messages are stored in one entry, and its rows are deleted from the table before the next one is
//! read. So every leader knows which rows are published already, however long ago that was.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::log::Event;
use super::{BatchItem, DedupWindow, ItemRefusal, Machine};

/// Identifies a row of the outbox table. The id alone isn't enough, because ids are reused after the database is
/// restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutboxRow {
    pub(crate) id: i64,
    pub(crate) key: u128,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutboxBatch {
    /// The batch's sequence number, which is zero before the first batch.
    pub(crate) number: u64,
    /// The batch's rows, each with the reason why it was refused, or `None` if it was published.
    pub(crate) rows: Vec<(OutboxRow, Option<ItemRefusal>)>,
}

impl Machine {
    pub(crate) fn outbox_batch(&self) -> Arc<OutboxBatch> {
        Arc::clone(&self.outbox)
    }

    /// How many leading messages of an outbox batch can be published without ending a topic that is incomplete, because
    /// an earlier message of the batch is refused.
    pub(crate) fn items_before_early_end(&self, items: &[BatchItem]) -> usize {
        if !items.iter().any(|item| item.message.end) {
            return items.len();
        }

        let mut incomplete = BTreeSet::new();
        for (index, (item, decision)) in
            items.iter().zip(self.decide_items(items.iter(), self.dedup_window)).enumerate()
        {
            if decision.is_err() {
                incomplete.insert(&item.topic);
            } else if item.message.end && incomplete.contains(&item.topic) {
                return index;
            }
        }
        items.len()
    }

    /// Records the outbox's next batch, and stores the items that aren't refused. Does nothing unless `after_batch` is
    /// the number of the last batch: otherwise a former leader read the rows, or the command is a retry.
    pub(super) fn apply_outbox_batch(
        &mut self,
        after_batch: u64,
        rows: Vec<(OutboxRow, BatchItem)>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) {
        if after_batch != self.outbox.number {
            return;
        }

        let decisions: Vec<_> = self.decide_items(rows.iter().map(|(_, item)| item), window).collect();
        let results = rows.iter().zip(&decisions).map(|((row, _), decision)| (*row, decision.as_ref().err().copied()));
        self.outbox = Arc::new(OutboxBatch { number: after_batch + 1, rows: results.collect() });

        let accepted = rows.into_iter().zip(decisions).filter_map(|((_, item), decision)| Some((item, decision.ok()?)));
        self.store_items(accepted, window, events);
    }
}
