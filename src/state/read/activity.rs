//! Finds the topics that have a message or a gap after a cursor, without looking at the others.

use crate::domain::{Position, TopicName};
use crate::state::{Machine, Search};

/// Work is counted in names that a [`Search`] looks at. For one, this many quiet pages of the table of topics can be skipped.
const PAGES_PER_NAME: usize = 32;

/// Looking at all topics of a page.
const PAGE_WORK: usize = 8;

/// Collects their names in steps, those of tombstones too. None is left out that has something at the first step, unless
/// it is [forgotten](crate::state::topics::forgotten) by the last. One that is deleted between two steps may come again.
#[derive(Debug)]
pub(super) struct Activity {
    cursor: Position,
    /// `None` when all names are collected.
    next_page: Option<u64>,
    names: Vec<TopicName>,
}

impl Activity {
    pub(super) fn after(cursor: Position) -> Self {
        Self { cursor, next_page: Some(0), names: Vec::new() }
    }

    /// The work if each message after the cursor has a page of its own, and its name is compared with some patterns.
    pub(super) fn expected_work(&self, machine: &Machine, patterns: usize) -> usize {
        let messages = machine.position().get().saturating_sub(self.cursor.get());
        let for_messages = usize::try_from(messages).unwrap_or(usize::MAX).saturating_mul(PAGE_WORK + patterns);
        for_messages.saturating_add(machine.topics.table().page_count() / PAGES_PER_NAME)
    }

    /// Takes one step, and returns its work. `None` if there was none left, or the names of the last one are still there.
    pub(super) fn collect(&mut self, machine: &Machine) -> Option<usize> {
        let (first, mut work) = (self.next_page.filter(|_| self.names.is_empty())?, 0);
        for (count, (page, topics)) in machine.topics.table().pages_from(first, self.cursor).enumerate() {
            if work >= Search::STEP_NAMES {
                self.next_page = Some(page);
                return Some(work);
            }
            work += usize::from(count % PAGES_PER_NAME == 0) + topics.map_or(0, |_| PAGE_WORK);
            for topic in topics.into_iter().flatten().filter(|topic| self.cursor < topic.quiet_from()) {
                self.names.push(topic.name.clone());
                work += 1;
            }
        }
        // In one step with the last page. A topic that is deleted, and perhaps created again, only moves towards here.
        let newest_first = machine.tombstones.rows.values().rev();
        for tombstone in newest_first.take_while(|one| self.cursor < one.offsets.quiet_from()) {
            self.names.push(tombstone.name.clone());
            work += 1;
        }
        self.next_page = None;
        Some(work)
    }

    /// Removes one of the collected names.
    pub(super) fn pop(&mut self) -> Option<TopicName> {
        self.names.pop()
    }

    pub(super) fn is_done(&self) -> bool {
        self.next_page.is_none() && self.names.is_empty()
    }
}
