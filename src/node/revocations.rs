//! Revocations of tokens, subjects and tickets.
//!
//! Revoking a subject invalidates the tokens whose `iat` is not after the revocation. Most issuers write whole seconds,
//! so this includes tokens issued later in the same second. The node therefore revokes near the end of a second, and
//! informs clients in the next second.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Node;
use super::housekeeping::replicate_configured_limits;
use super::write::WriteError;
use crate::domain::{ClockOffset, RevocationTarget, Timestamp, TokenIdentity};
use crate::state::{Command, Machine, Revocation};

/// A subject is revoked this long before the end of a second. Tokens are dated in whole seconds, so new tokens from the
/// rest of that second are invalid too.
const REVOKE_BEFORE_SECOND_ENDS: Duration = Duration::from_millis(100);

/// How far the token issuer's clock may be behind this node's. The wait for new tokens to be valid after a revocation
/// is longer by this much.
const ISSUER_CLOCK_LAG_MAX: Duration = Duration::from_millis(25);

impl Node {
    /// Revokes tokens until the given time. A node that has applied the revocation sends nothing more to their holders.
    /// This node has applied it when the call returns.
    ///
    /// # Errors
    /// The write is refused if there are too many revocations. See [`WriteError`] for other errors.
    pub(crate) async fn revoke(
        &self,
        target: RevocationTarget,
        until: Timestamp,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        // A new leader may not have replicated `--max-revocations` yet, against which this write is checked.
        replicate_configured_limits(self.writer()).await;
        let until = self.inner.consensus.clock().to_log_time(until);
        self.write(&Command::Revoke { target, until }, deadline).await.map(|_| ())
    }

    /// Revokes a subject's existing tokens, and returns once newly signed tokens would be valid. Tokens are dated in
    /// whole seconds, so this takes up to a second longer than the write.
    pub(crate) async fn revoke_subject(
        &self,
        subject: String,
        until: Timestamp,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        let node = self.clone();
        let target = RevocationTarget::Subject(subject.clone());

        // A separate task completes the revocation even if the client disconnects.
        let revoked = tokio::spawn(async move {
            let now = Timestamp::now();
            sleep(now.next_second().minus(REVOKE_BEFORE_SECOND_ENDS).since(now)).await;
            node.revoke(target, until, Instant::now() + timeout).await
        });
        revoked.await.map_err(|_| WriteError::Unknown { waited: timeout })??;

        self.wait_until_new_tokens_are_valid(subject).await;
        Ok(())
    }

    /// Waits until the second in which a subject was last revoked has ended. The wait is capped at about a second, even
    /// if the leader's clock is ahead.
    pub(crate) async fn wait_until_new_tokens_are_valid(&self, subject: String) {
        if let Some(Revocation { revoked_at, .. }) = self.revocation(&RevocationTarget::Subject(subject)) {
            let now = Timestamp::now();
            sleep(
                revoked_at.min(now.plus(REVOKE_BEFORE_SECOND_ENDS)).next_second().plus(ISSUER_CLOCK_LAG_MAX).since(now),
            )
            .await;
        }
    }

    /// Lifts a revocation, which makes its tokens valid again. Returns whether the revocation existed.
    pub(crate) async fn lift_revocation(
        &self,
        target: RevocationTarget,
        deadline: Instant,
    ) -> Result<bool, WriteError> {
        self.read_barrier(deadline).await?;
        if self.revocation(&target).is_none() {
            return Ok(false);
        }
        self.write(&Command::LiftRevocation(target), deadline).await.map(|_| true)
    }

    /// The revocations in force, oldest first.
    pub(crate) fn all_revocations(&self) -> Vec<Revocation> {
        self.inner.consensus.replica().read(Machine::all_revocations)
    }

    pub(crate) fn revocation(&self, target: &RevocationTarget) -> Option<Revocation> {
        self.inner.consensus.replica().read(|machine| machine.revocation(target))
    }

    /// Ends the streams whose tokens were signed with a [key](crate::domain::TokenKey) that has been removed.
    pub(crate) fn end_streams_of_removed_keys(&self) {
        self.inner.consensus.replica().signal_all_credentials();
    }

    /// Whether the token or ticket with this identity has been revoked.
    pub(crate) fn is_revoked(&self, identity: &TokenIdentity) -> bool {
        let replica = self.inner.consensus.replica();
        // Fast path: usually there are no revocations, which avoids the state machine's lock.
        if identity.ticket.is_none() && *replica.revocations().borrow() == 0 {
            return false;
        }

        let identity = self.with_issue_time_in_cluster_time(identity);
        replica.read(|machine| machine.is_revoked(&identity))
    }

    /// Adjusts a token's issue time for comparison with revocations. If cluster time is ahead of the real time,
    /// revocations are dated in the future, and would also cover newer tokens. A token issued after the last revocation
    /// therefore counts as issued at the current cluster time.
    pub(super) fn with_issue_time_in_cluster_time(&self, identity: &TokenIdentity) -> TokenIdentity {
        let consensus = &self.inner.consensus;
        let now = Timestamp::now();
        let last_revocation = now.minus(consensus.replica().last_revocation().elapsed());

        // A token that is dated in the future is not adjusted: it suggests that this machine's clock is behind, rather
        // than that cluster time is ahead.
        let since_then = last_revocation..=now.plus(ClockOffset::TOLERANCE);
        let is_newer = identity.issued_at.is_some_and(|issued_at| since_then.contains(&issued_at));

        let issued_at =
            if is_newer && consensus.clock().is_ahead() { Some(consensus.clock().now()) } else { identity.issued_at };
        TokenIdentity { issued_at, ..identity.clone() }
    }
}
