//! Scans a stream's topics incrementally for the messages that it has to read and those that it has missed.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::gap::LossCounters;
use super::history::cursor_before;
use crate::domain::{Position, Selection, Timestamp, TopicName};
use crate::state::topics::topic::{Topic, TopicId};
use crate::state::{Gap, Machine, Missed, Search, UnreadMessages, View};

/// Which messages a stream wants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WantedMessages {
    After(Position),
    /// The messages from the first one published at this time or later. If that message was evicted or deleted, the
    /// stream has a gap.
    Since(Timestamp),
    /// All retained messages.
    Retained,
    /// This many of each topic's newest messages.
    Tail(u64),
    /// The messages that an earlier scan of the topics [left out](UnreadMessages::left_out) to save memory. Only losses
    /// since that scan began count as gaps.
    Rest(Position, HistoryScanContext),
}

/// What a scan of a stream's topics passes to the later scan that finds its [remaining messages](WantedMessages::Rest):
/// when it began, and how many messages per topic are wanted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HistoryScanContext {
    started_at: LossCounters,
    tail_messages: Option<u64>,
}

/// An incremental scan of a stream's topics that finds their unread messages and gaps. Log entries may be applied
/// between its steps, and may remove messages from a topic that was already visited. Such a loss is noticed when the
/// topic's next [unread message](UnreadMessages) turns out to be missing, or by the next scan.
#[derive(Debug)]
pub(crate) struct HistoryScan {
    selection: Arc<Selection>,
    wanted: WantedMessages,
    up_to: Position,
    /// The search for topics that match the selection's patterns, or `None` before the first call of [`Self::step`].
    search: Option<Search>,
    /// How many of the selection's patterns have been checked for gaps in deleted topics whose tombstones were dropped.
    patterns_checked_for_gaps: usize,
    /// The result so far. It grows with the number of topics, unless the caller truncates it between steps.
    pub(crate) found: HistoryScanResult,
}

/// What a [scan](HistoryScan) of a stream's topics has found: where the stream starts, its unread messages and its
/// gaps.
#[derive(Debug, Default)]
pub(crate) struct HistoryScanResult {
    /// The stream starts after this position.
    pub(crate) start_after: Position,
    /// The position of the first wanted message that can be read, even if it lies beyond the scan's upper bound.
    pub(crate) first_readable: Option<Position>,
    pub(crate) unread: UnreadMessages,
    pub(crate) gaps: InTopicCreationOrder<(TopicName, Gap)>,
    /// Whether a pattern may have matched a deleted topic with missed messages, whose name is unknown because its
    /// tombstone was dropped.
    pub(crate) has_unnamed_gap: bool,
    /// The topics whose history is incomplete, because they have evicted messages, or have ended and expired. Only
    /// [`WantedMessages::Retained`] fills this.
    pub(crate) truncated_topics: InTopicCreationOrder<TopicName>,
    pub(crate) scan_context: HistoryScanContext,
    /// For a stream that starts at a time, the highest position that is known to have been published before that time.
    last_position_before_start_time: Position,
    /// An upper bound for the positions of messages in selected topics that were deleted. It covers the topics that
    /// match a selected pattern and whose tombstones were dropped. For [`WantedMessages::Since`], it covers all other
    /// deleted topics too.
    last_deleted_position: Position,
}

/// Per-topic values, sorted with deleted topics first, and then existing topics in the order of their creation.
#[derive(Debug)]
pub(crate) struct InTopicCreationOrder<T> {
    items: BTreeMap<(Option<TopicId>, usize), T>,
    insertion_count: usize,
}

impl HistoryScan {
    /// Prepares a scan of the selected topics for the wanted messages up to the position `up_to`.
    pub(crate) fn new(selection: Arc<Selection>, wanted: WantedMessages, up_to: Position) -> Self {
        let (start_after, tail_messages) = match wanted {
            WantedMessages::After(cursor) => (cursor, None),
            WantedMessages::Rest(cursor, earlier) => (cursor, earlier.tail_messages),
            WantedMessages::Tail(count) => (up_to, Some(count)),
            WantedMessages::Since(_) | WantedMessages::Retained => (up_to, None),
        };
        let found = HistoryScanResult {
            start_after,
            scan_context: HistoryScanContext { tail_messages, ..HistoryScanContext::default() },
            ..HistoryScanResult::default()
        };
        Self { selection, wanted, up_to, search: None, patterns_checked_for_gaps: 0, found }
    }

    /// Chooses which messages count as readable. Without this call, those are the retained ones.
    pub(crate) fn with_view(mut self, view: View) -> Self {
        self.found.unread.view = view;
        self
    }

    /// Runs the whole scan without pausing, for a selection that is known to have few topics.
    pub(crate) fn finish(mut self, machine: &Machine) -> HistoryScanResult {
        loop {
            if let ControlFlow::Break(found) = self.step(machine) {
                return found;
            }
        }
    }

    /// Scans a bounded number of topics. Returns the result if the scan is complete, and otherwise the work done, in
    /// names examined.
    pub(crate) fn step(&mut self, machine: &Machine) -> ControlFlow<HistoryScanResult, usize> {
        let Self { selection, wanted, up_to, search, patterns_checked_for_gaps, found } = self;
        let search = search.get_or_insert_with(|| found.visit_named_topics(machine, selection, *wanted, *up_to));

        if !search.is_done() {
            let work = search.step(machine, |name| {
                if !selection.topics.contains(name) {
                    found.visit_topic(machine, name, *wanted, *up_to);
                }
                ControlFlow::Continue(())
            });
            if !search.is_done() || work > Search::UNCHARGED_NAMES_MAX {
                return ControlFlow::Continue(work);
            }
        }

        let checks_dropped_tombstones = match *wanted {
            WantedMessages::After(_) | WantedMessages::Since(_) => true,
            WantedMessages::Rest(_, earlier) => machine.may_have_dropped_tombstones_since(earlier.started_at),
            WantedMessages::Retained | WantedMessages::Tail(_) => false,
        };
        if checks_dropped_tombstones {
            // Look for gaps in deleted topics whose tombstones were dropped. This follows the search for topics,
            // because more tombstones may be dropped while it runs.
            let mut work = 0;
            for pattern in selection.patterns.iter().skip(*patterns_checked_for_gaps) {
                if work >= Search::NAMES_PER_STEP {
                    return ControlFlow::Continue(work);
                }
                let last = machine.tombstones.dropped.last_position_for_pattern(pattern, &mut work);
                found.last_deleted_position = found.last_deleted_position.max(last);
                *patterns_checked_for_gaps += 1;
            }
        }

        // For a stream that starts at a time, the first pass only converts the time into a position. A second pass
        // finds the messages after that position.
        if let WantedMessages::Since(time) = *wanted {
            let work = found.move_start_before_deleted_messages(machine, time);
            *self = Self::new(Arc::clone(selection), WantedMessages::After(found.start_after), *up_to)
                .with_view(found.unread.view);
            return ControlFlow::Continue(work);
        }

        found.has_unnamed_gap = found.start_after < found.last_deleted_position;
        ControlFlow::Break(std::mem::take(found))
    }
}

impl HistoryScanResult {
    /// Keeps only the first `count` gaps of each kind, and the first `count` truncated topics. Returns the names of the
    /// deleted topics whose gaps were dropped.
    pub(crate) fn truncate_gaps(&mut self, count: usize) -> Vec<TopicName> {
        let mut evicted = 0;
        let mut deleted_with_loss = 0;
        let mut deleted_without_loss = 0;
        let mut deleted = Vec::new();
        self.gaps.items.retain(|_, (name, gap)| {
            let seen = match gap.missed {
                Some(Missed::Evicted { .. }) => &mut evicted,
                Some(Missed::Deleted { .. }) => &mut deleted_with_loss,
                None => &mut deleted_without_loss,
            };
            *seen += 1;
            if *seen > count && gap.deleted {
                deleted.push(name.clone());
            }
            *seen <= count
        });

        while self.truncated_topics.items.len() > count {
            self.truncated_topics.items.pop_last();
        }
        deleted
    }

    /// Visits the topics that are selected by name. Returns the search for the selection's patterns.
    fn visit_named_topics(
        &mut self,
        machine: &Machine,
        selection: &Selection,
        wanted: WantedMessages,
        up_to: Position,
    ) -> Search {
        self.scan_context.started_at = machine.loss_counters();
        let patterns = selection.patterns.iter().cloned();
        let search = match wanted {
            WantedMessages::After(cursor) | WantedMessages::Rest(cursor, _) => Search::resuming(patterns, cursor),
            WantedMessages::Since(time) => {
                self.last_position_before_start_time =
                    machine.timeline.last_before(time).max(machine.deleted_message_times.last_before(time));
                Search::resuming(patterns, self.last_position_before_start_time)
            }
            WantedMessages::Retained | WantedMessages::Tail(_) => Search::new(patterns),
        };

        for name in &selection.topics {
            self.visit_topic(machine, name, wanted, up_to);
        }
        search
    }

    fn visit_topic(&mut self, machine: &Machine, name: &TopicName, wanted: WantedMessages, up_to: Position) {
        let topic = machine.topics.get(name);
        let id = topic.map(|topic| topic.id);
        let tail_messages = self.scan_context.tail_messages;
        let messages = topic.map(|topic| topic.view(self.unread.view));
        let first_of_tail =
            messages.zip(tail_messages).map_or(0, |(messages, count)| messages.seq_after(up_to).saturating_sub(count));

        let (cursor, gap) = match wanted {
            WantedMessages::After(cursor) => (cursor, machine.gap_of(name, topic, cursor, self.unread.view)),
            WantedMessages::Rest(cursor, earlier) => {
                let has_whole_tail = messages.is_some_and(|messages| messages.seqs().start <= first_of_tail);
                let missed =
                    machine.missed_since(name, topic, cursor, earlier.started_at).filter(|missed| match missed {
                        Missed::Evicted { .. } => !has_whole_tail,
                        Missed::Deleted { .. } => true,
                    });
                // Report only the missed messages. If the topic was deleted, the open stream gets that event from the
                // broker.
                (cursor, missed.map(|missed| Gap { deleted: false, missed: Some(missed) }))
            }
            WantedMessages::Since(time) => return self.narrow_start_by_time(machine, name, topic, time),
            WantedMessages::Retained => {
                if messages.map_or_else(
                    || machine.has_ended_and_expired(name),
                    |messages| messages.evicted().position > Position::ZERO,
                ) {
                    self.truncated_topics.insert(id, name.clone());
                }
                (Position::ZERO, None)
            }
            WantedMessages::Tail(_) => (Position::ZERO, None),
        };
        if let Some(gap) = gap {
            self.gaps.insert(id, (name.clone(), gap));
        }

        let next = messages.and_then(|messages| messages.get(messages.seq_after(cursor).max(first_of_tail)));
        let Some(next) = next.map(|meta| meta.position) else { return };
        self.first_readable = Some(self.first_readable.map_or(next, |first| first.min(next)));
        if next <= up_to {
            self.start_after = self.start_after.min(cursor_before(next));
            self.unread.push(next, name.clone());
        }
    }

    fn narrow_start_by_time(&mut self, machine: &Machine, name: &TopicName, topic: Option<&Topic>, time: Timestamp) {
        self.last_deleted_position =
            self.last_deleted_position.max(machine.deleted_topic_positions(name, topic).last_position);
        let Some(topic) = topic else { return };
        self.last_position_before_start_time = self.last_position_before_start_time.max(topic.last_before(time));
        if let Some(first) = topic.view(self.unread.view).first_since(time) {
            self.start_after = self.start_after.min(cursor_before(first));
        }
    }

    /// Moves the stream's start back before any deleted messages that may date from `time` or later, so that they are
    /// reported as a gap. Returns the number of topics examined.
    fn move_start_before_deleted_messages(&mut self, machine: &Machine, time: Timestamp) -> usize {
        let mut work = 0;

        // The publish times of topics that were deleted before the last restore are unknown. Positions are ordered by
        // time, so other topics' messages can bound them. The oldest topics tend to have the most messages.
        if self.last_position_before_start_time < self.last_deleted_position
            && time <= machine.deleted_message_times.unknown_up_to
        {
            for topic in machine.topics.all().take(Search::NAMES_PER_STEP) {
                self.last_position_before_start_time =
                    self.last_position_before_start_time.max(topic.last_before(time));
                work += 1;
            }
        }

        if self.last_position_before_start_time < self.last_deleted_position {
            self.start_after = self.start_after.min(self.last_position_before_start_time);
        }
        work
    }
}

impl<T> Default for InTopicCreationOrder<T> {
    fn default() -> Self {
        Self { items: BTreeMap::new(), insertion_count: 0 }
    }
}

impl<T> InTopicCreationOrder<T> {
    pub(crate) fn into_vec(self) -> Vec<T> {
        self.items.into_values().collect()
    }

    fn insert(&mut self, topic: Option<TopicId>, item: T) {
        self.items.insert((topic, self.insertion_count), item);
        self.insertion_count += 1;
    }
}
