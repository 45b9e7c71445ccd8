//! Finds a name that is used twice, in bounded memory, by several passes over all names.

use std::collections::BTreeSet;

use crate::domain::{TopicName, lookup_hash};

/// About 32 MB of hashes. A [check](super::check) makes three passes anyway, which is enough for 12 million names.
const NAMES_PER_PASS: u64 = 4_000_000;

/// Repeated hashes whose names are compared. Even one is rarely chance, so these include a repeated name if there is any.
const SUSPECTS_MAX: usize = 16;

/// Each pass sorts one share of the hashes. If some are equal, the next one compares their names.
pub(super) struct NameHashes {
    shares: u64,
    pass: u64,
    hashes: Vec<u64>,
    /// Hashes that the last pass has seen twice.
    suspects: Vec<u64>,
    suspect_names: BTreeSet<TopicName>,
}

impl NameHashes {
    pub(super) fn new(names: u64) -> Self {
        // Growing would hold the hashes twice. Shares differ in size by far less than a hundredth.
        let capacity = names.min(NAMES_PER_PASS + NAMES_PER_PASS / 100);
        Self {
            shares: names.div_ceil(NAMES_PER_PASS).max(1),
            pass: 0,
            hashes: Vec::with_capacity(usize::try_from(capacity).expect("a few million")),
            suspects: Vec::new(),
            suspect_names: BTreeSet::new(),
        }
    }

    /// `false` if the name turns out to be used twice.
    pub(super) fn add(&mut self, name: &TopicName) -> bool {
        let hash = lookup_hash(name);
        if hash % self.shares == self.pass {
            self.hashes.push(hash);
        }
        !self.suspects.contains(&hash) || self.suspect_names.insert(name.clone())
    }

    pub(super) fn end_pass(&mut self) {
        self.hashes.sort_unstable();
        let repeated = self.hashes.array_windows().filter_map(|[hash, next]| (hash == next).then_some(*hash));
        self.suspects = repeated.take(SUSPECTS_MAX).collect();
        self.hashes.clear();
        self.pass += 1;
    }

    /// Whether all names are known to differ.
    pub(super) fn is_done(&self) -> bool {
        self.pass >= self.shares && self.suspects.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_unique(numbers: &[u32]) -> bool {
        let mut hashes = NameHashes { shares: 5, ..NameHashes::new(0) };
        while !hashes.is_done() {
            if !numbers.iter().all(|number| hashes.add(&TopicName::parse(&format!("t{number}")).expect("a name"))) {
                return false;
            }
            hashes.end_pass();
        }
        true
    }

    #[test]
    fn a_repeated_name_is_found_in_any_share() {
        let numbers = Vec::from_iter(0..100);
        assert!(are_unique(&numbers));
        for repeated in &numbers {
            assert!(!are_unique(&[&numbers[..], &[*repeated]].concat()), "{repeated}");
        }
    }
}
