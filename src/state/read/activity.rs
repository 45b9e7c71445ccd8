//! Finds the topics that have a message or a gap after a cursor, without looking at the others.

use crate::domain::{Position, TopicName};
use crate::state::{Machine, Search};

/// Skipping this many inactive pages of the topic table costs one unit of work. The unit is one name that a [`Search`]
/// examines.
const SKIPPED_PAGES_PER_WORK_UNIT: usize = 32;

/// The cost of examining all topics in a page of the topic table, where examining one name costs 1.
const WORK_UNITS_PER_SCANNED_PAGE: usize = 8;

/// Collects, in steps, the names of the topics and tombstones that have a message or a gap after a cursor.
///
/// Every name that qualifies at the first step is found, unless its tombstone is
/// [dropped](crate::state::topics::dropped_tombstones) before the last step. A topic that is deleted between two steps
/// may be reported twice.
#[derive(Debug)]
pub(super) struct ActiveTopicScan {
    cursor: Position,
    /// Whether the topics that were emptied since the cursor qualify too.
    includes_emptied: bool,
    /// The page of the topic table at which to continue, or `None` when all names are collected.
    next_page: Option<u64>,
    names: Vec<TopicName>,
}

impl ActiveTopicScan {
    pub(super) fn after(cursor: Position) -> Self {
        Self { cursor, includes_emptied: false, next_page: Some(0), names: Vec::new() }
    }

    pub(super) fn including_emptied(self) -> Self {
        Self { includes_emptied: true, ..self }
    }

    /// Whether the scan would miss names, because the node doesn't know which topics were emptied since the cursor.
    pub(super) fn is_incomplete(&self, machine: &Machine) -> bool {
        self.includes_emptied && machine.emptied_topics.since(self.cursor).is_none()
    }

    /// Estimates the total work, assuming that each message after the cursor is in a different page, and that its
    /// topic's name is compared with `patterns` patterns.
    pub(super) fn expected_work(&self, machine: &Machine, patterns: usize) -> usize {
        let messages = machine.messages_after(self.cursor);
        let for_messages =
            usize::try_from(messages).unwrap_or(usize::MAX).saturating_mul(WORK_UNITS_PER_SCANNED_PAGE + patterns);
        let for_emptied = self.emptied(machine).map_or(0, |names| names.len() * patterns);
        for_messages.saturating_add(for_emptied + machine.topics.table().page_count() / SKIPPED_PAGES_PER_WORK_UNIT)
    }

    /// Collects more names, and returns the work done. Returns `None` if the scan is complete, or if names from the
    /// previous step haven't been popped yet.
    pub(super) fn collect(&mut self, machine: &Machine) -> Option<usize> {
        if !self.names.is_empty() {
            return None;
        }
        let first = self.next_page?;

        let mut work = 0;
        for (count, (page, topics)) in machine.topics.table().pages_from(first, self.cursor).enumerate() {
            if work >= Search::NAMES_PER_STEP {
                self.next_page = Some(page);
                return Some(work);
            }

            if count % SKIPPED_PAGES_PER_WORK_UNIT == 0 {
                work += 1;
            }
            let Some(topics) = topics else { continue };
            work += WORK_UNITS_PER_SCANNED_PAGE;
            for topic in topics.iter().filter(|topic| self.cursor < topic.caught_up_position()) {
                self.names.push(topic.name.clone());
                work += 1;
            }
        }

        // Tombstones are scanned in the same step as the last page. A topic that was deleted during the scan is now
        // either a tombstone or, if it was recreated, at the end of the table, so it can't be missed.
        let newest_first = machine.tombstones.rows.values().rev();
        for tombstone in newest_first.take_while(|tombstone| self.cursor < tombstone.positions.caught_up_position()) {
            self.names.push(tombstone.name.clone());
            work += 1;
        }
        if let Some(names) = self.emptied(machine) {
            work += names.len();
            self.names.extend(names.cloned());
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

    fn emptied<'a>(&self, machine: &'a Machine) -> Option<impl ExactSizeIterator<Item = &'a TopicName> + use<'a>> {
        if self.includes_emptied { machine.emptied_topics.since(self.cursor) } else { None }
    }
}
