//! The leader's loop: settle, read, feed.

use std::collections::HashSet;
use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, info};

use super::hold::Hold;
use super::reader::Reader;
use super::row::Reason;
use super::table::{BATCH_ROWS_MAX, Table, Waiting};
use super::{Held, Leading, Options, Outbox, OutboxError};
use crate::backoff::Backoff;
use crate::node::{NoRoom, Node, OutboxPublishError};
use crate::state::{OutboxBatch, OutboxRow};
use crate::task;
use crate::text::with_causes;
use crate::webhook::Reading;

const BACKOFF: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(5) };

pub(super) struct Relay {
    outbox: Outbox,
    node: Node,
    options: Options,
    hold: Hold,
}

impl Relay {
    pub(super) async fn run(outbox: Outbox, node: Node, options: Options, reading: watch::Receiver<Reading>) {
        // Rows that wait may need the declared policies.
        node.wait_until_serving().await;
        loop {
            // Forgets the previous term as leader, also if it ended in a panic.
            outbox.update(|status| status.leading = None);
            let hold = Hold::new(options.webhook.clone(), reading.clone());
            let mut relay = Self { outbox: outbox.clone(), node: node.clone(), options: options.clone(), hold };
            node.while_leading(relay.lead()).await;
        }
    }

    /// Connects again after each error.
    async fn lead(&mut self) -> Infallible {
        let leading = Leading { caught_up: Instant::now(), failure: None, refused_rows: None, held: None };
        self.outbox.update(|status| status.leading = Some(leading));
        let mut failures = 0;
        loop {
            let mut has_worked = false;
            let Err(error) = self.connect_and_relay(&mut has_worked).await else { continue };
            let failure = with_causes(&error);
            // The health monitor logs it if it lasts.
            debug!(error = %failure, "the outbox failed");
            self.outbox.update(|status| status.errors += 1);
            self.outbox.update_leading(|leading| leading.failure = Some(failure));
            failures = if has_worked { 0 } else { failures + 1 };
            sleep(BACKOFF.delay(failures)).await;
        }
    }

    /// Returns when the URL has changed.
    async fn connect_and_relay(&mut self, has_worked: &mut bool) -> Result<(), OutboxError> {
        // A new leader may not have applied the last batch yet.
        self.node.read_barrier(self.deadline()).await?;
        let url = self.url().await;
        let mut reader = Reader::new(Table::open(&self.options, self.node.cluster().cluster).await?);
        let (mut batch, mut rows_max) = (self.node.outbox_batch(), BATCH_ROWS_MAX);
        self.settle_batch(&mut reader, &batch).await?;
        loop {
            let began = Instant::now();
            let waiting = reader.read(rows_max).await?;
            let taken = self.publish(&mut reader, &batch, &waiting).await?;
            // At this point each row that is marked has left the last batch, so whoever sees the finding can reset it.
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
            if !std::mem::replace(has_worked, true) {
                info!("reading the outbox");
            }
            let doubt = reader.doubt();
            if is_check_due {
                self.outbox.update_leading(|leading| leading.failure = doubt.as_ref().map(ToString::to_string));
                if self.url().await != url {
                    info!("the URL of the outbox has changed");
                    return Ok(());
                }
            }
            // What is read and not taken is read again.
            rows_max = BATCH_ROWS_MAX.min(2 * taken.unwrap_or(rows_max).max(rows_max / 4).max(1));
            if taken.is_none() && !waiting.is_full {
                if doubt.is_none() {
                    self.outbox.update_leading(|leading| leading.caught_up = began);
                }
                self.hold.caught_up();
                let pause = Reader::pause(&waiting);
                drop(waiting);
                sleep_until(began + self.options.poll.max(pause)).await;
            }
        }
    }

    /// Feeds the rows that were read after `settled` was settled, and marks those that are no messages. If it leaves some for
    /// later, it returns how many it has fed.
    async fn publish(
        &mut self,
        reader: &mut Reader,
        settled: &OutboxBatch,
        waiting: &Waiting,
    ) -> Result<Option<usize>, OutboxError> {
        let stored = settled.rows.iter().filter(|(_, refusal)| refusal.is_none() && !waiting.is_empty());
        let deleted: HashSet<_> = stored.map(|(row, _)| (row.id, row.key)).collect();
        let (mut rows, mut messages, mut invalid, mut incomplete) =
            (Vec::new(), Vec::new(), Vec::new(), HashSet::new());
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
        let mut permit = self.node.wait_until_outbox_may_publish().await;
        let (count, deadline) = (rows.len(), self.deadline());
        let mut lines = self.node.batch_items(messages, deadline).await?;
        let held = self.hold.admit(&self.node, &mut lines, deadline).await?;
        let fed = self.node.publish_outbox_rows(settled.number, rows, lines, deadline).await;
        self.hold.record_fed(&self.node, &mut permit);
        drop(permit);
        super::refusals::remember(&self.node, waiting, &invalid);
        let taken = fed.map_err(|error| match error {
            OutboxPublishError::NoRoom(NoRoom::Disks(_) | NoRoom::VotersDown(_)) => OutboxError::DisksFull,
            OutboxPublishError::NoRoom(NoRoom::Total(_)) => OutboxError::TotalLimit,
            OutboxPublishError::Write(error) => error.into(),
        })?;
        if let Some((topic, reason)) = held {
            self.hold.wait(reason).await;
            let held = self.hold.long_wait(reason).map(|waited| Held { topic, waited, at: Instant::now() });
            self.outbox.update_leading(|leading| leading.held = held);
        }
        Ok((taken < count).then_some(taken))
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

    /// If it can't be read, connecting says why.
    async fn url(&self) -> Option<Vec<u8>> {
        let url = self.options.url.clone();
        task::spawn_blocking(move || url.read()).await.ok()?.ok()
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.options.write_timeout
    }
}
