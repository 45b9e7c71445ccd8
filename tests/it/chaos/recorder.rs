//! Collects what all parts of a scenario report: violations, coverage, and a timeline.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;

use super::coverage::CoveragePoint;
use super::violation::Violation;

#[derive(Clone, Debug, Default)]
pub(super) struct Recorder(Arc<Mutex<Recording>>);

#[derive(Clone, Debug, Default)]
pub(super) struct Recording {
    pub(super) violations: Vec<Violation>,
    pub(super) coverage: BTreeMap<CoveragePoint, usize>,
    pub(super) acknowledged: usize,
    /// Lines that begin with a timestamp, like those of the nodes' logs.
    pub(super) timeline: String,
}

impl Recorder {
    pub(super) fn report(&self, violation: Violation) {
        self.log(format_args!("{violation:?}"));
        self.0.lock().violations.push(violation);
    }

    pub(super) fn cover(&self, point: CoveragePoint) {
        *self.0.lock().coverage.entry(point).or_default() += 1;
    }

    pub(super) fn cover_if(&self, has_occurred: bool, point: CoveragePoint) {
        if has_occurred {
            self.cover(point);
        }
    }

    pub(super) fn count_acknowledged(&self, messages: usize) {
        self.0.lock().acknowledged += messages;
    }

    pub(super) fn log(&self, text: impl Display) {
        self.0.lock().timeline += &format!("{:.3} {text}\n", jiff::Timestamp::now());
    }

    pub(super) fn recording(&self) -> Recording {
        self.0.lock().clone()
    }
}
