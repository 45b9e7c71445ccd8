//! Concurrency limits per key, such as an IP address.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// A semaphore for each key. Keys without permits take no memory.
#[derive(Debug)]
pub(crate) struct ConcurrencyLimit<K> {
    max_per_key: usize,
    acquired: Mutex<BTreeMap<K, usize>>,
}

/// A permit counts against its key's limit until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit<K: Ord> {
    limit: Arc<ConcurrencyLimit<K>>,
    key: K,
}

impl<K: Clone + Ord> ConcurrencyLimit<K> {
    pub(crate) fn new(max_per_key: usize) -> Arc<Self> {
        Arc::new(Self { max_per_key, acquired: Mutex::default() })
    }

    /// Returns `None` if the key has reached its limit.
    pub(crate) fn acquire(self: &Arc<Self>, key: K) -> Option<Permit<K>> {
        let mut acquired = self.acquired.lock();
        let count = acquired.entry(key.clone()).or_default();
        if *count >= self.max_per_key {
            return None;
        }
        *count += 1;
        Some(Permit { limit: Arc::clone(self), key })
    }

    /// How many permits the key can still acquire.
    pub(crate) fn available(&self, key: &K) -> usize {
        let acquired = self.acquired.lock();
        self.max_per_key - acquired.get(key).copied().unwrap_or_default()
    }
}

impl<K: Ord> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut acquired = self.limit.acquired.lock();
        if let Some(count) = acquired.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                acquired.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_has_its_own_permits_and_is_forgotten_when_all_are_released() {
        let limit = ConcurrencyLimit::new(2);
        let [one, two] = [limit.acquire("a"), limit.acquire("a")];
        assert!(one.is_some() && two.is_some() && limit.acquire("a").is_none());
        assert!(limit.acquire("b").is_some(), "another key");
        assert_eq!((limit.available(&"a"), limit.available(&"b")), (0, 2));
        drop(one);
        let again = limit.acquire("a");
        assert!(again.is_some() && limit.acquire("a").is_none());
        drop((two, again));
        assert!(limit.acquired.lock().is_empty());
    }
}
