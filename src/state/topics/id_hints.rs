//! Guesses the id of a topic from its name.

use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};

use super::topic::TopicId;
use crate::domain::{TopicName, lookup_hash};

/// Copying this many takes a few milliseconds.
const SLOTS_MAX: usize = 4 * 1024 * 1024;

/// A direct-mapped cache. Among many topics, a search in their sorted names misses the processor's cache some fifteen times. Not a
/// part of the state: whoever gets a hint compares the name.
#[derive(Default)]
pub(super) struct IdHints(Vec<AtomicU32>);

/// The low half of the id that was last found for the names with some hash.
pub(super) struct Hint<'a>(&'a AtomicU32);

impl IdHints {
    /// `None` before there was a topic.
    pub(super) fn of(&self, name: &TopicName) -> Option<Hint<'_>> {
        let slot = lookup_hash(name).checked_rem(self.0.len() as u64)?;
        self.0.get(usize::try_from(slot).ok()?).map(Hint)
    }

    /// Keeps two to eight slots for each topic. Their number is a power of two, so that hints stay valid when it grows.
    pub(super) fn fit(&mut self, topics: usize) {
        let wanted = (2 * topics).next_power_of_two().min(SLOTS_MAX);
        if !(wanted..=2 * wanted).contains(&self.0.len()) {
            let old = self.0.iter().map(|slot| slot.load(Ordering::Relaxed)).cycle();
            self.0 = old.chain(std::iter::repeat(0)).take(wanted).map(AtomicU32::new).collect();
        }
    }
}

impl Hint<'_> {
    /// The last id up to `highest` that it may stand for.
    pub(super) fn get(&self, highest: TopicId) -> TopicId {
        let behind = low_half(highest).wrapping_sub(self.0.load(Ordering::Relaxed));
        TopicId::new(highest.get().wrapping_sub(behind.into()))
    }

    pub(super) fn set(&self, id: TopicId) {
        self.0.store(low_half(id), Ordering::Relaxed);
    }
}

fn low_half(id: TopicId) -> u32 {
    u32::try_from(id.get() & u64::from(u32::MAX)).expect("32 bits")
}

impl fmt::Debug for IdHints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IdHints")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_outlasts_growth_and_its_slots_go_with_the_topics() {
        let (mut hints, name) = (IdHints::default(), TopicName::hub());
        let [id, highest] = [(5 << 32) - 3, (5 << 32) + 9].map(TopicId::new);
        hints.fit(1);
        hints.of(&name).expect("it has slots").set(id);
        hints.fit(1_000);
        assert_eq!(hints.of(&name).map(|hint| hint.get(highest)), Some(id));
        hints.fit(10);
        assert_eq!(hints.0.len(), 32);
    }
}
