//! The history phase of a stream: sends stored messages page by page, and reports gaps (missed messages) between them.
//!
//! A page and the gaps before it are read from the same state, and the page is sent whole or not at all. So a message
//! is never sent after a gap that includes it: each gap stands for one hole of its topic.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::registry::SlowStreamGuard;
use super::window::ReplayTopicWindow;
use super::{Phase, Stream};
use crate::broker::Chunk;
use crate::broker::frame::{self, GapReason};
use crate::domain::{Message, Position, TopicName};
use crate::node::history::{self, ReadError};
use crate::state::{Gap, HistoryScanContext, Machine, MessageRef, MessageSource, Missed, Page, PageLimit, View};

/// Page size. A stream whose client doesn't read holds one page in memory, plus the locations of the next messages.
const HISTORY_PAGE_LIMIT: PageLimit = PageLimit { messages: 256, bytes: 64 * 1024 };

/// The SSE comment that ends a stream which has reached `--replay-bytes-max`.
const REPLAY_LIMIT_COMMENT: &[u8] =
    b": this is all the history that one response may have (--replay-bytes-max); resume for more\n";

/// The state of a stream that is sending stored messages. Its size is bounded, however many topics and messages there
/// are.
#[derive(Debug, Default)]
pub(super) struct Replay {
    /// The topics and positions of the next messages to send.
    pub(super) backlog: VecDeque<MessageRef>,
    /// The topics to read next, each with the position of its next message. `backlog` is refilled from them.
    pub(super) window: ReplayTopicWindow,
    pub(super) scan_context: HistoryScanContext,
    /// The cost of the last search for topics with unread messages. It serves as the estimate for the next search.
    pub(super) search_cost: usize,
    /// The gaps ahead of the stream's position that the client was already told of, so that they aren't reported twice.
    pub(super) reported_gaps: BTreeMap<TopicName, Gap>,
    /// The deleted topics that the client has yet to be told of. They are reported before any more messages.
    pub(super) unreported_deletions: Vec<TopicName>,
    /// Counts the stream as slow if it reads history because it has fallen behind.
    pub(super) slow_stream_guard: Option<SlowStreamGuard>,
    /// The size of the history that the stream has sent.
    pub(super) bytes_sent: u64,
}

impl Stream {
    pub(super) fn replay(&mut self) -> &mut Replay {
        self.replay.get_or_insert_default()
    }

    /// Sends the next page of stored messages. If the topics in memory have no more, searches for further topics or
    /// switches to live delivery.
    pub(super) async fn send_history_page(&mut self) -> Result<(), ReadError> {
        let Phase::History { upto, gap_reason } = self.phase else { return Ok(()) };
        if self.announce_deletions() {
            return Ok(());
        }

        let node = self.node.clone();
        if self.replay().backlog.is_empty() {
            // A stream of the Mercure hub gets only the updates that pass its filter.
            match self.hub() {
                Some(_) => self.fill_backlog_with_hub_updates(upto, gap_reason).await?,
                None => self.replay().backlog = self.replay().window.take_next_messages(&node, upto),
            }
        }
        let Some(end) = self.replay().backlog.back().map(|message| message.position) else {
            self.search_more_topics_or_go_live(upto, gap_reason);
            return Ok(());
        };

        let replica = node.inner.consensus.replica();
        let (sources, gaps) = replica.read(|machine| self.replay().plan_page(machine));
        let mut last = sources.last().map_or(end, MessageSource::position);
        let positions: Vec<Position> = sources.iter().map(MessageSource::position).collect();
        let page = if let Some((page, count)) = self.node.inner.frame_cache.page(self.format, positions.iter().copied())
        {
            last = positions.get(count - 1).copied().unwrap_or(last);
            page
        } else {
            let loaded = match history::load(replica, sources).await {
                // A single node skips the damage. In a cluster, the stream ends instead, and the client resumes on
                // another node, or here after the repair.
                Err(error) if error.is_damage() && self.node.is_only_node() => {
                    return Box::pin(self.skip_damage(gap_reason)).await;
                }
                loaded => loaded?,
            };
            let Some(messages) = loaded else { return Ok(()) };
            self.encode_page(&messages)
        };
        // The credential may have been revoked while the page was loaded, or while the hub's history was searched.
        if self.is_revoked() {
            return Ok(());
        }

        let Replay { backlog, window, .. } = self.replay();
        let covered = backlog.partition_point(|message| message.position <= last);
        let mut topics = backlog.range(..covered).map(|message| &message.topic);
        let page = page.with_topic(topics.next().filter(|first| topics.all(|topic| topic == *first)).cloned());
        backlog.drain(..covered);

        let next = positions.first().copied().or_else(|| window.next_position_min()).unwrap_or(upto.next());
        self.announce_gaps(gap_reason, gaps, false, next);
        if !positions.is_empty() {
            self.push_page(page);
        }
        self.position = last;
        Ok(())
    }

    /// Sends the next page up to its first damaged message. If the page begins with damaged messages, reports them as a
    /// gap instead.
    async fn skip_damage(&mut self, gap_reason: GapReason) -> Result<(), ReadError> {
        let node = self.node.clone();
        let replica = node.inner.consensus.replica();
        let (sources, gaps) = replica.read(|machine| self.replay().plan_page(machine));
        let Some(first) = sources.first().map(MessageSource::position) else { return Ok(()) };
        let loaded = history::load_up_to_damage(replica, sources).await?;
        let Some((messages, last_lost)) = loaded else { return Ok(()) };
        if self.is_revoked() {
            return Ok(());
        }

        self.announce_gaps(gap_reason, gaps, false, first);
        if let Some(last) = messages.last().map(|message| message.position) {
            self.replay().drain_up_to(last);
            let page = self.encode_page(&messages);
            self.push_page(page);
            self.position = last;
        } else if let Some(last) = last_lost {
            let topics: Vec<_> = self.replay().drain_up_to(last).into_iter().collect();
            self.announce_gap(self.cursor(), GapReason::Retention, &topics, last.next());
            self.position = last;
        }
        Ok(())
    }

    /// Whether the stream ends because it has reached its limit of history bytes.
    pub(crate) fn reached_replay_limit(&self) -> bool {
        self.replay.as_ref().is_some_and(|replay| replay.bytes_sent >= self.history_bytes_max)
    }

    fn encode_page(&self, messages: &[Arc<Message>]) -> Chunk {
        let mut frames = String::new();
        let mut ends = Vec::with_capacity(messages.len());
        for message in messages {
            frame::message(message, self.node.epoch(), self.format, &mut frames);
            ends.push((message.position, frames.len()));
        }
        self.node.inner.frame_cache.insert(self.format, frames.as_bytes(), &ends)
    }

    pub(super) fn push_page(&mut self, page: Chunk) {
        let bytes = page.as_ref().len() as u64;
        self.push_messages(page);
        self.count_page(bytes);
    }

    /// Counts a page that was just queued towards the replay limit.
    pub(super) fn count_page(&mut self, bytes: u64) {
        self.replay().bytes_sent += bytes;
        if self.reached_replay_limit() {
            self.queue(REPLAY_LIMIT_COMMENT.into());
        }

        // When thousands of streams replay at once, a thread handling a publish would otherwise wait for the end
        // of this thread's time slice, which takes milliseconds.
        std::thread::yield_now();
    }
}

impl Replay {
    /// Returns the sources of the next page's messages, and a gap for each topic that has lost a backlog message within
    /// that page.
    fn plan_page(&self, machine: &Machine) -> (Vec<MessageSource>, Vec<(TopicName, Gap)>) {
        let Page { sources, more, .. } = machine.read_refs(&self.backlog, HISTORY_PAGE_LIMIT, View::Retained);
        let end = if more { sources.last().map(MessageSource::position) } else { None };
        let covered = self.backlog.iter().take_while(|message| end.is_none_or(|end| message.position <= end));

        let mut gaps = BTreeMap::new();
        for MessageRef { topic, position } in covered {
            if sources.binary_search_by_key(position, MessageSource::position).is_err() {
                gaps.entry(topic.clone()).or_insert_with(|| {
                    let missed = machine.loss_reason(topic, *position, View::Retained);
                    Gap { deleted: matches!(missed, Some(Missed::Deleted { .. })), missed }
                });
            }
        }
        (sources, gaps.into_iter().collect())
    }

    /// Takes the messages up to a position out of the backlog. Returns their topics.
    fn drain_up_to(&mut self, last: Position) -> BTreeSet<TopicName> {
        let covered = self.backlog.partition_point(|message| message.position <= last);
        self.backlog.drain(..covered).map(|message| message.topic).collect()
    }
}
