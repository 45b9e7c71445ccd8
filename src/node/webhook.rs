//! The replicated cursor of the webhook.

use std::ops::ControlFlow;
use std::sync::Arc;

use tokio::time::Instant;

use super::write::WriteError;
use super::{Node, Payer};
use crate::domain::{Cursor, Selection, Timestamp};
use crate::state::log::Command;
use crate::state::{Machine, Survey, Wanted};

impl Node {
    /// The cursor after which the webhook goes on. A cluster's first one starts with the selected messages since a time.
    pub(crate) async fn webhook_start(
        &self,
        selection: &Selection,
        since: Timestamp,
        deadline: Instant,
    ) -> Result<Cursor, WriteError> {
        self.read_barrier(deadline).await?;
        let replica = self.inner.consensus.replica();
        if let Some(cursor) = replica.read(Machine::webhook_cursor) {
            return Ok(cursor);
        }
        let mut survey = Survey::new(Arc::new(selection.clone()), Wanted::Since(since), self.cursor().position);
        let start = loop {
            match replica.read(|machine| survey.step(machine)) {
                ControlFlow::Continue(work) => self.pace(Payer::default(), work).await,
                ControlFlow::Break(found) => break Cursor { epoch: self.epoch(), position: found.after },
            }
        };
        self.advance_webhook(start, deadline).await.map(|()| start)
    }

    /// Records that the webhook needs no message up to a cursor any more.
    pub(crate) async fn advance_webhook(
        &self,
        Cursor { epoch, position }: Cursor,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        self.write(&Command::Advance { epoch, to: position }, deadline).await.map(drop)
    }
}
