//! Searches for topics by patterns, in steps that are short enough to be taken between two entries.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use super::activity::Activity;
use crate::domain::{Pattern, Position, TopicName};
use crate::state::Machine;

/// Visits the names that any of some patterns matches, in order and once each. A name that exists from the first step to
/// the last is never left out.
#[derive(Debug)]
pub(crate) struct Search {
    patterns: Vec<Pattern>,
    prefix: String,
    /// See [`Self::resuming`].
    activity: Option<Activity>,
    /// The work of going by names so far. `None` once it goes by activity.
    work_by_name: Option<usize>,
    /// The last name that it has looked at.
    after: Option<TopicName>,
    is_done: bool,
}

impl Search {
    /// Names that a step looks at, beyond the first ones of each pattern: about a millisecond.
    pub(crate) const STEP_NAMES: usize = 2_048;

    /// Less work than this is part of any request, and not worth charging.
    pub(crate) const FREE_NAMES: usize = 256;

    pub(crate) fn new(patterns: impl IntoIterator<Item = Pattern>) -> Self {
        let patterns = patterns.into_iter().collect();
        Self { patterns, prefix: String::new(), activity: None, work_by_name: Some(0), after: None, is_done: false }
    }

    /// Only names that start with `prefix` and come after `after`.
    pub(crate) fn within(self, prefix: String, after: Option<TopicName>) -> Self {
        Self { prefix, after, ..self }
    }

    /// Includes the names of tombstones, and may leave out all that have neither a message nor a gap after the cursor.
    ///
    /// Whether few names match or few are active shows only on the way. So it goes by names until that has cost as much as going
    /// by [`Activity`] would, and then changes over: at most twice the work of the better way. From then on, names have no order.
    pub(super) fn resuming(patterns: impl IntoIterator<Item = Pattern>, cursor: Position) -> Self {
        Self { activity: Some(Activity::after(cursor)), ..Self::new(patterns) }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Visits the next names. Returns the work done: how many names it has looked at.
    pub(crate) fn step(&mut self, machine: &Machine, mut visit: impl FnMut(&TopicName) -> ControlFlow<()>) -> usize {
        let Some(activity) = &mut self.activity else { return self.step_by_name(machine, Self::STEP_NAMES, visit) };
        let budget = activity.expected_work(machine, self.patterns.len());
        if let Some(spent) = self.work_by_name.take().filter(|spent| *spent <= budget) {
            let names_max = (budget - spent).clamp(Self::FREE_NAMES, Self::STEP_NAMES);
            let work = self.step_by_name(machine, names_max, visit);
            self.work_by_name = Some(spent + work);
            return work;
        }
        if let Some(work) = activity.collect(machine) {
            return work;
        }
        let mut work = 0;
        while work < Self::STEP_NAMES
            && !self.is_done
            && let Some(name) = activity.pop()
        {
            work += self.patterns.len();
            let is_new = Some(&name) > self.after.as_ref();
            self.is_done = is_new && self.patterns.iter().any(|one| one.matches(&name)) && visit(&name).is_break();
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
        let indexes = [Some(machine.topics.names()), self.activity.is_some().then(|| machine.tombstones.names())];
        let pairs = indexes.into_iter().flatten().flat_map(|index| self.patterns.iter().map(move |one| (index, one)));
        let mut scans: Vec<_> =
            pairs.map(|(index, pattern)| index.candidates(pattern, &self.prefix, self.after.as_ref())).collect();
        let (mut work, work_max) = (scans.len(), names_max + 3 * scans.len());
        let first = scans.iter_mut().enumerate().filter_map(|(at, scan)| Some(Reverse((scan.next()?, at))));
        let mut heads: BinaryHeap<_> = first.collect();
        let (mut last, mut visited) = (None, None);
        self.is_done = loop {
            let Some(Reverse(((name, matches), at))) = heads.pop() else { break true };
            if last != Some(name) && work >= work_max {
                break false;
            }
            (last, work) = (Some(name), work + 1);
            if matches && visited.replace(name) != Some(name) && visit(name).is_break() {
                break true;
            }
            heads.extend(scans.get_mut(at).and_then(Iterator::next).map(|next| Reverse((next, at))));
        };
        let last = last.cloned();
        drop(scans);
        self.after = last;
        work
    }
}
