//! Sends the [parts](Part) of a large event to a raw stream as one event.
//!
//! The stream first skips the parts. When it reaches the last part, it reads backwards to the first, and then sends the
//! parts page by page. It therefore never holds the whole event in memory. Wherever the stream started, it begins the
//! event only if the topic retains all parts.

use std::fmt::Write;

use tracing::error;

use super::{Kind, Phase, Stream};
use crate::broker::frame::AuthReason;
use crate::broker::{Chunk, Cut, frame};
use crate::domain::{Cursor, Part, Position};
use crate::node::history::{HistoryError, HistoryPage, HistoryQuery};
use crate::state::View;

/// How many messages are read at a time to reassemble an event. This many parts are about as large as a page of
/// history.
const MESSAGES_PER_PAGE: usize = 8;

/// The approximate CPU time for reading one page of an event's parts. It is charged to the client's rate limit.
const PAGE_READ_CPU_MICROS: usize = 200;

#[derive(Clone, Copy, Debug)]
pub(super) struct Reassembly {
    /// The position of the last part.
    last_part: Position,
    progress: ReassemblyProgress,
}

#[derive(Clone, Copy, Debug)]
enum ReassemblyProgress {
    NotStarted,
    /// The event is partly sent. Its SSE `data` line is unfinished, so nothing else may be written.
    SendingParts {
        /// The position after which the event's next parts are read.
        after: Position,
        parts_sent: usize,
        /// Whether the previous part ended with CR. An LF at the start of the next part then belongs to the same line
        /// break.
        is_after_cr: bool,
    },
    Done,
}

impl Stream {
    /// Whether the stream is in the middle of an event. If it ends now, its connection must be aborted, or readers
    /// would assume that the topic has ended.
    pub(crate) fn is_within_event(&self) -> bool {
        self.raw()
            .and_then(|raw| raw.reassembly)
            .is_some_and(|reassembly| matches!(reassembly.progress, ReassemblyProgress::SendingParts { .. }))
    }

    /// Whether an event at or before the stream's position has not been sent completely.
    pub(super) fn is_reassembling(&self) -> bool {
        self.raw()
            .and_then(|raw| raw.reassembly)
            .is_some_and(|reassembly| !matches!(reassembly.progress, ReassemblyProgress::Done))
    }

    /// The event that the stream is reassembling from its parts. `None` if there is none, or if the stream has ended.
    pub(super) fn reassembly(&self) -> Option<Reassembly> {
        self.raw().filter(|raw| !raw.has_sent_last_chunk)?.reassembly
    }

    fn set_reassembly(&mut self, reassembly: Option<Reassembly>) {
        if let Kind::Raw(raw) = &mut self.kind {
            raw.reassembly = reassembly;
        }
    }

    /// Splits a chunk after the last part of an event, and begins to reassemble that event. The rest of the chunk is
    /// queued until the event is sent.
    pub(super) fn split_at_multipart_event(&mut self, chunk: Chunk) -> Chunk {
        let Some((last_part, end)) = frame::find_last_part_marker(chunk.as_ref()) else { return chunk };
        let (before, rest) = chunk.as_ref().split_at(end);
        if !rest.is_empty() {
            self.output_queue.push(rest.into());
        }
        self.set_reassembly(Some(Reassembly { last_part, progress: ReassemblyProgress::NotStarted }));
        before.into()
    }

    /// Continues to reassemble an event from its parts. Returns the next chunk to send, if this call has produced one.
    pub(super) async fn continue_reassembly(
        &mut self,
        Reassembly { last_part, progress }: Reassembly,
    ) -> Option<Chunk> {
        let advanced = match self.auth.as_ref().and_then(|auth| auth.end_reason(&self.node)) {
            Some(reason) => Err(Cut::Auth(reason)),
            None => self.advance_reassembly(last_part, progress).await,
        };
        if self.is_revoked() {
            // The credential was revoked while the parts were read, so they must not be sent.
            return self.final_chunk(&Cut::Auth(AuthReason::Revoked));
        }

        match advanced {
            Ok((next, text)) => {
                self.set_reassembly(next.map(|progress| Reassembly { last_part, progress }));
                if !matches!(self.phase, Phase::Live) {
                    self.replay().bytes_sent += text.len() as u64;
                }
                if text.is_empty() { None } else { Some(text.as_bytes().into()) }
            }
            Err(cut) => self.final_chunk(&cut),
        }
    }

    async fn advance_reassembly(
        &self,
        last_part: Position,
        progress: ReassemblyProgress,
    ) -> Result<(Option<ReassemblyProgress>, String), Cut> {
        let (after, mut parts_sent, mut is_after_cr) = match progress {
            ReassemblyProgress::NotStarted => {
                return self.begin_event(last_part).await.map(|(progress, head)| (Some(progress), head));
            }
            ReassemblyProgress::SendingParts { after, parts_sent, is_after_cr } => (after, parts_sent, is_after_cr),
            // The replay limit is checked after each reassembled event, because one page of history may complete many
            // large events.
            ReassemblyProgress::Done if self.reached_replay_limit() => return Err(Cut::ReplayLimit),
            ReassemblyProgress::Done => return Ok((None, String::new())),
        };

        let page = self.read_parts(Some(after), last_part.next(), false).await?;
        let mut out = String::new();
        for message in &page.messages {
            let Some(part) = message.headers.part() else { continue };
            parts_sent += 1;
            if part.number != parts_sent {
                return Err(Cut::Gap);
            }

            let text = frame::unquoted(message.value.as_str());
            let text: &str = if is_after_cr { text.strip_prefix('\n').unwrap_or(&text) } else { &text };
            is_after_cr = text.ends_with('\r');
            out += &text.replace("\r\n", "\n").replace(['\r', '\n'], "\ndata: ");

            if message.position == last_part {
                // The id follows the data, so that a reader that is cut off earlier doesn't resume after the event.
                let _ = write!(out, "\nid: {}\n\n", Cursor { epoch: self.node.epoch(), position: last_part });
                return Ok((Some(ReassemblyProgress::Done), out));
            }
        }
        Ok((Some(ReassemblyProgress::SendingParts { after: page.next.ok_or(Cut::Gap)?, parts_sent, is_after_cr }), out))
    }

    /// Reads backwards from an event's last part to its first, to check that all parts are retained. Returns the state
    /// for sending them, and the beginning of the SSE event.
    async fn begin_event(&self, last_part: Position) -> Result<(ReassemblyProgress, String), Cut> {
        let mut before = last_part.next();
        let mut head = String::new();
        let mut later: Option<Part> = None;

        loop {
            let page = self.read_parts(None, before, true).await?;
            for message in &page.messages {
                let Some(part) = message.headers.part() else { continue };
                if later.map_or(message.position != last_part, |later| part.number + 1 != later.number) {
                    return Err(Cut::Gap);
                }
                if let (None, Some(kind)) = (later.replace(part), &message.kind) {
                    head = format!("event: {}\n", kind.as_str());
                }
                if part.number == 1 {
                    let after = Position::new(message.position.get() - 1);
                    return Ok((
                        ReassemblyProgress::SendingParts { after, parts_sent: 0, is_after_cr: false },
                        head + "data: ",
                    ));
                }
            }
            before = page.next.ok_or(Cut::Gap)?;
        }
    }

    async fn read_parts(&self, after: Option<Position>, before: Position, reverse: bool) -> Result<HistoryPage, Cut> {
        self.charge_cpu_time(PAGE_READ_CPU_MICROS).await;
        let topic = self.selection.topics.iter().next().expect("a raw stream has one topic");
        let query =
            HistoryQuery { after, before: Some(before), limit: MESSAGES_PER_PAGE, reverse, view: View::Retained };
        self.node.history(topic, query).await.map_err(|error| match error {
            HistoryError::TopicNotFound => Cut::Deleted,
            HistoryError::Storage(error) => {
                error!(error = &error as &dyn std::error::Error, "can't read history, ending a stream");
                Cut::Unreadable
            }
        })
    }
}
