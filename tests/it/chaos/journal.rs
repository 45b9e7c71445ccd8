//! What everybody in a world writes down: breaches, situations, and the course of events.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard};

use super::breach::Breach;
use super::situation::Situation;

#[derive(Clone, Debug, Default)]
pub(super) struct Journal(Arc<Mutex<Entries>>);

#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    pub(super) breaches: Vec<Breach>,
    pub(super) situations: BTreeMap<Situation, usize>,
    pub(super) acknowledged: usize,
    /// Lines that begin with the time, as those of the nodes' logs do.
    pub(super) timeline: String,
}

impl Journal {
    pub(super) fn breach(&self, breach: Breach) {
        self.note(format_args!("{breach:?}"));
        self.lock().breaches.push(breach);
    }

    pub(super) fn count(&self, situation: Situation) {
        *self.lock().situations.entry(situation).or_default() += 1;
    }

    pub(super) fn count_if(&self, has_occurred: bool, situation: Situation) {
        if has_occurred {
            self.count(situation);
        }
    }

    pub(super) fn count_acknowledged(&self, messages: usize) {
        self.lock().acknowledged += messages;
    }

    pub(super) fn note(&self, text: impl Display) {
        self.lock().timeline += &format!("{:.3} {text}\n", jiff::Timestamp::now());
    }

    pub(super) fn entries(&self) -> Entries {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().expect("no panic")
    }
}
