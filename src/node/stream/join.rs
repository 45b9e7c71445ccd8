//! Sends the [parts](Part) of a large event to a raw stream as one event.
//!
//! The stream first skips the parts. When it reaches the last part, it reads backwards to the first, and then sends the
//! parts page by page. It therefore never holds the whole event in memory. Wherever the stream started, it begins the
//! event only if the topic retains all parts.

use std::fmt::Write;

use tracing::error;

use super::{Kind, Phase, Stream};
use crate::broker::{Chunk, Cut, frame};
use crate::domain::{Cursor, Part, Position};
use crate::node::history::{HistoryError, HistoryPage, HistoryQuery};

/// The number of messages per page. This many parts are about as large as a page of history.
const PAGE_MESSAGES: usize = 8;

/// The approximate cost of reading a page, which is charged to the client.
const PAGE_MICROS: usize = 200;

#[derive(Clone, Copy, Debug)]
pub(super) struct Join {
    /// The position of the last part.
    last: Position,
    step: Step,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Begin,
    /// A `data` line is open, so no other event can follow.
    Within {
        /// Where the next page begins.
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
        self.raw().and_then(|raw| raw.join).is_some_and(|join| matches!(join.step, Step::Within { .. }))
    }

    /// Whether an event at or before the stream's position has not been sent completely.
    pub(super) fn is_joining(&self) -> bool {
        self.raw().and_then(|raw| raw.join).is_some_and(|join| !matches!(join.step, Step::Done))
    }

    /// The event that the stream is reassembling, unless the stream has concluded.
    pub(super) fn join(&self) -> Option<Join> {
        self.raw().filter(|raw| !raw.is_concluded)?.join
    }

    fn set_join(&mut self, join: Option<Join>) {
        if let Kind::Raw(raw) = &mut self.kind {
            raw.join = join;
        }
    }

    /// Splits a chunk after the last part of an event, and begins to reassemble that event. The rest of the chunk is
    /// queued until the event is sent.
    pub(super) fn up_to_join(&mut self, chunk: Chunk) -> Chunk {
        let Some((last, end)) = frame::last_part_in(chunk.as_ref()) else { return chunk };
        let (before, rest) = chunk.as_ref().split_at(end);
        if !rest.is_empty() {
            self.pending.push(rest.into());
        }
        self.set_join(Some(Join { last, step: Step::Begin }));
        before.into()
    }

    /// The next chunk of the event, if this step has one.
    pub(super) async fn continue_join(&mut self, Join { last, step }: Join) -> Option<Chunk> {
        let advanced = match self.auth.as_ref().and_then(|auth| auth.end_reason(&self.node)) {
            Some(reason) => Err(Cut::Auth(reason)),
            None => self.advance(last, step).await,
        };
        match advanced {
            Ok((next, text)) => {
                self.set_join(next.map(|step| Join { last, step }));
                if !matches!(self.phase, Phase::Live) {
                    self.replay().bytes += text.len() as u64;
                }
                if text.is_empty() { None } else { Some(text.as_bytes().into()) }
            }
            Err(cut) => self.conclude(&cut),
        }
    }

    async fn advance(&self, last: Position, step: Step) -> Result<(Option<Step>, String), Cut> {
        let (after, mut parts_sent, mut is_after_cr) = match step {
            Step::Begin => return self.begin_event(last).await.map(|(step, head)| (Some(step), head)),
            Step::Within { after, parts_sent, is_after_cr } => (after, parts_sent, is_after_cr),
            // One page may hold the last parts of many events.
            Step::Done if self.reached_replay_limit() => return Err(Cut::ReplayLimit),
            Step::Done => return Ok((None, String::new())),
        };

        let page = self.read_parts(Some(after), last.next(), false).await?;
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

            if message.position == last {
                // The id follows the data, so that a reader that is cut off earlier doesn't resume after the event.
                let _ = write!(out, "\nid: {}\n\n", Cursor { epoch: self.node.epoch(), position: last });
                return Ok((Some(Step::Done), out));
            }
        }
        Ok((Some(Step::Within { after: page.next.ok_or(Cut::Gap)?, parts_sent, is_after_cr }), out))
    }

    /// Reads back to the first part. Other messages may lie between the parts.
    async fn begin_event(&self, last: Position) -> Result<(Step, String), Cut> {
        let mut before = last.next();
        let mut head = String::new();
        let mut later: Option<Part> = None;

        loop {
            let page = self.read_parts(None, before, true).await?;
            for message in &page.messages {
                let Some(part) = message.headers.part() else { continue };
                if later.map_or(message.position != last, |later| part.number + 1 != later.number) {
                    return Err(Cut::Gap);
                }
                if let (None, Some(kind)) = (later.replace(part), &message.kind) {
                    head = format!("event: {}\n", kind.as_str());
                }
                if part.number == 1 {
                    let after = Position::new(message.position.get() - 1);
                    return Ok((Step::Within { after, parts_sent: 0, is_after_cr: false }, head + "data: "));
                }
            }
            before = page.next.ok_or(Cut::Gap)?;
        }
    }

    async fn read_parts(&self, after: Option<Position>, before: Position, reverse: bool) -> Result<HistoryPage, Cut> {
        self.pace(PAGE_MICROS).await;
        let topic = self.selection.topics.iter().next().expect("a raw stream has one topic");
        let query = HistoryQuery { after, before: Some(before), limit: PAGE_MESSAGES, reverse };
        self.node.history(topic, query).await.map_err(|error| match error {
            HistoryError::TopicNotFound => Cut::Deleted,
            HistoryError::Storage(error) => {
                error!(error = &error as &dyn std::error::Error, "can't read history, ending a stream");
                Cut::Unreadable
            }
        })
    }
}
