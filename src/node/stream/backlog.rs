//! The history phase of a stream: sends stored messages page by page, and reports gaps (missed messages) between them.
//!
//! Event ids pair a position with the epoch, which changes on a restore.

use super::{Phase, Stream};
use crate::broker::Chunk;
use crate::broker::frame::{self, GapReason};
use crate::domain::Position;
use crate::node::history::{self, ReadError};
use crate::state::{MessageSource, PageLimit};

/// Page size. A stream whose client doesn't read holds one page in memory, plus the locations of the next messages.
const PAGE: PageLimit = PageLimit { messages: 256, bytes: 64 * 1024 };

impl Stream {
    /// Sends the next page, or goes live after the last one.
    pub(super) async fn history(&mut self) -> Result<(), ReadError> {
        let Phase::History { upto, gap_reason } = self.phase else { return Ok(()) };
        if self.backlog.is_empty() {
            // A stream of the Mercure hub gets only the updates that pass its filter.
            match self.hub {
                Some(_) => self.locate_updates(upto, gap_reason).await?,
                None => self.locate(upto, gap_reason),
            }
        }
        let Some(end) = self.backlog.back().map(|message| message.position) else {
            self.position = self.position.max(upto);
            self.go_live();
            return Ok(());
        };
        let replica = self.node.inner.consensus.replica();
        // Each slot is a message in memory, or its location in the store.
        let sources = replica.read(|machine| machine.read_refs(&self.backlog, PAGE)).slots;
        let last = sources.last().map_or(end, MessageSource::position);
        let mut positions: Vec<Position> = sources.iter().map(MessageSource::position).collect();
        let cache = &self.node.inner.frame_cache;
        if let Some((page, count)) = cache.page(self.format, positions.iter().copied()) {
            positions.truncate(count);
            self.push_history(page, &positions, positions.last().copied().unwrap_or(last), gap_reason);
            return Ok(());
        }
        let messages = history::load(replica, sources).await?;
        if self.is_revoked() {
            return Ok(());
        }
        let (mut frames, mut ends) = (String::new(), Vec::with_capacity(messages.len()));
        for message in &messages {
            frame::message(message, self.node.epoch(), self.format, &mut frames);
            ends.push((message.position, frames.len()));
        }
        self.node.inner.frame_cache.insert(self.format, frames.as_bytes(), &ends);
        positions = messages.iter().map(|message| message.position).collect();
        self.push_history(frames.as_bytes().into(), &positions, last, gap_reason);
        Ok(())
    }

    /// Whether the stream ends because it has reached its limit of history bytes.
    #[must_use]
    pub fn reached_replay_limit(&self) -> bool {
        self.history_bytes >= self.history_bytes_max
    }

    /// Fills the backlog with the locations of the next messages, and reports gaps before them.
    fn locate(&mut self, upto: Position, gap_reason: GapReason) {
        // Both in one read: a message that is evicted later is detected as missing when its page is loaded.
        let (backlog, gaps) = self.node.inner.consensus.replica().read(|machine| {
            // `selection` is the stream's topics; `tails`, where each starts if only its last messages were requested.
            let backlog = match &self.tails {
                None => machine.locate(&self.selection, self.position, upto),
                Some(tails) => machine.locate_tails(tails, self.position, upto),
            };
            (backlog, self.gaps(machine))
        });
        self.backlog = backlog;
        let next = self.backlog.front().map(|message| message.position);
        self.announce_gaps(gap_reason, gaps, next);
    }

    /// Queues the page with the messages at `sent`. First reports a gap if any messages up to `last` were evicted after
    /// the lookup.
    fn push_history(&mut self, page: Chunk, sent: &[Position], last: Position, gap_reason: GapReason) {
        let covered = self.backlog.partition_point(|message| message.position <= last);
        let covered: Vec<_> = self.backlog.drain(..covered).map(|message| message.topic).collect();
        if sent.len() < covered.len() {
            let replica = self.node.inner.consensus.replica();
            let gaps = replica.read(|machine| covered.iter().filter_map(|topic| self.gap(machine, topic)).collect());
            self.announce_gaps(gap_reason, (gaps, false), sent.first().copied());
        }
        if !sent.is_empty() {
            self.history_bytes += page.as_ref().len() as u64;
            self.pending.push_back(page);
            // When thousands of streams replay at once, a thread handling a publish would otherwise wait for the end
            // of this thread's time slice, which takes milliseconds.
            std::thread::yield_now();
        }
        self.position = last;
    }
}
