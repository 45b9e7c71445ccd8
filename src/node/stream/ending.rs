//! How a stream ends.

use tokio::time::Instant;

use super::{Phase, Stream};
use crate::broker::{Chunk, Cut};
use crate::diagnosis::EndReason;

/// How close a stream is to its end. A stream never returns to an earlier variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndState {
    Open,
    /// The client was asked to reconnect. The stream continues until the deadline, if there is one.
    Moving {
        deadline: Option<Instant>,
    },
    /// The stream sends what it has queued, and queues nothing more.
    Ended(EndReason),
}

impl EndState {
    /// Marks the stream as ended, and returns the reason. A stream that has already ended keeps its original reason.
    pub(super) fn end(&mut self, reason: EndReason) -> EndReason {
        let reason = match (*self, reason) {
            (Self::Ended(first), _) => first,
            (Self::Moving { .. }, EndReason::Closed | EndReason::Stopping) => EndReason::Moved,
            (Self::Open | Self::Moving { .. }, reason) => reason,
        };
        *self = Self::Ended(reason);
        reason
    }

    pub(super) fn has_ended(self) -> bool {
        matches!(self, Self::Ended(_))
    }

    pub(super) fn deadline(self) -> Option<Instant> {
        match self {
            Self::Moving { deadline } => deadline,
            Self::Open | Self::Ended(_) => None,
        }
    }
}

impl Stream {
    /// Ends the stream, and discards its queued events. Each call returns the next chunk that is needed for a clean
    /// end.
    pub(crate) fn final_chunk(&mut self, cut: &Cut) -> Option<Chunk> {
        let last = self.end_raw_stream(cut);
        self.output_queue.clear();
        self.registration.record_write_completed(self.stream_phase());
        self.end_state.end(match cut {
            Cut::ReplayLimit => EndReason::ReplayLimit,
            Cut::Unreadable => EndReason::Unreadable,
            Cut::Stopping => EndReason::Stopping,
            Cut::Gap | Cut::Deleted | Cut::Auth(_) | Cut::Ended { .. } => EndReason::Cut,
        });
        last.or_else(|| self.output_queue.pop())
    }

    /// Makes a single-topic stream end after the topic's final message.
    pub(crate) fn end_with_topic(&mut self) {
        self.ends_with_topic = true;
        if let Phase::Live = self.phase {
            self.end_if_topic_ended();
        }
    }

    pub(super) fn end_if_topic_ended(&mut self) {
        if self.has_topic_ended() {
            self.end_state.end(EndReason::TopicEnded);
        }
    }

    pub(super) fn has_topic_ended(&self) -> bool {
        !self.node.ended_topics(&self.selection, self.position).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_keeps_its_first_end_reason_and_a_normal_close_after_a_move_request_counts_as_moved() {
        use EndReason::{Closed, Expired, Moved, Stalled, Stopping};
        let ends = |mut end_state: EndState, reasons: [EndReason; 2]| reasons.map(|reason| end_state.end(reason));
        let moving = EndState::Moving { deadline: None };
        assert_eq!(ends(EndState::Open, [Expired, Stalled]), [Expired; 2]);
        assert_eq!(ends(EndState::Open, [Stopping, Closed]), [Stopping; 2]);
        assert_eq!(ends(moving, [Closed, Expired]), [Moved; 2]);
        assert_eq!(ends(moving, [Expired, Closed]), [Expired; 2]);
    }
}
