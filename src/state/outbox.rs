//! What the cluster remembers of the outbox: the last batch of rows that it has taken.
//!
//! A batch and its messages are stored in one entry, and its rows are deleted from the table before the next one is read.
//! So every leader knows which rows are published already, however long ago that was.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::log::Event;
use super::{DedupWindow, Line, LineRefusal, Machine};

/// Identifies a row of the table. Its id alone doesn't: ids come again after the database is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutboxRow {
    pub(crate) id: i64,
    pub(crate) key: u128,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutboxBatch {
    /// Zero before the first.
    pub(crate) number: u64,
    /// Each was published, or refused for this reason.
    pub(crate) rows: Vec<(OutboxRow, Option<LineRefusal>)>,
}

impl Machine {
    pub(crate) fn outbox_batch(&self) -> Arc<OutboxBatch> {
        Arc::clone(&self.outbox)
    }

    /// Takes the next batch, and stores the lines that it can. Does nothing if `after_batch` isn't the last one: the rows
    /// were read by a former leader, or this is a retry.
    pub(super) fn feed(
        &mut self,
        after_batch: u64,
        rows: Vec<(OutboxRow, Line)>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) {
        if after_batch != self.outbox.number {
            return;
        }
        let decisions: Vec<_> = self.decide(rows.iter().map(|(_, line)| line), window).collect();
        let results = rows.iter().zip(&decisions).map(|((row, _), decision)| (*row, decision.as_ref().err().copied()));
        self.outbox = Arc::new(OutboxBatch { number: after_batch + 1, rows: results.collect() });
        let accepted = rows.into_iter().zip(decisions).filter_map(|((_, line), decision)| Some((line, decision.ok()?)));
        self.store_lines(accepted, window, events);
    }
}
