//! A cache of verified tokens.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use sha2::{Digest, Sha256};

/// The maximum number of cached tokens. Each takes a few hundred bytes.
const TOKENS_MAX: usize = 10_000;

/// The hash of a token, so that the cache contains no tokens that could be stolen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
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
    order: VecDeque<Fingerprint>,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::new(Entries { verified: HashMap::new(), order: VecDeque::new() }))
    }
}

impl<T> Cache<T> {
    pub(crate) fn get(&self, token: Fingerprint) -> Option<Arc<T>> {
        self.with(|entries| entries.verified.get(&token).cloned())
    }

    pub(crate) fn insert(&self, token: Fingerprint, verified: &Arc<T>) {
        self.with(|entries| {
            if entries.verified.insert(token, Arc::clone(verified)).is_none() {
                entries.order.push_back(token);
            }
            if entries.order.len() > TOKENS_MAX
                && let Some(oldest) = entries.order.pop_front()
            {
                entries.verified.remove(&oldest);
            }
        });
    }

    fn with<R>(&self, act: impl FnOnce(&mut Entries<T>) -> R) -> R {
        // Poisoning can be ignored, because no code panics while it holds this lock.
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{Principal, Rights};

    #[test]
    fn the_oldest_token_is_evicted() {
        let cache = Cache::default();
        let principal = Arc::new(Principal::anonymous(Rights::default()));
        let token = |number: usize| Fingerprint::of(&number.to_string());
        for number in 0..=TOKENS_MAX {
            cache.insert(token(number), &principal);
            cache.insert(token(number), &principal);
        }
        assert!(cache.get(token(0)).is_none());
        assert!(cache.get(token(1)).is_some() && cache.get(token(TOKENS_MAX)).is_some());
        assert_eq!(cache.with(|entries| (entries.verified.len(), entries.order.len())), (TOKENS_MAX, TOKENS_MAX));
    }
}
