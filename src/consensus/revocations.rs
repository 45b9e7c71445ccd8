//! Notifies the holders of a credential that it may have been revoked, without waking the holders of other credentials.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use crate::domain::{RevocationTarget, TokenIdentity, lookup_hash};

/// The key under which a token without a subject, id or ticket is watched. Only the removal of its signing key revokes
/// such a token.
const ANONYMOUS_TOKEN_HASH: u64 = 0;

/// The registered signals. The key is the hash of a watched subject, token id or ticket, followed by the signal's
/// memory address to make it unique.
type SignalsByIdentityHash = BTreeMap<(u64, usize), Arc<RevocationSignal>>;

#[derive(Debug, Default)]
pub(super) struct RevocationWatchers(Mutex<SignalsByIdentityHash>);

/// Set when a revocation that may cover a credential has been applied, before later messages reach any subscriber.
#[derive(Debug)]
pub(crate) struct RevocationSignal {
    is_set: AtomicBool,
    waker: AtomicWaker,
}

/// Keeps a [`RevocationSignal`] registered until this value is dropped.
#[derive(Debug)]
pub(crate) struct RevocationWatch {
    pub(crate) signal: Arc<RevocationSignal>,
    watchers: Arc<RevocationWatchers>,
    identity_hashes: Box<[u64]>,
}

impl RevocationWatchers {
    /// Registers a signal for a credential. The signal is initially set, because the credential may have been revoked
    /// since it was checked.
    pub(super) fn watch(self: &Arc<Self>, identity: &TokenIdentity) -> RevocationWatch {
        let TokenIdentity { subject, token, ticket, issued_at: _ } = identity;
        let identity_hashes = [subject, token].into_iter().flatten().map(lookup_hash).chain(ticket.map(lookup_hash));
        let mut identity_hashes: Box<[u64]> = identity_hashes.collect();
        if identity_hashes.is_empty() {
            identity_hashes = Box::new([ANONYMOUS_TOKEN_HASH]);
        }

        let signal = Arc::new(RevocationSignal { is_set: AtomicBool::new(true), waker: AtomicWaker::new() });
        let watch = RevocationWatch { signal, watchers: Arc::clone(self), identity_hashes };
        self.0.lock().extend(watch.keys().map(|key| (key, Arc::clone(&watch.signal))));
        watch
    }

    pub(super) fn signal(&self, target: &RevocationTarget) {
        let name = match target {
            RevocationTarget::Token(name) | RevocationTarget::Subject(name) => lookup_hash(name),
            RevocationTarget::Ticket(ticket) => lookup_hash(ticket),
        };
        for (_, signal) in self.0.lock().range((name, 0)..=(name, usize::MAX)) {
            signal.set();
        }
    }

    pub(super) fn signal_all(&self) {
        for signal in self.0.lock().values() {
            signal.set();
        }
    }
}

impl RevocationSignal {
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    /// Clears the signal. Call this before checking the credential, so that a revocation during the check isn't missed.
    pub(crate) fn clear(&self) {
        self.is_set.store(false, Ordering::SeqCst);
    }

    /// Waits until the signal is set. Only one task may wait at a time.
    pub(crate) fn wait(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            self.waker.register(context.waker());
            if self.is_set() { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    fn set(&self) {
        self.is_set.store(true, Ordering::SeqCst);
        self.waker.wake();
    }
}

impl RevocationWatch {
    fn keys(&self) -> impl Iterator<Item = (u64, usize)> {
        self.identity_hashes.iter().map(|name| (*name, Arc::as_ptr(&self.signal).addr()))
    }
}

impl Drop for RevocationWatch {
    fn drop(&mut self) {
        let mut signals = self.watchers.0.lock();
        for key in self.keys() {
            signals.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::TicketId;

    #[test]
    fn a_revocation_notifies_only_the_watchers_of_the_revoked_user_or_token() {
        let watchers = Arc::<RevocationWatchers>::default();
        let watches = [("ada", "1"), ("ada", "2"), ("bob", "3")].map(|(subject, token)| {
            let (subject, ticket) = (Some(subject.to_owned()), Some(TicketId::of(token)));
            watchers.watch(&TokenIdentity { subject, token: Some(token.to_owned()), issued_at: None, ticket })
        });
        for (target, expected) in [
            (RevocationTarget::Subject("ada".to_owned()), [true, true, false]),
            (RevocationTarget::Token("2".to_owned()), [false, true, false]),
            (RevocationTarget::Ticket(TicketId::of("3")), [false, false, true]),
            (RevocationTarget::Subject("eve".to_owned()), [false; 3]),
        ] {
            watches.iter().for_each(|watch| watch.signal.clear());
            watchers.signal(&target);
            assert_eq!(watches.each_ref().map(|watch| watch.signal.is_set()), expected, "{target:?}");
        }
        drop(watches);
        assert!(watchers.0.lock().is_empty());
    }
}
