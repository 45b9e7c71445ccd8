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
    pub(super) expires: Instant,
    /// Changes with every revocation.
    revocations: watch::Receiver<u64>,
}

impl ActiveAuth {
    pub(super) fn new(node: &Node, StreamAuth { bearer: identity, expires_at }: StreamAuth) -> Self {
        let mut revocations = node.inner.consensus.replica().revocations();
        // The token may have been revoked since it was checked.
        revocations.mark_changed();
        Self { identity, expires: Instant::now() + expires_at.since(Timestamp::now()), revocations }
    }

    /// Why the authorization has ended, if it has.
    pub(super) fn end_reason(&mut self, node: &Node) -> Option<AuthReason> {
        if self.expires <= Instant::now() {
            return Some(AuthReason::Expired);
        }
        if !self.has_revocations() {
            return None;
        }
        // Before the check, so that a revocation during the check isn't missed.
        self.revocations.mark_unchanged();
        node.is_revoked(&self.identity).then_some(AuthReason::Revoked)
    }

    /// Whether the credential was revoked since [`Self::end_reason`] last checked.
    pub(super) fn is_revoked(&self, node: &Node) -> bool {
        self.has_revocations() && node.is_revoked(&self.identity)
    }

    /// Whether anything was revoked since [`Self::end_reason`] last checked.
    fn has_revocations(&self) -> bool {
        self.revocations.has_changed().unwrap_or(false)
    }
}

/// Completes at the next revocation of any credential. Never completes if `auth` is `None`.
pub(super) async fn revocation(auth: Option<&mut ActiveAuth>) {
    match auth {
        // Marked as changed again, since the check happens later. The sender lives as long as the node.
        Some(auth) => match auth.revocations.changed().await {
            Ok(()) => auth.revocations.mark_changed(),
            Err(_) => pending().await,
        },
        None => pending().await,
    }
}
