//! Finds out, in steps, what a stream has to read and what it has missed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use super::history::before;
use crate::domain::{Position, Selection, Timestamp, TopicName};
use crate::state::topics::topic::TopicId;
use crate::state::{Gap, Machine, MessageRef, Search};

/// Messages that are located at a time.
const LOCATED_MAX: usize = 256;

/// Which messages a stream wants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wanted {
    After(Position),
    /// As `After`, from the first message at this time or later, even if it was evicted.
    Since(Timestamp),
    /// All that are retained.
    Retained,
    /// This many of the last ones of each topic.
    Tail(u64),
}

/// One pass over the topics of a selection. Entries may be applied between its steps: what they remove from a topic that
/// it has visited is noticed when that topic's [`Unread`] message is gone.
#[derive(Debug)]
pub(crate) struct Survey {
    selection: Arc<Selection>,
    wanted: Wanted,
    up_to: Position,
    /// `None` before the first step, which visits the topics that are selected by name.
    search: Option<Search>,
    /// How many patterns have been compared with the deletions that have no tombstone.
    compared: usize,
    found: Found,
}

/// The result of a [`Survey`].
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// The stream starts after this position.
    pub(crate) after: Position,
    /// The first wanted message that can be read, even if it comes after those surveyed.
    pub(crate) first: Option<Position>,
    pub(crate) unread: Unread,
    pub(crate) gaps: ByCreation<(TopicName, Gap)>,
    /// Whether a pattern may have matched a deleted topic with missed messages, whose name is forgotten.
    pub(crate) has_unnamed_gap: bool,
    /// For [`Wanted::Retained`]: the topics that have evicted messages, or are gone.
    pub(crate) truncated: ByCreation<TopicName>,
}

/// Something for each of some topics: for deleted ones, then for the others in the order of their creation.
#[derive(Debug)]
pub(crate) struct ByCreation<T>(BTreeMap<(Option<TopicId>, usize), T>);

/// The next message of each topic that has one to read.
#[derive(Debug, Default)]
pub(crate) struct Unread(pub(crate) BinaryHeap<Reverse<(Position, TopicName)>>);

impl Survey {
    /// For the wanted messages up to a position.
    pub(crate) fn new(selection: Arc<Selection>, wanted: Wanted, up_to: Position) -> Self {
        let after = if let Wanted::After(cursor) = wanted { cursor } else { up_to };
        Self { selection, wanted, up_to, search: None, compared: 0, found: Found { after, ..Found::default() } }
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
        let Self { selection, wanted, up_to, search, compared, found } = self;
        let mut visit = |name: &TopicName| found.add(machine, name, *wanted, *up_to);
        let search = search.get_or_insert_with(|| {
            selection.topics.iter().for_each(&mut visit);
            let patterns = selection.patterns.iter().cloned();
            if let Wanted::After(cursor) = *wanted { Search::resuming(patterns, cursor) } else { Search::new(patterns) }
        });
        if !search.is_done() {
            let work = search.step(machine, |name| {
                if !selection.topics.contains(name) {
                    visit(name);
                }
                ControlFlow::Continue(())
            });
            if !search.is_done() || work > Search::FREE_NAMES {
                return ControlFlow::Continue(work);
            }
        }
        match *wanted {
            Wanted::Since(_) => {
                *self = Self::new(Arc::clone(selection), Wanted::After(found.after), *up_to);
                return ControlFlow::Continue(0);
            }
            // Last, since tombstones that the search has not reached may have been merged meanwhile.
            Wanted::After(cursor) => {
                let mut work = 0;
                for pattern in selection.patterns.iter().skip(*compared) {
                    if work >= Search::STEP_NAMES {
                        return ControlFlow::Continue(work);
                    }
                    found.has_unnamed_gap |= cursor < machine.tombstones.forgotten.last_for_pattern(pattern, &mut work);
                    *compared += 1;
                }
            }
            Wanted::Retained | Wanted::Tail(_) => {}
        }
        ControlFlow::Break(std::mem::take(found))
    }
}

impl Found {
    fn add(&mut self, machine: &Machine, name: &TopicName, wanted: Wanted, up_to: Position) {
        let topic = machine.topics.get(name);
        if let Wanted::After(cursor) = wanted
            && let Some(gap) = machine.gap_of(name, topic, cursor)
        {
            self.gaps.insert(topic.map(|topic| topic.id), (name.clone(), gap));
        }
        if matches!(wanted, Wanted::Retained) && machine.is_gone(name) {
            self.truncated.insert(None, name.clone());
        }
        let Some(topic) = topic else { return };
        let oldest = topic.retained.numbers().start;
        let seq = match wanted {
            Wanted::After(cursor) => topic.seq_after(cursor),
            Wanted::Since(time) => {
                self.after = topic.first_since(time).map_or(self.after, |first| self.after.min(before(first)));
                return;
            }
            Wanted::Retained => {
                if topic.evicted.position > Position::ZERO {
                    self.truncated.insert(Some(topic.id), name.clone());
                }
                oldest
            }
            Wanted::Tail(count) => topic.seq_after(up_to).saturating_sub(count).max(oldest),
        };
        let Some(next) = topic.retained.get(seq).map(|meta| meta.position) else { return };
        self.first = Some(self.first.map_or(next, |first| first.min(next)));
        if next <= up_to {
            self.after = self.after.min(before(next));
            self.unread.0.push(Reverse((next, name.clone())));
        }
    }
}

impl<T> Default for ByCreation<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> ByCreation<T> {
    pub(crate) fn into_vec(self) -> Vec<T> {
        self.0.into_values().collect()
    }

    fn insert(&mut self, topic: Option<TopicId>, item: T) {
        self.0.insert((topic, self.0.len()), item);
    }
}

impl Unread {
    /// Takes the next messages up to a position, in order. Of those that are gone by now, it includes the first of each topic.
    pub(crate) fn locate(&mut self, machine: &Machine, up_to: Position) -> VecDeque<MessageRef> {
        let mut located = VecDeque::new();
        while located.len() < LOCATED_MAX
            && let Some(Reverse((position, name))) = self.0.pop()
        {
            located.push_back(MessageRef { topic: name.clone(), position });
            let Some(topic) = machine.topics.get(&name) else { continue };
            let later = topic.retained.range(topic.seq_after(position)..u64::MAX).map(|meta| meta.position);
            let other = self.first();
            for position in later.take_while(|position| *position <= up_to) {
                if located.len() == LOCATED_MAX || other.is_some_and(|other| other < position) {
                    self.0.push(Reverse((position, name)));
                    break;
                }
                located.push_back(MessageRef { topic: name.clone(), position });
            }
        }
        located
    }

    pub(crate) fn first(&self) -> Option<Position> {
        self.0.peek().map(|Reverse((position, _))| *position)
    }
}
