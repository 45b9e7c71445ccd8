//! The leader's loop: it deletes or marks the rows of the last batch, reads the next rows, and publishes them.

use std::collections::HashSet;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, info};

use super::backpressure::WebhookBackpressure;
use super::reader::Reader;
use super::row::Reason;
use super::table::{BATCH_ROWS_MAX, Table, Waiting};
use super::{LeaderStatus, Options, Outbox, OutboxError};
use crate::backoff::Backoff;
use crate::node::{NoRoom, Node, OutboxPublishError};
use crate::state::{OutboxBatch, OutboxRow};
use crate::task;
use crate::text::with_causes;

const BACKOFF: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(5) };

pub(super) struct Relay {
    outbox: Outbox,
    node: Node,
    options: Options,
    backpressure: WebhookBackpressure,
}

impl Relay {
    pub(super) async fn run(outbox: Outbox, node: Node, options: Options) {
        // Waiting rows may depend on the declared policies, so don't publish them before the node serves.
        node.wait_until_serving().await;
        loop {
            // Clear the status from this node's previous term as leader, even if that term ended in a panic.
            outbox.update(|status| status.leading = None);
            let backpressure = WebhookBackpressure::new(options.webhook.clone());
            let mut relay = Self { outbox: outbox.clone(), node: node.clone(), options: options.clone(), backpressure };
            node.while_leading(relay.lead()).await;
        }
    }

    /// Relays rows, and reconnects with backoff after each error.
    async fn lead(&mut self) -> Infallible {
        let leading = LeaderStatus { caught_up: Instant::now(), failure: None, refused_rows: None };
        self.outbox.update(|status| status.leading = Some(leading));

        let mut failures = 0;
        loop {
            let mut has_worked = false;
            let Err(error) = self.connect_and_relay(&mut has_worked).await else { continue };

            let failure = with_causes(&error);
            // The health monitor logs a warning if the failure persists.
            debug!(error = %failure, "the outbox failed");
            self.outbox.update(|status| status.errors += 1);
            self.outbox.update_leading(|leading| leading.failure = Some(failure));

            failures = if has_worked { 0 } else { failures + 1 };
            sleep(BACKOFF.delay(failures)).await;
        }
    }

    /// Relays rows over one connection. Returns `Ok` when the database's URL has changed. Sets `has_worked` once the
    /// loop has read and published without an error.
    async fn connect_and_relay(&mut self, has_worked: &mut bool) -> Result<(), OutboxError> {
        // A new leader may not have applied the last batch yet.
        self.node.read_barrier(self.deadline()).await?;
        let url = self.url().await;
        let mut reader = Reader::new(Table::open(&self.options, self.node.cluster().cluster).await?);

        let mut batch = self.node.outbox_batch();
        let mut rows_max = BATCH_ROWS_MAX;
        self.settle_batch(&mut reader, &batch).await?;

        loop {
            let began = Instant::now();
            let waiting = reader.read(rows_max).await?;
            let taken = self.publish(&mut reader, &batch, &waiting).await?;

            // Report refused rows before the new batch's rows are marked as refused. A batch's rows are marked again
            // after each reconnect until a newer batch replaces it, which would undo an operator's reset of a reported
            // row.
            let is_check_due = reader.is_check_due();
            if is_check_due {
                let refused_rows = reader.check().await?;
                self.outbox.update_leading(|leading| leading.refused_rows = refused_rows);
            }

            let newest = self.node.outbox_batch();
            if newest.number != batch.number {
                batch = newest;
                self.settle_batch(&mut reader, &batch).await?;
            }
            if !*has_worked {
                *has_worked = true;
                info!("reading the outbox");
            }

            let visibility_error = reader.visibility_error();
            if is_check_due {
                self.outbox
                    .update_leading(|leading| leading.failure = visibility_error.as_ref().map(ToString::to_string));
                if self.url().await != url {
                    info!("the URL of the outbox has changed");
                    return Ok(());
                }
            }

            // Read about twice as many rows as were just published, since any rows left over have to be read again.
            rows_max = BATCH_ROWS_MAX.min(2 * taken.unwrap_or(rows_max).max(rows_max / 4).max(1));

            let has_reached_end = taken.is_none() && !waiting.is_full;
            if has_reached_end {
                if visibility_error.is_none() {
                    self.outbox.update_leading(|leading| leading.caught_up = began);
                }
                self.backpressure.renew();

                let pause = Reader::poll_interval_min(&waiting);
                drop(waiting);
                sleep_until(began + self.options.poll.max(pause)).await;
            }
        }
    }

    /// Publishes the valid rows of `waiting`, and marks the invalid ones as refused. `settled` is the previous batch,
    /// whose rows must have been deleted or marked before `waiting` was read.
    ///
    /// Returns the number of rows taken into the new batch if some were left for later, and `None` otherwise.
    async fn publish(
        &mut self,
        reader: &mut Reader,
        settled: &OutboxBatch,
        waiting: &Waiting,
    ) -> Result<Option<usize>, OutboxError> {
        let mut deleted = HashSet::new();
        if !waiting.is_empty() {
            let stored = settled.rows.iter().filter(|(_, refusal)| refusal.is_none());
            deleted.extend(stored.map(|(row, _)| (row.id, row.key)));
        }

        let mut rows = Vec::new();
        let mut messages = Vec::new();
        let mut invalid = Vec::new();
        let mut incomplete = HashSet::new();
        for row in waiting.rows() {
            let (row, content) = row?;
            if deleted.contains(&(row.id, row.key)) {
                return Err(OutboxError::NotDeleted { id: row.id });
            }

            let is_incomplete = content.has_refused_rows || incomplete.contains(content.topic);
            match content.message(row, is_incomplete, &self.node, &self.options) {
                Ok(message) => {
                    rows.push(row);
                    messages.push(message);
                }
                Err(reason) => {
                    incomplete.insert(content.topic);
                    invalid.push((row, Some(reason)));
                }
            }
        }
        self.settle(reader, &invalid).await?;

        let count = rows.len();
        let mut items = self.node.batch_items(messages, self.deadline()).await?;
        self.backpressure.admit(&self.node, &mut items).await;
        let published = self.node.publish_outbox_rows(settled.number, rows, items, self.deadline()).await;

        super::refusals::record(&self.node, waiting, &invalid);
        let taken = published.map_err(|error| match error {
            OutboxPublishError::NoRoom(NoRoom::Disks(_) | NoRoom::VotersDown(_)) => OutboxError::DisksFull,
            OutboxPublishError::NoRoom(NoRoom::Total(_)) => OutboxError::TotalLimit,
            OutboxPublishError::Write(error) => error.into(),
        })?;

        Ok(if taken < count { Some(taken) } else { None })
    }

    async fn settle_batch(&self, reader: &mut Reader, batch: &OutboxBatch) -> Result<(), OutboxError> {
        let rows: Vec<_> = batch.rows.iter().map(|(row, refusal)| (*row, refusal.as_ref().map(Reason::from))).collect();
        self.settle(reader, &rows).await
    }

    async fn settle(&self, reader: &mut Reader, rows: &[(OutboxRow, Option<Reason>)]) -> Result<(), OutboxError> {
        let (deleted, marked) = reader.table.settle(rows).await?;
        reader.count_marked(marked);
        self.outbox.update(|status| {
            status.published += deleted;
            status.refused += marked;
        });
        Ok(())
    }

    /// Reads the URL, to detect a change. Errors are ignored here, because the next connection attempt reports them.
    async fn url(&self) -> Option<Vec<u8>> {
        let url = self.options.url.clone();
        task::spawn_blocking(move || url.read()).await.ok()?.ok()
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.options.write_timeout
    }
}
