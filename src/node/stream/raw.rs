//! Raw streams, which have no control events. They end quietly after their topic's final message, and otherwise with a [`Cut`].

use std::time::Duration;

use tokio::time::Instant;

use super::join::Join;
use super::{Kind, Phase, Stream};
use crate::broker::frame::{self, Control};
use crate::broker::{Chunk, Cut};
use crate::diagnosis::EndReason;
use crate::domain::TopicName;

/// The readers of raw streams know nothing of `--keep-alive`, and may give up soon: httpx after 5 s of silence.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// The state that is specific to a raw stream.
#[derive(Debug, Default)]
pub(super) struct Raw {
    /// When the stream gives up waiting for its topic to be created.
    topic_due: Option<Instant>,
    /// The event that is being reassembled from its parts. It is sent before anything that is queued.
    pub(super) join: Option<Join>,
    /// Whether the stream has sent its last chunk.
    pub(super) is_concluded: bool,
}

impl Stream {
    pub(crate) fn is_raw(&self) -> bool {
        self.raw().is_some()
    }

    pub(super) fn raw(&self) -> Option<&Raw> {
        if let Kind::Raw(raw) = &self.kind { Some(raw) } else { None }
    }

    pub(super) fn heartbeat_interval(&self) -> Duration {
        let interval = self.node.inner.settings.keep_alive;
        if self.is_raw() { interval.min(HEARTBEAT_INTERVAL_MAX) } else { interval }
    }

    /// The last chunk of a raw stream that ends now, if it needs one.
    pub(super) fn conclude_raw(&mut self, cut: &Cut) -> Option<Chunk> {
        let Kind::Raw(raw) = &mut self.kind else { return None };
        let was_concluded = std::mem::replace(&mut raw.is_concluded, true);

        // In earlier phases, the stream's position doesn't indicate what it has sent.
        let has_begun = matches!(self.phase, Phase::History { .. } | Phase::Live);
        let has_sent_all = has_begun && self.pending.is_empty() && !self.is_joining();
        if was_concluded || self.is_within_event() || has_sent_all && self.has_topic_ended() {
            return None;
        }
        Some(chunk(cut))
    }

    /// Limits how long a raw stream waits for a topic that its first publish will create. The writer may die before
    /// publishing, so the stream waits only as long as the topic would wait for its next message.
    pub(crate) fn await_creation(&mut self, topic: &TopicName) {
        let Kind::Raw(raw) = &mut self.kind else { return };
        let seconds = self.node.ending(topic).after_seconds;
        raw.topic_due = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds.into()));
        self.reset_timer();
    }

    pub(super) fn topic_due(&self) -> Option<Instant> {
        self.raw()?.topic_due
    }

    pub(super) fn cut_if_topic_never_created(&mut self) {
        if let Kind::Raw(raw) = &mut self.kind
            && raw.topic_due.take_if(|due| *due <= Instant::now()).is_some()
            && self.selection.topics.iter().all(|topic| !self.node.knows_topic(topic))
        {
            self.queue(chunk(&Cut::Ended { reason: "idle".to_owned(), cause: None }));
        }
    }

    /// The part of a chunk that a raw stream sends next. Nothing follows a cut, not even the messages of a new topic of the
    /// same name.
    pub(super) fn up_to_join_or_cut(&mut self, chunk: Chunk) -> Chunk {
        let chunk = self.up_to_join(chunk);
        let events = chunk.sse_bytes();
        let (Kind::Raw(raw), Some(end)) = (&mut self.kind, Cut::end_in(&events)) else { return chunk };

        raw.is_concluded = true;
        self.pending.clear();
        self.ending.end(EndReason::Cut);
        if end < events.len() {
            self.registration.record_skips(self.position);
        }
        events.slice(..end).as_ref().into()
    }
}

fn chunk(cut: &Cut) -> Chunk {
    let mut event = String::new();
    cut.encode(&mut event);
    event.as_bytes().into()
}

/// Encodes a raw stream's substitute for a control event: a cut or a comment.
pub(super) fn encode_control(control: &Control<'_>, out: &mut String) {
    match control {
        Control::Gap { .. } => Cut::Gap.encode(out),
        Control::Topic { .. } => Cut::Deleted.encode(out),
        Control::Auth { reason } => Cut::Auth(*reason).encode(out),
        // After a move, the stream continues until its deadline, because its topic may end before then.
        Control::Move { .. }
        | Control::Ready { .. }
        | Control::End { .. }
        | Control::Cursor { .. }
        | Control::Roster { .. }
        | Control::Presence { .. }
        | Control::Status { .. } => out.push_str(frame::COMMENT),
    }
}
