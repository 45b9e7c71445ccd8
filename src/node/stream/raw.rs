//! Raw streams, which have no control events. They end without an error after their topic's final message, and
//! otherwise with a [`Cut`].

use std::time::Duration;

use tokio::time::Instant;

use super::reassembly::Reassembly;
use super::{Kind, Phase, Stream};
use crate::broker::frame::{self, Control};
use crate::broker::{Chunk, Cut};
use crate::diagnosis::EndReason;
use crate::domain::TopicName;
use crate::node::history::HistoryQuery;
use crate::state::View;

/// The longest time between heartbeats on a raw stream. Its readers are generic HTTP clients, which may time out soon:
/// httpx does after 5 s of silence.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// The state that is specific to a raw stream.
#[derive(Debug, Default)]
pub(super) struct RawStreamState {
    /// When the stream gives up waiting for its topic to be created.
    topic_creation_deadline: Option<Instant>,
    /// The event that is being reassembled from its parts. It is sent before anything that is queued.
    pub(super) reassembly: Option<Reassembly>,
    /// Whether the stream is a run of AG-UI, once its first event or the topic's oldest has shown that.
    is_ag_ui: Option<bool>,
    /// Whether the stream has sent its last chunk.
    pub(super) has_sent_last_chunk: bool,
}

impl Stream {
    pub(crate) fn is_raw(&self) -> bool {
        self.raw().is_some()
    }

    pub(super) fn raw(&self) -> Option<&RawStreamState> {
        if let Kind::Raw(raw) = &self.kind { Some(raw) } else { None }
    }

    pub(super) fn heartbeat_interval(&self) -> Duration {
        let interval = self.node.inner.settings.keep_alive;
        if self.is_raw() { interval.min(HEARTBEAT_INTERVAL_MAX) } else { interval }
    }

    /// Ends a raw stream, and returns the `error` event that reports the cut. Returns `None` if the stream has already
    /// ended, is in the middle of an event, or has sent its topic's final message.
    pub(super) fn end_raw_stream(&mut self, cut: &Cut) -> Option<Chunk> {
        let Kind::Raw(raw) = &mut self.kind else { return None };
        let had_sent_last_chunk = std::mem::replace(&mut raw.has_sent_last_chunk, true);

        // Before a stream begins to send messages, its position doesn't show whether it has sent the final one.
        let has_begun = matches!(self.phase, Phase::History { .. } | Phase::Live);
        let has_sent_all = has_begun && self.output_queue.is_empty() && !self.is_reassembling();
        if had_sent_last_chunk || self.is_within_event() || has_sent_all && self.has_topic_ended() {
            return None;
        }
        Some(encode_end_reason(cut))
    }

    /// Limits how long a raw stream waits for its topic to be created, since the publisher may die before its first
    /// message. The limit is the idle time after which the topic would end (`--end-after`).
    pub(crate) fn limit_wait_for_topic_creation(&mut self, topic: &TopicName) {
        let Kind::Raw(raw) = &mut self.kind else { return };
        let seconds = self.node.topic_end_settings(topic).after_seconds;
        raw.topic_creation_deadline = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds.into()));
        self.reset_timer();
    }

    /// Recognizes a run of AG-UI by the topic's oldest message. A resumed stream may have no event before its error.
    pub(crate) async fn detect_ag_ui_from_history(&mut self, topic: &TopicName) {
        let Kind::Raw(raw) = &mut self.kind else { return };
        let oldest = HistoryQuery { after: None, before: None, limit: 1, reverse: false, view: View::Retained };
        let Ok(page) = self.node.history(topic, oldest).await else { return };
        if page.messages.iter().any(|message| Cut::is_ag_ui_data(frame::unquoted(message.value.as_str()).as_bytes())) {
            raw.is_ag_ui = Some(true);
        }
    }

    pub(super) fn topic_creation_deadline(&self) -> Option<Instant> {
        self.raw()?.topic_creation_deadline
    }

    pub(super) fn cut_if_topic_never_created(&mut self) {
        if let Kind::Raw(raw) = &mut self.kind
            && raw.topic_creation_deadline.take_if(|due| *due <= Instant::now()).is_some()
            && self.selection.topics.iter().all(|topic| !self.node.knows_topic(topic))
        {
            self.queue(encode_end_reason(&Cut::Ended { reason: "idle".to_owned(), cause: None }));
        }
    }

    /// Truncates a raw stream's chunk where an event must be reassembled from parts, or after a cut. A cut also ends
    /// the stream, so that no messages of a recreated topic follow it.
    pub(super) fn split_at_multipart_event_or_cut(&mut self, chunk: Chunk) -> Chunk {
        let chunk = self.split_at_multipart_event(chunk);
        let events = chunk.sse_bytes();
        let Kind::Raw(raw) = &mut self.kind else { return chunk };
        raw.is_ag_ui = raw.is_ag_ui.or_else(|| Cut::is_ag_ui(&events));
        let Some(end) = Cut::error_event_end_offset(&events) else { return chunk };

        let is_ag_ui = raw.is_ag_ui == Some(true);
        raw.has_sent_last_chunk = true;
        self.output_queue.clear();
        self.end_state.end(EndReason::Cut);
        if end < events.len() {
            self.registration.record_retained_messages_omitted(self.position);
        }

        let events = events.slice(..end);
        let run_error = if is_ag_ui { Cut::with_run_error(&events) } else { None };
        run_error.as_ref().map_or(events.as_ref(), String::as_bytes).into()
    }
}

fn encode_end_reason(cut: &Cut) -> Chunk {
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
        // These events become SSE comments. Even a request to move to another node doesn't cut the stream, because its
        // topic may end before the move's deadline.
        Control::Move { .. }
        | Control::Ready { .. }
        | Control::Reset {}
        | Control::End { .. }
        | Control::Cursor { .. }
        | Control::Roster { .. }
        | Control::Presence { .. }
        | Control::Status { .. } => out.push_str(frame::COMMENT),
    }
}
