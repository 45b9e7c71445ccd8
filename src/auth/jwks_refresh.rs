//! On-demand JWKS refresh, for key ids that this node doesn't know yet.
//!
//! An issuer may sign with a new key as soon as it has published it: verifiers fetch the keys again when a token names
//! an unfamiliar one (OpenID Connect Core 1.0, section 10.1.1). So such a token gets a retryable error until a fetch
//! that started after it was seen has finished. If its key is still missing then, the token is invalid.

use std::collections::HashSet;
use std::mem;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::cache::Fingerprint;
use crate::domain::Timestamp;

/// How long after a fetch the key ids that it didn't find are refused without another fetch. This is longer than the
/// clients' retry delay, so that they eventually get a permanent error.
const NEGATIVE_CACHE_TTL: Duration = Duration::from_secs(10);

/// Bounds the set of requested key ids, since anybody can send tokens with invented ids.
const REQUESTED_MAX: usize = 1_000;

/// Hashes (fingerprints) of the key ids to fetch, and of those that the last fetch didn't return.
#[derive(Debug, Default)]
pub(super) struct JwksRefresh {
    state: Mutex<FetchState>,
    /// Notified when a fetch is requested.
    fetch_requested: Notify,
}

#[derive(Debug, Default)]
struct FetchState {
    requested: HashSet<Fingerprint>,
    missing: HashSet<Fingerprint>,
    fetched_at: Timestamp,
}

/// The key ids that one fetch looks for.
#[derive(Debug, Default)]
pub(crate) struct UnknownKeyIds(HashSet<Fingerprint>);

impl JwksRefresh {
    /// Requests a fetch for a key. Returns false instead if a recent fetch didn't find it.
    pub(super) fn request_fetch(&self, id: Fingerprint, now: Timestamp) -> bool {
        let mut state = self.state.lock();

        // Skip the negative cache if the fetch ended while this token was being verified against the old keys,
        // or if the clock was set back.
        let was_just_fetched = state.fetched_at < now && now < state.fetched_at.plus(NEGATIVE_CACHE_TTL);
        if was_just_fetched && state.missing.contains(&id) {
            return false;
        }

        if state.requested.len() < REQUESTED_MAX {
            state.requested.insert(id);
        }
        drop(state);

        self.fetch_requested.notify_one();
        true
    }

    /// Completes when a fetch is requested.
    pub(super) async fn fetch_requested(&self) {
        self.fetch_requested.notified().await;
    }

    pub(super) fn begin_fetch(&self) -> UnknownKeyIds {
        UnknownKeyIds(mem::take(&mut self.state.lock().requested))
    }

    pub(super) fn end_fetch(&self, UnknownKeyIds(requested): UnknownKeyIds, now: Timestamp) {
        let mut state = self.state.lock();
        // `missing` also gets the ids that the fetch found. That is harmless, since it is only consulted for keys
        // that the verifier doesn't have.
        state.missing = requested;
        state.fetched_at = now;
    }
}
