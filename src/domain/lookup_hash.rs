//! Hashes as compact keys of indexes in memory.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::LazyLock;

/// Hashes a value with a random per-process key, so that clients can't choose texts that collide. Hashes differ between
/// nodes, so they must never affect the results of a lookup or their order.
pub(crate) fn lookup_hash(value: impl Hash) -> u64 {
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    KEY.hash_one(value)
}
