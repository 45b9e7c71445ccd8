//! Guesses the id of a topic from its name.

use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};

use super::topic::TopicId;
use crate::domain::{TopicName, lookup_hash};

/// The maximum size of the cache. Copying this many slots takes a few milliseconds.
const SLOTS_MAX: usize = 4 * 1024 * 1024;

/// A direct-mapped cache from topic names to ids. With many topics, a binary search of their names misses the CPU cache
/// about fifteen times. Hints are not replicated and may be wrong, so the caller must compare the topic's name.
#[derive(Default)]
pub(super) struct IdHints(Vec<AtomicU32>);

/// One slot of the cache. It holds the low 32 bits of the id that was last found for a name that hashes to this slot.
pub(super) struct IdHintSlot<'a>(&'a AtomicU32);

impl IdHints {
    /// The slot for a name, or `None` if the cache has no slots yet.
    pub(super) fn of(&self, name: &TopicName) -> Option<IdHintSlot<'_>> {
        let slot = lookup_hash(name).checked_rem(self.0.len() as u64)?;
        self.0.get(usize::try_from(slot).ok()?).map(IdHintSlot)
    }

    /// Resizes the cache to two to eight slots per topic. The size is a power of two, so that hints stay valid when the
    /// cache grows.
    pub(super) fn resize_for_topics(&mut self, topics: usize) {
        let wanted = (2 * topics).next_power_of_two().min(SLOTS_MAX);
        if !(wanted..=2 * wanted).contains(&self.0.len()) {
            let old = self.0.iter().map(|slot| slot.load(Ordering::Relaxed)).cycle();
            self.0 = old.chain(std::iter::repeat(0)).take(wanted).map(AtomicU32::new).collect();
        }
    }
}

impl IdHintSlot<'_> {
    /// The greatest id up to `highest` whose low 32 bits match the hint.
    pub(super) fn get(&self, highest: TopicId) -> TopicId {
        let behind = low_32_bits(highest).wrapping_sub(self.0.load(Ordering::Relaxed));
        TopicId::new(highest.get().wrapping_sub(behind.into()))
    }

    pub(super) fn set(&self, id: TopicId) {
        self.0.store(low_32_bits(id), Ordering::Relaxed);
    }
}

fn low_32_bits(id: TopicId) -> u32 {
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
    fn a_cached_topic_id_survives_table_growth_and_the_table_shrinks_with_the_number_of_topics() {
        let (mut hints, name) = (IdHints::default(), TopicName::hub());
        let [id, highest] = [(5 << 32) - 3, (5 << 32) + 9].map(TopicId::new);
        hints.resize_for_topics(1);
        hints.of(&name).expect("it has slots").set(id);
        hints.resize_for_topics(1_000);
        assert_eq!(hints.of(&name).map(|hint| hint.get(highest)), Some(id));
        hints.resize_for_topics(10);
        assert_eq!(hints.0.len(), 32);
    }
}
