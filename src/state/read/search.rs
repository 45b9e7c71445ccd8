//! Searches for topics by patterns, in steps that are short enough to be taken between two entries.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use super::activity::ActiveTopicScan;
use crate::domain::{Pattern, Position, TopicName};
use crate::state::Machine;

/// Visits the topic names that match any of several patterns, in sorted order and once each. A name that exists from
/// the first step to the last is never skipped.
#[derive(Debug)]
pub(crate) struct Search {
    patterns: Vec<Pattern>,
    prefix: String,
    /// For a resuming stream, the alternative scan that visits only topics with a message or a gap after its cursor.
    activity: Option<ActiveTopicScan>,
    /// The number of names examined in sorted order, or `None` once the search has switched to visiting only recently
    /// changed topics.
    name_scan_work: Option<usize>,
    /// The last name that the scan by name has examined.
    after: Option<TopicName>,
    is_done: bool,
}

impl Search {
    /// How many topic names one call of [`Self::step`] examines, in addition to the first few for each pattern. This
    /// takes about a millisecond.
    pub(crate) const NAMES_PER_STEP: usize = 2_048;

    /// Examining up to this many names counts as the normal cost of a request, and is not worth charging to the client.
    pub(crate) const UNCHARGED_NAMES_MAX: usize = 256;

    pub(crate) fn new(patterns: impl IntoIterator<Item = Pattern>) -> Self {
        let patterns = patterns.into_iter().collect();
        Self { patterns, prefix: String::new(), activity: None, name_scan_work: Some(0), after: None, is_done: false }
    }

    /// Restricts the search to names that start with `prefix` and come after `after`.
    pub(crate) fn within(self, prefix: String, after: Option<TopicName>) -> Self {
        Self { prefix, after, ..self }
    }

    /// Creates a search for a resuming stream. It includes tombstones, and may skip names that have neither a message
    /// nor a gap after the cursor.
    ///
    /// It isn't known in advance whether scanning by name or by [`ActiveTopicScan`] is cheaper. The search scans by
    /// name until it has spent the estimated cost of scanning by activity, and then switches. This takes at most twice
    /// the work of the better strategy. After the switch, names are no longer visited in order.
    pub(super) fn resuming(patterns: impl IntoIterator<Item = Pattern>, cursor: Position) -> Self {
        Self { activity: Some(ActiveTopicScan::after(cursor)), ..Self::new(patterns) }
    }

    /// Makes a [resuming](Self::resuming) search also visit the topics that were emptied since its cursor.
    pub(super) fn including_emptied(self) -> Self {
        Self { activity: self.activity.map(ActiveTopicScan::including_emptied), ..self }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Whether the search has visited all names up to this one.
    pub(super) fn has_passed(&self, name: &TopicName) -> bool {
        self.after.as_ref() >= Some(name)
    }

    /// Passes the next matching topic names to `visit`. Returns the work done, measured in names examined.
    pub(crate) fn step(&mut self, machine: &Machine, mut visit: impl FnMut(&TopicName) -> ControlFlow<()>) -> usize {
        let Some(activity) = self.activity.as_mut().filter(|activity| !activity.is_incomplete(machine)) else {
            return self.step_by_name(machine, Self::NAMES_PER_STEP, visit);
        };
        let budget = activity.expected_work(machine, self.patterns.len());

        if let Some(spent) = self.name_scan_work.take()
            && spent <= budget
        {
            let names_max = (budget - spent).clamp(Self::UNCHARGED_NAMES_MAX, Self::NAMES_PER_STEP);
            let work = self.step_by_name(machine, names_max, visit);
            self.name_scan_work = Some(spent + work);
            return work;
        }

        if let Some(work) = activity.collect(machine) {
            return work;
        }

        let mut work = 0;
        while work < Self::NAMES_PER_STEP
            && !self.is_done
            && let Some(name) = activity.pop()
        {
            work += self.patterns.len();

            // The scan by name has already covered the names up to `after`.
            let is_new = Some(&name) > self.after.as_ref();
            if is_new && self.patterns.iter().any(|pattern| pattern.matches(&name)) {
                self.is_done = visit(&name).is_break();
            }
        }
        self.is_done |= activity.is_done();
        work
    }

    fn step_by_name(
        &mut self,
        machine: &Machine,
        names_max: usize,
        mut visit: impl FnMut(&TopicName) -> ControlFlow<()>,
    ) -> usize {
        let tombstones = if self.activity.is_some() { Some(machine.tombstones.names()) } else { None };
        let indexes = [machine.topics.names()].into_iter().chain(tombstones);
        let pairs = indexes.flat_map(|index| self.patterns.iter().map(move |pattern| (index, pattern)));
        let mut scans: Vec<_> =
            pairs.map(|(index, pattern)| index.candidates(pattern, &self.prefix, self.after.as_ref())).collect();
        let mut work = scans.len();
        let work_max = names_max + 3 * scans.len();

        // Merge the sorted scans. Several of them may yield the same name.
        let first = scans.iter_mut().enumerate().filter_map(|(at, scan)| Some(Reverse((scan.next()?, at))));
        let mut heads: BinaryHeap<_> = first.collect();
        let mut last = None;
        let mut visited = None;
        self.is_done = loop {
            let Some(Reverse(((name, matches), at))) = heads.pop() else { break true };

            // The next call continues after the name `last`, so stop only when all scans have passed that name.
            if last != Some(name) && work >= work_max {
                break false;
            }
            last = Some(name);
            work += 1;

            if matches && visited != Some(name) {
                visited = Some(name);
                if visit(name).is_break() {
                    break true;
                }
            }
            heads.extend(scans.get_mut(at).and_then(Iterator::next).map(|next| Reverse((next, at))));
        };

        let last = last.cloned();
        drop(scans);
        self.after = last;
        work
    }
}
