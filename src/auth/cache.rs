//! A cache of verified tokens.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The maximum number of cached tokens. Most take a few hundred bytes.
const TOKENS_MAX: usize = 10_000;

/// The maximum total size of the entries that state their size. It holds 2,000 tokens with 400 patterns each.
const BYTES_MAX: usize = 64 * 1024 * 1024;

/// The hash of a token, so that the cache contains no tokens that could be stolen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Fingerprint([u8; 32]);

impl Fingerprint {
    pub(crate) fn of(token: &str) -> Self {
        Self(Sha256::digest(token).into())
    }
}

/// Verification results by token hash. The oldest token is evicted first.
#[derive(Debug)]
pub(crate) struct Cache<T>(Mutex<Entries<T>>);

#[derive(Debug)]
struct Entries<T> {
    verified: HashMap<Fingerprint, Arc<T>>,
    /// Each token with its size in bytes, oldest first.
    order: VecDeque<(Fingerprint, usize)>,
    total_bytes: usize,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::new(Entries { verified: HashMap::new(), order: VecDeque::new(), total_bytes: 0 }))
    }
}

impl<T> Cache<T> {
    pub(crate) fn get(&self, token: Fingerprint) -> Option<Arc<T>> {
        self.0.lock().verified.get(&token).cloned()
    }

    pub(crate) fn insert(&self, token: Fingerprint, verified: &Arc<T>) {
        self.insert_with_size(token, verified, 0);
    }

    /// Inserts an entry that counts towards [`BYTES_MAX`]. The size must be the same whenever this token is inserted.
    pub(super) fn insert_with_size(&self, token: Fingerprint, verified: &Arc<T>, size_bytes: usize) {
        let mut entries = self.0.lock();
        if entries.verified.insert(token, Arc::clone(verified)).is_none() {
            entries.order.push_back((token, size_bytes));
            entries.total_bytes += size_bytes;
        }
        while (entries.order.len() > TOKENS_MAX || entries.total_bytes > BYTES_MAX)
            && let Some((oldest, oldest_bytes)) = entries.order.pop_front()
        {
            entries.verified.remove(&oldest);
            entries.total_bytes -= oldest_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{Credential, Rights};

    #[test]
    fn the_oldest_token_is_evicted() {
        let cache = Cache::default();
        let credential = Arc::new(Credential::anonymous(Rights::default()));
        let token = |number: usize| Fingerprint::of(&number.to_string());
        for number in 0..=TOKENS_MAX {
            cache.insert(token(number), &credential);
            cache.insert(token(number), &credential);
        }
        assert!(cache.get(token(0)).is_none());
        assert!(cache.get(token(1)).is_some() && cache.get(token(TOKENS_MAX)).is_some());
        let entries = cache.0.lock();
        assert_eq!((entries.verified.len(), entries.order.len()), (TOKENS_MAX, TOKENS_MAX));
    }

    #[test]
    fn a_large_token_evicts_as_many_old_ones_as_it_needs() {
        let cache = Cache::default();
        let tokens = [("a", 1), ("b", 1), ("c", BYTES_MAX / 2), ("c", BYTES_MAX / 2), ("d", BYTES_MAX / 2)];
        for (token, size_bytes) in tokens {
            cache.insert_with_size(Fingerprint::of(token), &Arc::new(()), size_bytes);
        }
        let is_cached = |token| cache.get(Fingerprint::of(token)).is_some();
        assert_eq!(["a", "b", "c", "d"].map(is_cached), [false, false, true, true]);
    }
}
