//! The authorization of a stream: the stream ends when its credential expires or is revoked, or its key is removed.

use std::future::pending;
use std::sync::Arc;

use tokio::time::Instant;

use crate::broker::frame::AuthReason;
use crate::consensus::{RevocationSignal, RevocationWatch};
use crate::domain::{Timestamp, TokenIdentity, TokenKey};
use crate::node::Node;

/// Owner and expiry of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamAuth {
    /// The identity of the credential. The stream also ends when the credential is revoked.
    pub(crate) identity: TokenIdentity,
    pub(crate) expires_at: Timestamp,
}

/// The authorization of an open stream.
#[derive(Debug)]
pub(super) struct ActiveAuth {
    pub(super) identity: TokenIdentity,
    key: Option<TokenKey>,
    pub(super) expires: Instant,
    revocations: RevocationWatch,
}

/// Lets the broker check cheaply, before a write, that a stream's credential hasn't expired and that no revocation was
/// signaled.
#[derive(Debug)]
pub(super) struct AuthCheck {
    expires: Instant,
    signal: Arc<RevocationSignal>,
}

impl ActiveAuth {
    pub(super) fn new(node: &Node, StreamAuth { identity, expires_at }: StreamAuth, key: Option<TokenKey>) -> Self {
        let revocations = node.inner.consensus.replica().watch_revocations(&identity);
        Self { identity, key, expires: Instant::now() + expires_at.since(Timestamp::now()), revocations }
    }

    /// Why the authorization has ended, if it has.
    pub(super) fn end_reason(&self, node: &Node) -> Option<AuthReason> {
        if self.expires <= Instant::now() {
            return Some(AuthReason::Expired);
        }
        if !self.revocations.signal.is_set() {
            return None;
        }

        self.revocations.signal.clear();
        self.is_revoked_now(node).then_some(AuthReason::Revoked)
    }

    /// Whether the credential was revoked since [`Self::end_reason`] last checked.
    pub(super) fn is_revoked(&self, node: &Node) -> bool {
        self.revocations.signal.is_set() && self.is_revoked_now(node)
    }

    fn is_revoked_now(&self, node: &Node) -> bool {
        self.key.as_ref().is_some_and(TokenKey::is_removed) || node.is_revoked(&self.identity)
    }

    pub(super) fn to_auth_check(&self) -> AuthCheck {
        AuthCheck { expires: self.expires, signal: Arc::clone(&self.revocations.signal) }
    }
}

impl AuthCheck {
    pub(super) fn is_current(&self, now: Instant) -> bool {
        now < self.expires && !self.signal.is_set()
    }
}

/// Completes when the credential may have been revoked. Never completes for a stream without one.
pub(super) async fn wait_for_revocation(auth: Option<&ActiveAuth>) {
    match auth {
        Some(auth) => auth.revocations.signal.wait().await,
        None => pending().await,
    }
}
