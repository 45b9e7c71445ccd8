//! Reads the webhook's messages in order, and finds those that are lost.
//!
//! While the receiver keeps up, they come from the broker's [tap](Tap). Older ones come from the state, including its
//! backlog.

use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tracing::error;

use crate::broker::{Tap, Tapped};
use crate::domain::{Message, Position, Selection, TopicName};
use crate::node::history::{self, ReadError};
use crate::node::{CpuAccount, Node};
use crate::state::{
    HistoryScan, Machine, MessageRef, MessageSource, Missed, PageLimit, UnreadMessages, View, WantedMessages,
};

/// Enough for several requests to the receiver.
const PAGE_LIMIT: PageLimit = PageLimit { messages: 500, bytes: 1024 * 1024 };

/// How often the cursor moves past the messages of other topics, so that the next leader has little to search.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// The delay after the disk couldn't be read. Damaged rows are repaired in the meantime.
const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct WebhookFeed {
    node: Node,
    selection: Arc<Selection>,
    tap: Tap,
    /// Every selected message up to here was returned, or reported as lost.
    position: Position,
    /// Set while the feed reads from the state.
    replay: Option<Replay>,
}

#[derive(Debug, Default)]
pub(crate) struct FeedPage {
    /// The messages before this page that their topics no longer keep.
    pub(crate) evicted: LostMessages,
    /// The messages before this page that were deleted with their topics.
    pub(crate) deleted: LostMessages,
    pub(crate) messages: Vec<Arc<Message>>,
    /// The next page continues after this position.
    pub(crate) up_to: Position,
}

/// The topics that have lost messages.
#[derive(Debug, Default)]
pub(crate) struct LostMessages {
    pub(crate) topics: BTreeSet<TopicName>,
    /// Whether further topics may be affected.
    pub(crate) is_truncated: bool,
}

/// The messages up to a position that have yet to be read from the state.
#[derive(Debug)]
struct Replay {
    up_to: Position,
    next: VecDeque<MessageRef>,
    later: UnreadMessages,
}

impl Node {
    /// Begins to read the selected messages after a position. There must be only one feed at a time.
    pub(crate) fn webhook_feed(&self, selection: &Selection, position: Position) -> WebhookFeed {
        let selection = Arc::new(selection.clone());
        let tap = self.inner.broker.tap(Arc::clone(&selection));
        WebhookFeed { node: self.clone(), selection, tap, position, replay: None }
    }
}

impl WebhookFeed {
    /// Waits for messages or losses. From time to time, it also returns a page that only advances the position.
    pub(crate) async fn next(&mut self) -> FeedPage {
        let mut page = FeedPage::default();
        let mut progress_due = Instant::now() + PROGRESS_INTERVAL;
        while page.messages.is_empty() {
            if self.replay.is_some() {
                if let Err(error) = self.read_from_state(&mut page).await {
                    error!(error = &error as &dyn Error, "can't read the webhook's messages");
                    sleep(RETRY_AFTER).await;
                }
                continue;
            }

            match self.tap.take(self.position, PAGE_LIMIT) {
                Tapped::Behind { up_to } => {
                    self.search_state(up_to, &mut page).await;
                    // The backlog may hold messages of topics that are no longer selected.
                    progress_due = Instant::now();
                }
                Tapped::Messages { messages, up_to } => {
                    page.messages = messages;
                    self.position = up_to;
                    let is_idle = page.messages.is_empty() && page.evicted.is_empty() && page.deleted.is_empty();
                    if !is_idle || timeout_at(progress_due, self.tap.changed()).await.is_err() {
                        break;
                    }
                }
            }
        }
        FeedPage { up_to: self.position, ..page }
    }

    /// Finds the topics that have messages up to a position, and those that have lost some.
    async fn search_state(&mut self, up_to: Position, page: &mut FeedPage) {
        let wanted = WantedMessages::After(self.position);
        let mut scan = HistoryScan::new(Arc::clone(&self.selection), wanted, up_to).with_view(View::WithBacklog);
        let found = loop {
            match self.node.inner.consensus.replica().read(|machine| scan.step(machine)) {
                ControlFlow::Continue(work) => {
                    // One more than a page names, to tell that the list is incomplete.
                    scan.found.truncate_gaps(LostMessages::TOPICS_MAX + 1);
                    self.node.charge_cpu_time(CpuAccount::default(), work).await;
                }
                ControlFlow::Break(found) => break found,
            }
        };

        for (topic, gap) in found.gaps.into_vec() {
            page.add_loss(topic, gap.missed);
        }
        page.deleted.is_truncated |= found.has_unnamed_gap;
        self.replay = Some(Replay { up_to, next: VecDeque::new(), later: found.unread });
    }

    async fn read_from_state(&mut self, page: &mut FeedPage) -> Result<(), ReadError> {
        let Some(replay) = &mut self.replay else { return Ok(()) };
        let replica = self.node.inner.consensus.replica();
        let Some((sources, mut last)) = replica.read(|machine| replay.plan_page(machine)) else {
            self.position = replay.up_to;
            self.replay = None;
            return Ok(());
        };

        let loaded = match history::load(replica, sources.clone()).await {
            // A single node can't repair the damage, so it reports the damaged messages as lost.
            Err(error) if error.is_damage() && self.node.is_only_node() => {
                history::load_up_to_damage(replica, sources).await?.map(|(messages, last_damaged)| {
                    last = messages.last().map(|message| message.position).or(last_damaged).unwrap_or(last);
                    messages
                })
            }
            loaded => loaded?,
        };
        // Without a result, a message was dropped while it was loaded. The next plan leaves it out.
        let Some(messages) = loaded else { return Ok(()) };

        while let Some(MessageRef { topic, position }) = replay.next.pop_front_if(|next| next.position <= last) {
            if messages.binary_search_by_key(&position, |message| message.position).is_err() {
                let reason = replica.read(|machine| machine.loss_reason(&topic, position, View::WithBacklog));
                page.add_loss(topic, reason.or(Some(Missed::Evicted { up_to: position })));
            }
        }
        page.messages = messages;
        self.position = last;
        Ok(())
    }
}

impl Replay {
    /// Returns the sources of the next messages, and the last position that they cover. `None` if no messages are left.
    fn plan_page(&mut self, machine: &Machine) -> Option<(Vec<MessageSource>, Position)> {
        while self.next.len() < PAGE_LIMIT.messages {
            let mut more = self.later.take_next_batch(machine, self.up_to);
            if more.is_empty() {
                break;
            }
            self.next.append(&mut more);
        }

        let end = self.next.back()?.position;
        let page = machine.read_refs(&self.next, PAGE_LIMIT, View::WithBacklog);
        let last = page.sources.last().filter(|_| page.more).map_or(end, MessageSource::position);
        Some((page.sources, last))
    }
}

impl FeedPage {
    fn add_loss(&mut self, topic: TopicName, missed: Option<Missed>) {
        match missed {
            Some(Missed::Evicted { .. }) => self.evicted.add(topic),
            Some(Missed::Deleted { .. }) => self.deleted.add(topic),
            None => {}
        }
    }
}

impl LostMessages {
    /// The most topics that a gap names.
    const TOPICS_MAX: usize = 100;

    pub(crate) fn of(topic: TopicName) -> Self {
        Self { topics: BTreeSet::from([topic]), is_truncated: false }
    }

    pub(crate) fn add(&mut self, topic: TopicName) {
        self.topics.insert(topic);
        if self.topics.len() > Self::TOPICS_MAX {
            self.topics.pop_last();
            self.is_truncated = true;
        }
    }

    pub(crate) fn extend(&mut self, more: Self) {
        self.is_truncated |= more.is_truncated;
        for topic in more.topics {
            self.add(topic);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.topics.is_empty() && !self.is_truncated
    }
}
