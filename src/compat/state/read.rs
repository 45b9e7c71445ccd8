//! Reads of a whole selection at once. Streams take the same [`HistoryScan`] in steps.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::iter;
use std::sync::Arc;

use crate::domain::{Pattern, Position, Selection, Timestamp, TopicName};
use crate::state::{
    Gap, HistoryScan, HistoryScanResult, Machine, MessageRef, Page, PageLimit, UnreadMessages, WantedMessages,
};

impl Machine {
    /// The next messages of all topics selected by name or pattern, by position: those after `after` and up to `up_to`.
    #[must_use]
    pub fn read(&self, selection: &Selection, after: Position, up_to: Position, limit: PageLimit) -> Page {
        page(self, unread(self, selection, after, up_to), up_to, limit)
    }

    /// As [`Self::read`], with a start position for each topic.
    #[must_use]
    pub fn read_tails(
        &self,
        tails: &BTreeMap<TopicName, Position>,
        after: Position,
        up_to: Position,
        limit: PageLimit,
    ) -> Page {
        page(self, unread_tails(self, tails, after, up_to), up_to, limit)
    }

    /// Locates the next messages that [`Self::read`] would return: as many as there are topics with unread ones, but from 256
    /// to 65,536.
    #[must_use]
    pub fn locate(&self, selection: &Selection, after: Position, up_to: Position) -> VecDeque<MessageRef> {
        located_ahead(self, unread(self, selection, after, up_to), up_to)
    }

    /// As [`Self::locate`], with a start position for each topic.
    #[must_use]
    pub fn locate_tails(
        &self,
        tails: &BTreeMap<TopicName, Position>,
        after: Position,
        up_to: Position,
    ) -> VecDeque<MessageRef> {
        located_ahead(self, unread_tails(self, tails, after, up_to), up_to)
    }

    /// The position of the first message that [`Self::read`] would return.
    #[must_use]
    pub fn first(&self, selection: &Selection, after: Position, up_to: Position) -> Option<Position> {
        unread(self, selection, after, up_to).first()
    }

    /// For each selected topic, the position before its last `count` retained messages.
    #[must_use]
    pub fn tails(&self, selection: &Selection, count: u64) -> BTreeMap<TopicName, Position> {
        let firsts = scan_history(self, selection, WantedMessages::Tail(count)).unread.next;
        firsts.into_iter().map(|Reverse((first, name))| (name, Position::new(first.get().saturating_sub(1)))).collect()
    }

    /// The position before the first message since `time`, or the newest position if there is none. If messages since then
    /// have been evicted, it is the position before the newest of them, so that [`Self::gaps`] reports them.
    #[must_use]
    pub fn since(&self, selection: &Selection, time: Timestamp) -> Position {
        scan_history(self, selection, WantedMessages::Since(time)).start_after
    }

    /// What a client has missed after `cursor`: the topics with gaps among the selected names and patterns, each
    /// once. Doesn't include deleted topics that only a pattern selects and whose tombstones were dropped: see
    /// [`Self::forgot_deletions_after`].
    pub fn gaps<'a>(
        &'a self,
        selection: &'a Selection,
        cursor: Position,
    ) -> impl Iterator<Item = (&'a TopicName, Gap)> {
        let mut gaps = scan_history(self, selection, WantedMessages::After(cursor)).gaps.into_vec();
        gaps.sort_by_key(|(name, _)| !self.has_topic(name));
        gaps.into_iter()
            .filter_map(|(name, gap)| Some((selection.topics.get(&name).or(self.topic_or_tombstone_name(&name))?, gap)))
    }

    /// The selected topics whose first messages were evicted.
    #[must_use]
    pub fn truncated_topics(&self, selection: &Selection) -> Vec<TopicName> {
        let mut truncated = scan_history(self, selection, WantedMessages::Retained).truncated_topics.into_vec();
        truncated.retain(|name| self.has_topic(name));
        truncated
    }

    /// Whether the names of deleted topics with messages after `cursor` have been forgotten. A pattern may have matched them.
    #[must_use]
    pub fn forgot_deletions_after(&self, cursor: Position) -> bool {
        scan_history(self, &Selection::pattern(Pattern::all()), WantedMessages::After(cursor)).has_unnamed_gap
    }
}

fn scan_history(machine: &Machine, selection: &Selection, wanted: WantedMessages) -> HistoryScanResult {
    HistoryScan::new(Arc::new(selection.clone()), wanted, machine.position()).finish(machine)
}

fn unread(machine: &Machine, selection: &Selection, after: Position, up_to: Position) -> UnreadMessages {
    HistoryScan::new(Arc::new(selection.clone()), WantedMessages::After(after), up_to).finish(machine).unread
}

fn unread_tails(
    machine: &Machine,
    tails: &BTreeMap<TopicName, Position>,
    after: Position,
    up_to: Position,
) -> UnreadMessages {
    let of_topic = |(name, from): (&TopicName, &Position)| {
        unread(machine, &Selection::topic(name.clone()), after.max(*from), up_to).next
    };
    let mut all = UnreadMessages::default();
    all.next.extend(tails.iter().flat_map(of_topic));
    all
}

fn located_ahead(machine: &Machine, unread: UnreadMessages, up_to: Position) -> VecDeque<MessageRef> {
    let count = unread.next.len().clamp(256, 64 * 1024);
    located(machine, unread, up_to, count)
}

fn located(machine: &Machine, mut unread: UnreadMessages, up_to: Position, count: usize) -> VecDeque<MessageRef> {
    iter::repeat_with(|| unread.take_next_batch(machine, up_to))
        .take_while(|refs| !refs.is_empty())
        .flatten()
        .take(count)
        .collect()
}

fn page(machine: &Machine, unread: UnreadMessages, up_to: Position, limit: PageLimit) -> Page {
    // Each message has a byte at least. A page has one message at least, and one more tells that it isn't the last.
    let count = limit.messages.min(usize::try_from(limit.bytes).unwrap_or(usize::MAX)).saturating_add(2);
    machine.read_refs(&located(machine, unread, up_to, count), limit)
}
