//! Lets the broker write a live stream's messages straight to its connection.

use std::sync::Arc;

use tokio::time::Instant;

use super::auth::AuthCheck;
use super::registry::TrackedStream;
use crate::broker::{Chunk, Sink};
use crate::domain::Position;

/// A connection, with the access check and the statistics that its stream applies to each delivery.
pub(super) struct StreamSink {
    pub(super) connection: Arc<dyn Sink>,
    pub(super) auth: Option<AuthCheck>,
    /// The stream's statistics: bytes sent, and the position reached.
    pub(super) record: Arc<TrackedStream>,
}

impl Sink for StreamSink {
    fn try_send(&self, chunk: &Chunk, position: Position, now: Instant) -> bool {
        let is_sent = self.auth.as_ref().is_none_or(|auth| auth.is_current(now))
            && self.connection.try_send(chunk, position, now);
        if is_sent {
            self.record.count_sent(chunk.as_ref().len(), position);
        }
        is_sent
    }
}
