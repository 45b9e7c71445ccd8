//! Old names in [`crate::broker`].

use crate::broker::{Broker, Chunk, ChunkBuffer, FlushTimer, Producer, Subscription};
use crate::domain::Position;
use crate::histogram::DurationHistogram;

#[deprecated(note = "renamed to `FlushTimer`")]
pub type Pacer = FlushTimer;

impl ChunkBuffer {
    #[deprecated(note = "renamed to `with_capacity`")]
    #[must_use]
    pub fn with_room(len: usize) -> Self {
        Self::with_capacity(len)
    }
}

#[deprecated(note = "renamed to `Producer`")]
pub type Feed = Producer;

#[deprecated(note = "renamed to `PayloadFormat`")]
pub use crate::broker::PayloadFormat as Format;

impl Broker {
    #[deprecated(note = "renamed to `delivery_latency`")]
    #[must_use]
    pub fn deliveries(&self) -> DurationHistogram {
        self.delivery_latency()
    }
}

impl Subscription {
    #[deprecated(note = "renamed to `start_position`")]
    #[must_use]
    pub fn from(&self) -> Position {
        self.start_position()
    }

    #[deprecated(note = "renamed to `resume_position`")]
    pub fn quiet_position(&mut self) -> Option<Position> {
        self.resume_position()
    }
}

impl Chunk {
    #[deprecated(note = "renamed to `sse_bytes`")]
    #[must_use]
    pub fn blocks(&self) -> bytes::Bytes {
        self.sse_bytes()
    }

    #[deprecated(note = "renamed to `http_chunk`")]
    #[must_use]
    pub fn framed(&self) -> &[u8] {
        self.http_chunk()
    }
}
