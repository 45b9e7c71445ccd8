//! The authorization of a stream: the stream ends when its credential expires or is revoked.

use std::future::pending;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::broker::frame::AuthReason;
use crate::domain::{Timestamp, TokenIdentity};
use crate::node::Node;

/// Owner and expiry of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamAuth {
    /// Identifies the credential. The stream also ends when that is revoked.
    pub bearer: TokenIdentity,
    pub expires_at: Timestamp,
}

/// The authorization of an open stream.
#[derive(Debug)]
pub(super) struct ActiveAuth {
    identity: TokenIdentity,
    pub(super) check: AuthCheck,
    /// Wakes the stream at each revocation.
    pub(super) revocations: watch::Receiver<u64>,
}

/// How long the last check of a credential holds.
#[derive(Clone, Debug)]
pub(super) struct AuthCheck {
    pub(super) expires: Instant,
    /// Changes with every revocation.
    revocations: watch::Receiver<u64>,
}

impl ActiveAuth {
    pub(super) fn new(node: &Node, StreamAuth { bearer: identity, expires_at }: StreamAuth) -> Self {
        let revocations = node.inner.consensus.replica().revocations();
        let expires = Instant::now() + expires_at.since(Timestamp::now());
        let mut check = AuthCheck { expires, revocations: revocations.clone() };
        // The token may have been revoked since it was checked.
        check.revocations.mark_changed();
        Self { identity, check, revocations }
    }

    /// Why the authorization has ended, if it has.
    pub(super) fn end_reason(&mut self, node: &Node) -> Option<AuthReason> {
        if self.check.expires <= Instant::now() {
            return Some(AuthReason::Expired);
        }
        if !self.check.has_revocations() {
            return None;
        }
        // Before the check, so that a revocation during the check isn't missed.
        self.check.revocations.mark_unchanged();
        node.is_revoked(&self.identity).then_some(AuthReason::Revoked)
    }

    /// Whether the credential was revoked since [`Self::end_reason`] last checked.
    pub(super) fn is_revoked(&self, node: &Node) -> bool {
        self.check.has_revocations() && node.is_revoked(&self.identity)
    }
}

impl AuthCheck {
    pub(super) fn is_current(&self, now: Instant) -> bool {
        now < self.expires && !self.has_revocations()
    }

    /// Whether anything was revoked since [`ActiveAuth::end_reason`] last checked.
    fn has_revocations(&self) -> bool {
        self.revocations.has_changed().unwrap_or(false)
    }
}

/// Completes at the next revocation of any credential. Never completes for a stream without a credential.
pub(super) async fn revocation(revocations: Option<&mut watch::Receiver<u64>>) {
    if let Some(revocations) = revocations
        && revocations.changed().await.is_ok()
    {
        return;
    }
    pending::<()>().await;
}
