//! Keys that tokens name, and that this node doesn't have yet.
//!
//! An issuer may sign with a new key as soon as it has published it: verifiers fetch the keys again when a token names an
//! unfamiliar one (OpenID Connect Core 1.0, section 10.1.1). So such a token is put off until a fetch has ended that began
//! after the token was seen. If that didn't bring its key, the token is bad.

use std::collections::HashSet;
use std::mem;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use super::cache::Fingerprint;
use crate::domain::Timestamp;

/// How long a key is known to be missing after a fetch. Longer than clients wait until they try again, so that they are
/// told in the end.
const NEGATIVE_CACHE_TTL: Duration = Duration::from_secs(10);

/// Anybody can invent key ids.
const REQUESTED_MAX: usize = 1_000;

/// Key ids to fetch, and those that the last fetch didn't bring.
#[derive(Debug, Default)]
pub(super) struct NewKeys {
    search: Mutex<KeySearch>,
    /// Notified when a key is wanted.
    asked: Notify,
}

#[derive(Debug, Default)]
struct KeySearch {
    requested: HashSet<Fingerprint>,
    missing: HashSet<Fingerprint>,
    fetched_at: Timestamp,
}

/// The keys that are looked for in one fetch.
#[derive(Debug, Default)]
pub struct RequestedKeys(HashSet<Fingerprint>);

impl NewKeys {
    /// Whether the next fetch may bring a key. Asks for it.
    pub(super) fn request_fetch(&self, id: Fingerprint, now: Timestamp) -> bool {
        let request_fetch = self.with(|search| {
            // Not if the fetch ended while this token was being verified, with the old keys, nor if the clock was set back.
            let was_just_fetched = search.fetched_at < now && now < search.fetched_at.plus(NEGATIVE_CACHE_TTL);
            if was_just_fetched && search.missing.contains(&id) {
                return false;
            }
            if search.requested.len() < REQUESTED_MAX {
                search.requested.insert(id);
            }
            true
        });
        if request_fetch {
            self.asked.notify_one();
        }
        request_fetch
    }

    /// Completes when a key is wanted.
    pub(super) async fn asked(&self) {
        self.asked.notified().await;
    }

    pub(super) fn begin_fetch(&self) -> RequestedKeys {
        RequestedKeys(self.with(|search| mem::take(&mut search.requested)))
    }

    pub(super) fn end_fetch(&self, RequestedKeys(requested): RequestedKeys, now: Timestamp) {
        // Those that did come are among them, but nobody asks for them again.
        self.with(|search| (search.missing, search.fetched_at) = (requested, now));
    }

    fn with<T>(&self, act: impl FnOnce(&mut KeySearch) -> T) -> T {
        // Nothing between lock and unlock panics.
        act(&mut self.search.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
