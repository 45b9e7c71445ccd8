//! Stream tickets, and token revocations.

use tokio::time::{Instant, timeout};

use super::stream::LEADER_TIMEOUT;
use super::{Node, WriteError};
use crate::domain::{ClockOffset, RevocationTarget, TicketId, Timestamp, TokenIdentity};
use crate::state::{Command, Ticket};

impl Node {
    /// Creates a ticket, which is valid on every node that has applied this write.
    ///
    /// # Errors
    /// Refused if there are too many, or if its token has been revoked meanwhile; see [`WriteError`] for the rest.
    pub async fn create_ticket(
        &self,
        id: TicketId,
        ticket: Ticket,
        expires_at: Timestamp,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        // Log time (the leader's timestamps on entries) may differ from this machine's clock.
        let ticket = Ticket { bearer: self.with_log_time(&ticket.bearer), ..ticket };
        let expires_at = self.inner.consensus.clock().to_log_time(expires_at);
        // Idempotent, so it may be retried.
        self.write(&Command::CreateTicket { id, ticket, expires_at }, true, deadline).await.map(|_| ())
    }

    /// Revokes tokens until the given time. A node that has applied the revocation sends nothing more to their holders.
    /// This node has applied it when the call returns.
    ///
    /// # Errors
    /// Refused if there are too many; see [`WriteError`] for the rest.
    pub async fn revoke(
        &self,
        target: RevocationTarget,
        until: Timestamp,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        // A retry for a JWT subject would also revoke the tokens issued between the two attempts.
        let idempotent = !matches!(target, RevocationTarget::Subject(_));
        let until = self.inner.consensus.clock().to_log_time(until);
        self.write(&Command::Revoke { whom: target, until }, idempotent, deadline).await.map(|_| ())
    }

    /// A ticket, and when it expires. `Some(None)` if there is none, `None` if that can't be determined now. A ticket that
    /// this node doesn't know may have been created elsewhere a moment ago, so it first catches up with the leader.
    pub async fn ticket(&self, id: TicketId) -> Option<Option<(Ticket, Timestamp)>> {
        let look_up = || {
            let consensus = &self.inner.consensus;
            let found = consensus.replica().read(|machine| machine.ticket(id).map(|(ticket, at)| (ticket.clone(), at)));
            found.map(|(ticket, expires_at)| (ticket, consensus.clock().to_wall_time(expires_at)))
        };
        if let Some(found) = look_up() {
            return Some(Some(found));
        }
        let committed = self.fetch_commit_progress().await?;
        timeout(LEADER_TIMEOUT, self.wait_until_applied(committed.index)).await.ok()?;
        Some(look_up())
    }

    /// Whether the token or ticket with this identity has been revoked.
    #[must_use]
    pub fn is_revoked(&self, identity: &TokenIdentity) -> bool {
        let replica = self.inner.consensus.replica();
        // Fast path: usually there are no revocations, which avoids the state machine's lock.
        if identity.ticket.is_none() && *replica.revocations().borrow() == 0 {
            return false;
        }
        let identity = self.with_log_time(identity);
        replica.read(|machine| machine.is_revoked(&identity))
    }

    /// While log time is ahead, revocations are dated in the future, and would lock out users who sign in after them.
    /// So a token issued after the last revocation gets the current log time as its issue time.
    fn with_log_time(&self, identity: &TokenIdentity) -> TokenIdentity {
        let (consensus, now) = (&self.inner.consensus, Timestamp::now());
        let last_revocation = now.minus(consensus.replica().last_revocation().elapsed());
        // A token from the future means that this machine's clock is behind, not that the log is ahead.
        let since_then = last_revocation..=now.plus(ClockOffset::TOLERANCE);
        let is_newer = identity.issued_at.is_some_and(|issued_at| since_then.contains(&issued_at));
        let issued_at =
            if is_newer && consensus.clock().is_ahead() { Some(consensus.clock().now()) } else { identity.issued_at };
        TokenIdentity { issued_at, ..identity.clone() }
    }
}
