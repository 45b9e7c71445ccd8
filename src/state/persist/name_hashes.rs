//! Finds a name that is used twice, in bounded memory, by several passes over all names.

use std::collections::BTreeSet;

use crate::domain::{TopicName, lookup_hash};

/// Limits the hashes of one pass to about 32 MB. A [check](super::check) makes three passes anyway, which is enough for
/// 12 million names.
const NAMES_PER_PASS: u64 = 4_000_000;

/// The maximum number of repeated hashes whose names are compared. Accidental collisions are so rare that this many
/// will include a duplicate name if there is one.
const REPEATED_HASHES_MAX: usize = 16;

/// Detects duplicate topic names in several passes. Each pass sorts one partition of the hashes. If it finds equal
/// hashes, the next pass compares their names.
pub(super) struct NameHashes {
    partitions: u64,
    pass: u64,
    hashes: Vec<u64>,
    /// Hashes that the last pass has seen twice.
    repeated_hashes: Vec<u64>,
    names_with_repeated_hash: BTreeSet<TopicName>,
}

impl NameHashes {
    pub(super) fn new(names: u64) -> Self {
        // Reallocating would briefly hold the hashes twice, so reserve 1 % extra. Partitions differ in size by far
        // less.
        let capacity = names.min(NAMES_PER_PASS + NAMES_PER_PASS / 100);
        Self {
            partitions: names.div_ceil(NAMES_PER_PASS).max(1),
            pass: 0,
            hashes: Vec::with_capacity(usize::try_from(capacity).expect("a few million")),
            repeated_hashes: Vec::new(),
            names_with_repeated_hash: BTreeSet::new(),
        }
    }

    /// Adds a name to the current pass. Returns `false` if the name is found to be a duplicate.
    pub(super) fn add(&mut self, name: &TopicName) -> bool {
        let hash = lookup_hash(name);
        if hash % self.partitions == self.pass {
            self.hashes.push(hash);
        }
        !self.repeated_hashes.contains(&hash) || self.names_with_repeated_hash.insert(name.clone())
    }

    pub(super) fn end_pass(&mut self) {
        self.hashes.sort_unstable();
        let repeated = self.hashes.array_windows().filter_map(|[hash, next]| (hash == next).then_some(*hash));
        self.repeated_hashes = repeated.take(REPEATED_HASHES_MAX).collect();

        self.hashes.clear();
        self.pass += 1;
    }

    /// Whether all names are known to differ.
    pub(super) fn is_done(&self) -> bool {
        self.pass >= self.partitions && self.repeated_hashes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_unique(numbers: &[u32]) -> bool {
        let mut hashes = NameHashes { partitions: 5, ..NameHashes::new(0) };
        while !hashes.is_done() {
            if !numbers.iter().all(|number| hashes.add(&TopicName::parse(&format!("t{number}")).expect("a name"))) {
                return false;
            }
            hashes.end_pass();
        }
        true
    }

    #[test]
    fn a_duplicate_name_is_detected_at_any_position() {
        let numbers = Vec::from_iter(0..100);
        assert!(are_unique(&numbers));
        for repeated in &numbers {
            assert!(!are_unique(&[&numbers[..], &[*repeated]].concat()), "{repeated}");
        }
    }
}
