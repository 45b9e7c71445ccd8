//! Searches for topics by patterns, in steps that are short enough to be taken between two entries.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use crate::domain::{Pattern, TopicName};
use crate::state::Machine;

/// Visits the names that any of some patterns matches, in order and once each. A name that exists from the first step to
/// the last is never left out.
#[derive(Debug)]
pub(crate) struct Search {
    patterns: Vec<Pattern>,
    prefix: String,
    /// Whether it includes the names of tombstones.
    with_deleted: bool,
    /// The last name that it has looked at.
    after: Option<TopicName>,
    is_done: bool,
}

impl Search {
    /// Names that a step looks at, beyond the first ones of each pattern: about a millisecond.
    pub(in crate::state) const STEP_NAMES: usize = 2_048;

    /// Less work than this is part of any request, and not worth charging.
    pub(crate) const FREE_NAMES: usize = 256;

    pub(crate) fn new(patterns: impl IntoIterator<Item = Pattern>) -> Self {
        let patterns = patterns.into_iter().collect();
        Self { patterns, prefix: String::new(), with_deleted: false, after: None, is_done: false }
    }

    /// Only names that start with `prefix` and come after `after`.
    pub(crate) fn within(self, prefix: String, after: Option<TopicName>) -> Self {
        Self { prefix, after, ..self }
    }

    pub(super) fn with_deleted(self) -> Self {
        Self { with_deleted: true, ..self }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Visits the next names. Returns the work done: how many names it has looked at.
    pub(crate) fn step(&mut self, machine: &Machine, mut visit: impl FnMut(&TopicName) -> ControlFlow<()>) -> usize {
        let indexes = [Some(machine.topics.names()), self.with_deleted.then(|| machine.tombstones.names())];
        let pairs = indexes.into_iter().flatten().flat_map(|index| self.patterns.iter().map(move |one| (index, one)));
        let mut scans: Vec<_> =
            pairs.map(|(index, pattern)| index.candidates(pattern, &self.prefix, self.after.as_ref())).collect();
        let (mut work, work_max) = (scans.len(), Self::STEP_NAMES + 3 * scans.len());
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
