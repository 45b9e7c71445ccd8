//! Finds out, in steps, what a stream has to read and what it has missed.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::gap::Mark;
use super::history::before;
use crate::domain::{Position, Selection, Timestamp, TopicName};
use crate::state::topics::topic::{Topic, TopicId};
use crate::state::{Gap, Machine, Missed, Search, Unread};

/// Which messages a stream wants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wanted {
    After(Position),
    /// Like `After`, but starts at the first message published at this time or later, even if it was evicted or
    /// deleted.
    Since(Timestamp),
    /// All retained messages.
    Retained,
    /// This many of each topic's newest messages.
    Tail(u64),
    /// The messages that an earlier survey [left out](Unread::left_out). Only losses since that survey began count as
    /// gaps.
    Rest(Position, SurveyContext),
}

/// The context that a survey passes to its follow-up survey. See [`Wanted::Rest`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SurveyContext {
    started_at: Mark,
    tail: Option<u64>,
}

/// One pass over the topics of a selection. Entries may be applied between its steps, and may remove messages from a
/// topic that was already visited. Such a loss is noticed when the topic's [`Unread`] message turns out to be missing,
/// or by the follow-up survey.
#[derive(Debug)]
pub(crate) struct Survey {
    selection: Arc<Selection>,
    wanted: Wanted,
    up_to: Position,
    /// The search for the selection's patterns. The first step creates it, and visits the topics that are selected by
    /// name.
    search: Option<Search>,
    /// How many patterns have been compared with the deletions that have no tombstone.
    patterns_compared: usize,
    /// The result so far. It grows with the number of topics, unless the caller truncates it between steps.
    pub(crate) found: Found,
}

/// The result of a [`Survey`].
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// The stream starts after this position.
    pub(crate) after: Position,
    /// The position of the first wanted message that can be read, even if it lies beyond the surveyed range.
    pub(crate) first: Option<Position>,
    pub(crate) unread: Unread,
    pub(crate) gaps: ByCreation<(TopicName, Gap)>,
    /// Whether a pattern may have matched a deleted topic with missed messages, whose name is forgotten.
    pub(crate) has_unnamed_gap: bool,
    /// For [`Wanted::Retained`]: the topics that have evicted messages, or are gone.
    pub(crate) truncated: ByCreation<TopicName>,
    pub(crate) surveyed: SurveyContext,
    /// For [`Wanted::Since`]: the last message that is known to be too old.
    last_unwanted: Position,
    /// An upper bound for the positions of messages in selected topics that were deleted. It covers the topics whose
    /// tombstones were dropped and, for [`Wanted::Since`], all other deleted topics too.
    last_deleted: Position,
}

/// Per-topic values, sorted with deleted topics first, and then existing topics in the order of their creation.
#[derive(Debug)]
pub(crate) struct ByCreation<T> {
    items: BTreeMap<(Option<TopicId>, usize), T>,
    inserted: usize,
}

impl Survey {
    /// Creates a survey of the wanted messages up to the position `up_to`.
    pub(crate) fn new(selection: Arc<Selection>, wanted: Wanted, up_to: Position) -> Self {
        let (after, tail) = match wanted {
            Wanted::After(cursor) => (cursor, None),
            Wanted::Rest(cursor, earlier) => (cursor, earlier.tail),
            Wanted::Tail(count) => (up_to, Some(count)),
            Wanted::Since(_) | Wanted::Retained => (up_to, None),
        };
        let found = Found { after, surveyed: SurveyContext { tail, ..SurveyContext::default() }, ..Found::default() };
        Self { selection, wanted, up_to, search: None, patterns_compared: 0, found }
    }

    /// Takes all steps at once, for a selection that is known to be small.
    pub(crate) fn finish(mut self, machine: &Machine) -> Found {
        loop {
            if let ControlFlow::Break(found) = self.step(machine) {
                return found;
            }
        }
    }

    /// Returns the result after the last step, and the work done after any other.
    pub(crate) fn step(&mut self, machine: &Machine) -> ControlFlow<Found, usize> {
        let Self { selection, wanted, up_to, search, patterns_compared, found } = self;
        let search = search.get_or_insert_with(|| found.begin(machine, selection, *wanted, *up_to));

        if !search.is_done() {
            let work = search.step(machine, |name| {
                if !selection.topics.contains(name) {
                    found.add(machine, name, *wanted, *up_to);
                }
                ControlFlow::Continue(())
            });
            if !search.is_done() || work > Search::FREE_NAMES {
                return ControlFlow::Continue(work);
            }
        }

        let checks_forgotten = match *wanted {
            Wanted::After(_) | Wanted::Since(_) => true,
            Wanted::Rest(_, earlier) => machine.has_forgotten_since(earlier.started_at),
            Wanted::Retained | Wanted::Tail(_) => false,
        };
        if checks_forgotten {
            // This check follows the search, because tombstones may have been merged into summaries before the search
            // reached them.
            let mut work = 0;
            for pattern in selection.patterns.iter().skip(*patterns_compared) {
                if work >= Search::STEP_NAMES {
                    return ControlFlow::Continue(work);
                }
                let last = machine.tombstones.forgotten.last_for_pattern(pattern, &mut work);
                found.last_deleted = found.last_deleted.max(last);
                *patterns_compared += 1;
            }
        }

        // So far, a survey by time has only found its start position. It now starts over from that position.
        if let Wanted::Since(time) = *wanted {
            let work = found.include_deleted(machine, time);
            *self = Self::new(Arc::clone(selection), Wanted::After(found.after), *up_to);
            return ControlFlow::Continue(work);
        }

        found.has_unnamed_gap = found.after < found.last_deleted;
        ControlFlow::Break(std::mem::take(found))
    }
}

impl Found {
    /// Keeps only the first `count` gaps of each kind, and the first `count` truncated topics. Returns the names of the
    /// deleted topics whose gaps were dropped.
    pub(crate) fn keep_gaps(&mut self, count: usize) -> Vec<TopicName> {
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

        while self.truncated.items.len() > count {
            self.truncated.items.pop_last();
        }
        deleted
    }

    /// Visits the topics that are selected by name. Returns the search for the selection's patterns.
    fn begin(&mut self, machine: &Machine, selection: &Selection, wanted: Wanted, up_to: Position) -> Search {
        self.surveyed.started_at = machine.mark();
        let patterns = selection.patterns.iter().cloned();
        let search = match wanted {
            Wanted::After(cursor) | Wanted::Rest(cursor, _) => Search::resuming(patterns, cursor),
            Wanted::Since(time) => {
                self.last_unwanted = machine.timeline.last_before(time).max(machine.deleted_messages.last_before(time));
                Search::resuming(patterns, self.last_unwanted)
            }
            Wanted::Retained | Wanted::Tail(_) => Search::new(patterns),
        };

        for name in &selection.topics {
            self.add(machine, name, wanted, up_to);
        }
        search
    }

    fn add(&mut self, machine: &Machine, name: &TopicName, wanted: Wanted, up_to: Position) {
        let topic = machine.topics.get(name);
        let id = topic.map(|topic| topic.id);
        let tail = self.surveyed.tail;
        let first_of_tail = |topic: &Topic| tail.map_or(0, |count| topic.seq_after(up_to).saturating_sub(count));

        let (cursor, gap) = match wanted {
            Wanted::After(cursor) => (cursor, machine.gap_of(name, topic, cursor)),
            Wanted::Rest(cursor, earlier) => {
                let has_whole_tail = topic.is_some_and(|topic| topic.retained.numbers().start <= first_of_tail(topic));
                let missed =
                    machine.missed_since(name, topic, cursor, earlier.started_at).filter(|missed| match missed {
                        Missed::Evicted { .. } => !has_whole_tail,
                        Missed::Deleted { .. } => true,
                    });
                // The stream learns of the deletion itself from the broker.
                (cursor, missed.map(|missed| Gap { deleted: false, missed: Some(missed) }))
            }
            Wanted::Since(time) => return self.add_times(machine, name, topic, time),
            Wanted::Retained => {
                if topic.map_or_else(|| machine.is_gone(name), |topic| topic.evicted.position > Position::ZERO) {
                    self.truncated.insert(id, name.clone());
                }
                (Position::ZERO, None)
            }
            Wanted::Tail(_) => (Position::ZERO, None),
        };
        if let Some(gap) = gap {
            self.gaps.insert(id, (name.clone(), gap));
        }

        let next = topic.and_then(|topic| topic.retained.get(topic.seq_after(cursor).max(first_of_tail(topic))));
        let Some(next) = next.map(|meta| meta.position) else { return };
        self.first = Some(self.first.map_or(next, |first| first.min(next)));
        if next <= up_to {
            self.after = self.after.min(before(next));
            self.unread.push(next, name.clone());
        }
    }

    fn add_times(&mut self, machine: &Machine, name: &TopicName, topic: Option<&Topic>, time: Timestamp) {
        self.last_deleted = self.last_deleted.max(machine.deleted_offsets(name, topic).last_position);
        let Some(topic) = topic else { return };
        self.last_unwanted = self.last_unwanted.max(topic.last_before(time));
        self.after = topic.first_since(time).map_or(self.after, |first| self.after.min(before(first)));
    }

    /// Moves the start before the deleted messages that may be from this time or later. Returns the work done.
    fn include_deleted(&mut self, machine: &Machine, time: Timestamp) -> usize {
        let mut work = 0;

        // For topics that were deleted before the last restore, publish times are unknown. The messages of other topics
        // can narrow them down, and the oldest topics tend to have the most messages.
        if self.last_unwanted < self.last_deleted && time <= machine.deleted_messages.unknown_up_to {
            for topic in machine.topics.all().take(Search::STEP_NAMES) {
                self.last_unwanted = self.last_unwanted.max(topic.last_before(time));
                work += 1;
            }
        }

        if self.last_unwanted < self.last_deleted {
            self.after = self.after.min(self.last_unwanted);
        }
        work
    }
}

impl<T> Default for ByCreation<T> {
    fn default() -> Self {
        Self { items: BTreeMap::new(), inserted: 0 }
    }
}

impl<T> ByCreation<T> {
    pub(crate) fn into_vec(self) -> Vec<T> {
        self.items.into_values().collect()
    }

    fn insert(&mut self, topic: Option<TopicId>, item: T) {
        self.items.insert((topic, self.inserted), item);
        self.inserted += 1;
    }
}
