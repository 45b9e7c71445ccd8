//! What a reader of the latest values lacks: the topics that have changed since a position, and their newest messages.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::domain::{Position, Selection, TopicName};
use crate::state::{Machine, MessageSource, Search};

/// How many names a scan holds between its steps. It searches again when they have been taken.
const FOUND_TOPICS_MAX: usize = 1_024;

/// Finds the selected topics that have changed since a position, in the order of their names.
#[derive(Debug)]
pub(crate) struct ChangeScan {
    selection: Arc<Selection>,
    since: Position,
    upto: Position,
    /// The scan covers only the names after this one.
    after: Option<TopicName>,
    /// The search for more names, or `None` while the found ones are being taken.
    search: Option<Search>,
    found: BTreeSet<TopicName>,
    /// Whether names after the found ones were left for the next search.
    is_truncated: bool,
}

/// How a topic has changed since a position. If it was deleted and created again, it has both kinds of change.
#[derive(Debug)]
pub(crate) struct TopicChange {
    /// Whether the topic was deleted or emptied, so that the reader has to drop its value.
    pub(crate) is_removed: bool,
    /// The topic's newest retained message, if it is new.
    pub(crate) newest: Option<MessageSource>,
    pub(crate) size_bytes: u64,
    /// The position of the last change.
    pub(crate) position: Position,
}

impl ChangeScan {
    pub(crate) fn new(selection: Arc<Selection>, since: Position, upto: Position, after: Option<TopicName>) -> Self {
        let patterns = selection.patterns.iter().cloned();
        let search = if since == Position::ZERO { Search::new(patterns) } else { Search::resuming(patterns, since) };
        let search = Some(search.including_emptied().within(String::new(), after.clone()));
        Self { selection, since, upto, after, search, found: BTreeSet::new(), is_truncated: false }
    }

    /// Searches a bounded number of topics, and returns the work done, in names examined. Returns `None` if the next
    /// [`Self::topics`] are known.
    pub(crate) fn step(&mut self, machine: &Machine) -> Option<usize> {
        let search = self.search.as_mut()?;
        let has_changed = |name: &TopicName| machine.change_since(name, self.since, self.upto).is_some();
        let mut work = search.step(machine, |name| {
            if has_changed(name) {
                self.found.insert(name.clone());
            }
            ControlFlow::Continue(())
        });

        let is_full = self.found.iter().nth(FOUND_TOPICS_MAX).is_some_and(|name| search.has_passed(name));
        if is_full || search.is_done() {
            self.search = None;
            let named = self.selection.topics.iter().filter(|name| Some(*name) > self.after.as_ref());
            self.found.extend(named.filter(|name| has_changed(name)).cloned());
            work += self.selection.topics.len();
        }

        while self.found.len() > FOUND_TOPICS_MAX {
            self.found.pop_last();
            self.is_truncated = true;
        }
        Some(work)
    }

    /// The next changed topics, once [`Self::step`] has returned `None`. The scan is complete if there are none.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &TopicName> {
        self.found.iter()
    }

    /// Continues after `last`, which is one of the [`Self::topics`].
    pub(crate) fn advance_past(&mut self, last: &TopicName) {
        self.found = self.found.split_off(last);
        self.found.remove(last);
        if self.found.is_empty() && self.is_truncated {
            *self = Self::new(Arc::clone(&self.selection), self.since, self.upto, Some(last.clone()));
        }
    }
}

impl Machine {
    /// How a topic has changed for a reader at the position `since`. A reader at zero has no topics, and so needs no
    /// deletions. A reader exactly at a deletion may have come before it. Both also hold for a topic that was emptied.
    ///
    /// The reader will ask next for the changes since `upto`. If those include a deletion, the message of the recreated
    /// topic waits until then, or that deletion would seem to remove it.
    pub(crate) fn change_since(&self, name: &TopicName, since: Position, upto: Position) -> Option<TopicChange> {
        let topic = self.topics.get(name);
        let deleted_at = self.deleted_topic_positions(name, topic).deletion_position;
        let must_wait = deleted_at.is_some_and(|deleted_at| upto <= deleted_at);

        let is_emptied =
            topic.is_some_and(|topic| topic.retained().is_empty() && topic.last_position() > Position::ZERO);
        let emptied_at = is_emptied.then(|| self.emptied_topics.position_of(name));
        let removed_at = deleted_at.max(emptied_at).filter(|removed_at| Position::ZERO < since && since <= *removed_at);

        let newest = topic.and_then(|topic| topic.retained().newest());
        let newest = newest.filter(|newest| since < newest.position && !must_wait);

        Some(TopicChange {
            position: newest.map(|newest| newest.position).or(removed_at)?,
            is_removed: removed_at.is_some(),
            newest: topic.zip(newest).map(|(topic, newest)| self.source(topic, newest)),
            size_bytes: newest.map_or(0, |newest| newest.size_bytes()),
        })
    }

    /// Increases whenever a topic is deleted or emptied. Unlike a count since the node's start, it is the same on all nodes
    /// once a topic has been emptied since then.
    pub(crate) fn removal_version(&self) -> u64 {
        self.deletion_count() + self.emptied_topics.last_time.as_millis()
    }

    /// Whether [`Self::change_since`] knows all deletions that a reader at this position needs.
    pub(crate) fn knows_deletions_since(&self, since: Position) -> bool {
        since == Position::ZERO || self.tombstones.dropped_deletions_up_to.is_none_or(|up_to| up_to < since)
    }
}
