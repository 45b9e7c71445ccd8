//! A stream of the latest values: a reader that can't keep up skips to the newest message of each topic.
//!
//! While its reader keeps up, such a stream is live like any other. In place of history, it has *rounds*. A round visits
//! the topics that have changed, in the order of their names, so each gets its turn. It reads a topic's newest message
//! only when the connection is ready for it. The first round sends all topics, and so does a round that begins before
//! the oldest deletion that the node remembers. Such a round begins with `repl.reset`.
//!
//! A round costs many times as much as live delivery, and leads back to it only if it is quick. Streams therefore begin
//! their rounds in turns, a few at a time, and a small round runs without yielding.
//!
//! The node keeps nothing between two connections: each [`EventId`] says how far the round has come.
//!
//! Invariants:
//! - The stream's position is at least that of everything it has sent. Another node waits until it has reached that
//!   position, so no topic goes backwards.
//! - The stream goes live only if it has sent nothing newer than the start of its subscription to the broker, for the
//!   same reason. Otherwise another round follows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::lag::Lag;
use super::{Phase, Start, Stream};
use crate::broker::frame::{self, Control, GapReason};
use crate::domain::{Backlog, EventId, Message, Position, RoundProgress, TopicName};
use crate::node::history::{self, ReadError};
use crate::state::{ChangeScan, Machine, PageLimit, Search, TopicChange};

/// How long a stream may begin further rounds without waiting for another turn. A distant reader needs several round trips
/// for its first round, and then a few shorter rounds.
const TURN_LENGTH: Duration = Duration::from_secs(2);

/// A page ages while it is written, so it is small: a quarter of a second at 500 kbit/s.
const PAGE_LIMIT: PageLimit = PageLimit { messages: 32, bytes: 8 * 1024 };

/// The size limit of [`Latest::sent_ahead`]. The newest message of a further topic may be sent twice.
const SENT_AHEAD_TOPICS_MAX: usize = 4 * 1024;

/// Asks for a stream of the latest values.
#[derive(Clone, Debug, Default)]
pub(crate) struct LatestRequest {
    /// What the client lacks before the cursor at which the stream starts.
    pub(crate) backlog: Option<Backlog>,
}

/// The state that is specific to a stream of the latest values.
#[derive(Debug)]
pub(super) struct Latest {
    /// What the reader lacks before the stream's position. It is `None` while the stream is live.
    backlog: Option<Backlog>,
    /// The topics that were sent with a change from after the start of their round, and the position of that change.
    /// The next round doesn't repeat it.
    sent_ahead: BTreeMap<TopicName, Position>,
    pub(super) lag: Lag,
    turn_began: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Round {
    since: Position,
    /// After the round, the reader has every topic as of this position or later.
    upto: Position,
    /// Whether the round began on an earlier connection, so that `upto` may be long ago.
    is_resumed: bool,
    scan: ChangeScan,
    page_limit: PageLimit,
    /// The work of searching that the client has yet to be charged for.
    uncharged_work: usize,
}

/// What a round does next.
enum Step {
    /// The node has forgotten deletions that the reader may need.
    StartOver,
    Searched {
        work: usize,
    },
    Send(Vec<(TopicName, Option<TopicChange>)>),
    Finish,
}

impl Latest {
    pub(super) fn new(LatestRequest { backlog }: LatestRequest) -> Self {
        Self { backlog, sent_ahead: BTreeMap::new(), lag: Lag::default(), turn_began: None }
    }
}

impl Stream {
    pub(crate) fn is_latest(&self) -> bool {
        self.latest.is_some()
    }

    /// The id from which a client resumes if it has received everything that was sent.
    pub(super) fn event_id(&self) -> EventId {
        EventId { cursor: self.cursor(), backlog: self.latest.as_ref().and_then(|latest| latest.backlog.clone()) }
    }

    /// Enters the first phase. `from` is the position at which the subscription to the broker begins.
    pub(super) fn start_latest(&mut self, start: Start, from: Position) {
        self.registration.record_start(Position::ZERO);
        self.position = match start {
            Start::Cursor(cursor) if !self.node.is_foreign(cursor) => cursor.position,
            Start::Cursor(_) | Start::Now | Start::Earliest | Start::Since(_) => return self.forget_cursor(),
        };
        if self.position > from { self.begin_waiting_for_cursor() } else { self.request_round() }
    }

    /// Sends all topics to a reader that has no valid cursor.
    pub(super) fn forget_cursor(&mut self) {
        self.position = Position::ZERO;
        self.start_over();
    }

    fn start_over(&mut self) {
        let Some(latest) = &mut self.latest else { return };
        latest.backlog = Some(Backlog::default());
        latest.sent_ahead.clear();
        self.request_round();
    }

    /// Leaves live delivery if messages have waited too long for the reader.
    pub(super) fn skip_ahead_if_lagging(&mut self) {
        let Some(latest) = &mut self.latest else { return };
        if !matches!(self.phase, Phase::Live) || !latest.lag.is_measuring() {
            return;
        }

        if self.subscription.resume_position().is_some() {
            latest.lag.clear();
        } else if latest.lag.is_too_slow_at(self.position) {
            self.mark_slow();
            self.request_round();
        }
    }

    pub(super) fn request_round(&mut self) {
        let Some(latest) = &mut self.latest else { return };
        latest.backlog.get_or_insert(Backlog { since: self.position, progress: None });
        self.phase = Phase::RoundDue;
    }

    /// Waits for the stream's turn, and begins a round. A poll needs no turn, since it ends before it could fall behind.
    pub(super) async fn begin_round_in_turn(&mut self) {
        let is_poll = self.is_poll();
        let Some(latest) = &mut self.latest else { return };
        let has_turn = latest.turn_began.is_some_and(|began| began.elapsed() < TURN_LENGTH);
        if !has_turn && !is_poll {
            self.node.overload().wait_to_begin_round().await;
            latest.turn_began = Some(Instant::now());
        }
        self.begin_round();
    }

    fn begin_round(&mut self) {
        let Some(latest) = &mut self.latest else { return };
        let Backlog { since, progress } = latest.backlog.clone().expect("a due round has a backlog");
        latest.sent_ahead.retain(|_, position| since < *position);

        let subscribed_at = self.subscription.resubscribe();
        self.position = self.position.max(subscribed_at);
        latest.lag.clear();
        latest.lag.aim_at(self.position);
        self.registration.record_retained_messages_omitted(self.position);

        let is_resumed = progress.is_some();
        let upto = progress.as_ref().map_or(subscribed_at.max(since), |progress| progress.upto);
        let scan =
            ChangeScan::new(Arc::clone(&self.selection), since, upto, progress.map(|progress| progress.last_topic));
        let round = Round { since, upto, is_resumed, scan, page_limit: PAGE_LIMIT, uncharged_work: 0 };
        self.phase = Phase::Round(Box::new(round));

        if since == Position::ZERO && !is_resumed {
            self.push_control(&Control::Reset {});
            self.has_sent_ready_event = false;
        }
    }

    /// Does a bounded amount of the round.
    pub(super) async fn continue_round(&mut self) -> Result<(), ReadError> {
        let (Phase::Round(round), Some(latest)) = (&mut self.phase, &self.latest) else { return Ok(()) };
        match self.node.inner.consensus.replica().read(|machine| round.next_step(machine, &latest.sent_ahead)) {
            Step::StartOver => self.start_over(),
            Step::Searched { work } => {
                // Charging yields, and topics change meanwhile. So a small search is charged only after its round.
                round.uncharged_work += work;
                if round.uncharged_work >= Search::NAMES_PER_STEP {
                    let work = std::mem::take(&mut round.uncharged_work);
                    self.charge_cpu_time(work).await;
                }
                self.keep_alive();
            }
            Step::Send(page) => self.send_changes(page).await?,
            Step::Finish => {
                let work = round.uncharged_work;
                self.finish_round();
                self.charge_cpu_time(work).await;
            }
        }
        Ok(())
    }

    async fn send_changes(&mut self, page: Vec<(TopicName, Option<TopicChange>)>) -> Result<(), ReadError> {
        let sources = page.iter().filter_map(|(_, change)| change.as_ref()?.newest.clone()).collect();
        let loaded = history::load(self.node.inner.consensus.replica(), sources).await;
        if self.is_revoked() {
            return Ok(());
        }

        let Phase::Round(round) = &mut self.phase else { return Ok(()) };
        let messages = match loaded {
            // A single node can't repair the damage. It finds the damaged topics by reading one at a time.
            Err(error) if error.is_damage() && self.node.is_only_node() => {
                round.page_limit.messages = 1;
                let [(topic, _)] = page.as_slice() else { return Ok(()) };
                self.announce_gap(
                    self.cursor(),
                    GapReason::Retention,
                    std::slice::from_ref(topic),
                    self.position.next(),
                );
                Some(Vec::new())
            }
            loaded => loaded?,
        };
        // A message was replaced while it was loaded. The next step reads the newer one.
        let Some(messages) = messages else { return Ok(()) };

        let mut events = String::new();
        for (topic, change) in page {
            let message = messages.iter().find(|message| message.topic == topic).map(Arc::as_ref);
            self.encode_change(&topic, change.as_ref(), message, &mut events);
        }
        if events.is_empty() {
            return Ok(());
        }

        self.registration.record_retained_messages_omitted(self.position);
        if messages.is_empty() {
            // Unlike a message, a deletion doesn't always end a poll, since every poll at its position repeats it.
            self.queue(events.as_bytes().into());
            self.count_page(events.len() as u64);
        } else {
            self.push_page(events.as_bytes().into());
        }
        Ok(())
    }

    /// Encodes the events of the round's next topic, and moves past that topic.
    fn encode_change(
        &mut self,
        topic: &TopicName,
        change: Option<&TopicChange>,
        newest: Option<&Message>,
        out: &mut String,
    ) {
        let (Phase::Round(round), Some(latest)) = (&mut self.phase, &mut self.latest) else { return };
        round.scan.advance_past(topic);
        let Some(change) = change else { return };

        self.position = self.position.max(change.position);
        if change.position > round.upto && latest.sent_ahead.len() < SENT_AHEAD_TOPICS_MAX {
            latest.sent_ahead.insert(topic.clone(), change.position);
        }

        let progress = Some(RoundProgress { upto: round.upto, last_topic: topic.clone() });
        let backlog_before = latest.backlog.replace(Backlog { since: round.since, progress });
        let id = self.event_id();

        if change.is_removed {
            // If the topic was created again, a client that resumes after the deletion still needs its message.
            let backlog = if newest.is_some() { backlog_before } else { id.backlog.clone() };
            let deletion = Control::Topic { topic, deleted: true };
            frame::control(&deletion, EventId { cursor: id.cursor, backlog }, out);
            if let Some(poll) = self.poll_mut() {
                poll.note_control_event(&deletion);
            }
        }
        if let Some(message) = newest {
            frame::message_with_id(message, self.node.epoch(), self.format, id, out);
        }
    }

    fn finish_round(&mut self) {
        let is_poll = self.is_poll();
        let (Phase::Round(round), Some(latest)) = (&self.phase, &mut self.latest) else { return };
        let Round { since, upto, is_resumed, .. } = **round;

        if !is_resumed && self.position <= self.subscription.start_position() {
            latest.backlog = None;
            return self.go_live();
        }

        // A fast reader goes live after another short round, and `repl.ready` then says that it gets every message.
        latest.backlog = Some(Backlog { since: upto, progress: None });
        let is_slow = latest.lag.has_written_for_long();
        // A resumed round leaves the reader as of long ago, but one that began with `repl.reset` needs its `repl.ready`.
        if (is_slow || is_poll) && (!is_resumed || since == Position::ZERO) {
            self.announce_ready(upto);
        }
        if is_slow {
            self.mark_slow();
        }
        self.request_round();
    }
}

impl Round {
    fn next_step(&mut self, machine: &Machine, sent_ahead: &BTreeMap<TopicName, Position>) -> Step {
        if !machine.knows_deletions_since(self.since) {
            return Step::StartOver;
        }
        if let Some(work) = self.scan.step(machine) {
            return Step::Searched { work };
        }

        let mut page = Vec::new();
        let mut bytes = 0;
        for topic in self.scan.topics().take(self.page_limit.messages) {
            let change = machine.change_since(topic, sent_ahead.get(topic).copied().unwrap_or(self.since), self.upto);
            bytes += change.as_ref().map_or(0, |change| change.size_bytes);
            if !page.is_empty() && bytes > self.page_limit.bytes {
                break;
            }
            page.push((topic.clone(), change));
        }
        if page.is_empty() { Step::Finish } else { Step::Send(page) }
    }
}
